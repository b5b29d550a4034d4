// Gives private topics a new secret, those with many members more often.
import { readSettings } from "./_glue/settings.ts";

const DAY = 86_400;

let settings = { many: 10, grace: 600 };

export const rotation = {
  // An exception here keeps the plugin from starting, and the operator sees its text.
  init() {
    settings = readSettings(settings);
  },

  /** @type {typeof import("nostr-gateway:plugin/rotation@0.5.0").decide} */
  decide(topic) {
    const days = topic.members.length > settings.many ? 1 : 30;
    if (topic.now - topic.since < days * DAY) return { tag: "keep" };

    // What a policy logs is recorded as the reason of its decision.
    console.log(`the secret is at least ${days} days old`);
    return { tag: "rotate", val: { grace: settings.grace, exclude: [] } };
  },
};
