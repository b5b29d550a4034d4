// The entry point of the component. It awaits the plugin's functions, and reports exceptions with their line.
import { describe, openLog } from "./console.ts";
import { withCreatedAt } from "./events.ts";
import { settle } from "./tasks.ts";
import "./web.ts";
import * as source from "../mentions.js";

const plugin: Record<string, any> = source;

function call(object: string, name: string, ...values: unknown[]): any {
  if (!plugin[object]?.[name]) throw new TypeError(`the plugin does not export ${object}.${name}`);
  return settle(plugin[object][name](...values));
}

/** Calls a function whose error is a text. */
function attempt(object: string, name: string, ...values: unknown[]): void {
  try {
    call(object, name, ...values);
  } catch (error) {
    throw describe(error);
  }
}

/** The type of `val` for each tag. */
const VERDICTS: Record<string, Record<string, unknown>> = {
  evaluate: { accept: null, reject: String, "shadow-reject": null, route: Array, hold: String },
  check: { accept: null, reject: String, narrow: Array },
};

/** Calls a function that returns a verdict. An exception traps, so it is logged first. */
function decide(object: string, name: string, ...values: unknown[]): object {
  try {
    const verdict = call(object, name, ...values);
    const type = VERDICTS[name][verdict?.tag];
    if (type === null || (type && type === verdict.val?.constructor)) return verdict;
    throw new TypeError(`${name} returned ${describe(verdict)}, which is not a verdict`);
  } catch (error) {
    console.error("uncaught", error);
    throw error;
  }
}

export const filter = {
  init() {
    openLog();
    attempt("filter", "init");
  },
  evaluate: (event: object, context: object) => decide("filter", "evaluate", withCreatedAt(event), context),
};
export const background = { run: (job: string | null) => attempt("background", "run", job) };
export const queries = { check: (query: object) => decide("queries", "check", query) };
