// The entry point of the component. It awaits the plugin's functions, and reports exceptions with their line.
import { describe, openLog } from "./console.ts";
import { withCreatedAt } from "./events.ts";
import { settle } from "./tasks.ts";
import "./web.ts";
import * as source from "../NAME.js";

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

type Check = (result: any) => boolean;

/** Checks a variant. `types` has the type of `val` for each tag. */
function variant(types: Record<string, unknown>): Check {
  return (result) => {
    const type = types[result?.tag];
    return type === null || (type !== undefined && type === result.val?.constructor);
  };
}

const isTexts: Check = (result) => Array.isArray(result) && result.every((text) => typeof text === "string");
const isDecision = variant({ keep: null, rotate: Object });
const isPlan: Check = ({ grace, exclude }) => Number.isInteger(grace) && grace >= 0 && isTexts(exclude);

/** What each function must return. The runtime would trap on anything else, without saying why. */
const RESULTS: Record<string, [string, Check]> = {
  evaluate: ["a verdict", variant({ accept: null, reject: String, "shadow-reject": null, route: Array, hold: String })],
  check: ["a verdict", variant({ accept: null, reject: String, narrow: Array })],
  topics: ["a list of topics or null", (result) => result === null || isTexts(result)],
  mayVisit: ["true or false", (result) => typeof result === "boolean"],
  decide: ["a decision", (result) => isDecision(result) && (result.tag === "keep" || isPlan(result.val))],
};

/** Calls a function that decides something. An exception traps, so it is logged first. */
function decide(object: string, name: string, ...values: unknown[]): unknown {
  try {
    const result = call(object, name, ...values) ?? null;
    const [wanted, isValid] = RESULTS[name];
    if (isValid(result)) return result;
    throw new TypeError(`${name} returned ${describe(result)}, which is not ${wanted}`);
  } catch (error) {
    console.error("uncaught", error);
    throw error;
  }
}

function init(object: string): void {
  openLog();
  attempt(object, "init");
}

export const filter = {
  init: () => init("filter"),
  evaluate: (event: object, context: object) => decide("filter", "evaluate", withCreatedAt(event), context),
};
export const background = { run: (job: string | null) => attempt("background", "run", job) };
export const queries = { check: (query: object) => decide("queries", "check", query) };

export const routing = {
  init: () => init("routing"),
  topics: (event: object, context: object) => decide("routing", "topics", withCreatedAt(event), context),
  mayVisit: (topic: string) => decide("routing", "mayVisit", topic),
};

export const rotation = {
  init: () => init("rotation"),
  decide: (topic: object) => decide("rotation", "decide", topic),
};
