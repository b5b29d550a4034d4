// The entry point of the component. It reports exceptions with their message and line.
import { describe, openLog } from "./_console.js";
import { filter as plugin } from "./mentions.js";

/** @type {Record<string, (value: unknown) => boolean>} */
const VERDICTS = {
  accept: () => true,
  reject: (value) => typeof value === "string",
  "shadow-reject": () => true,
  route: Array.isArray,
  hold: (value) => typeof value === "string",
};

export const filter = {
  init() {
    openLog();
    try {
      plugin.init();
    } catch (error) {
      throw describe(error);
    }
  },

  /** @type {(event: object, context: object) => object} */
  evaluate(event, context) {
    try {
      const verdict = plugin.evaluate(event, context);
      if (VERDICTS[verdict?.tag]?.(verdict.val)) return verdict;
      throw `TypeError: evaluate returned ${describe(verdict)}, which is not a verdict`;
    } catch (error) {
      console.error("uncaught", error);
      throw error;
    }
  },
};
