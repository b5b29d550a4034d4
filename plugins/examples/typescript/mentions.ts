// Refuses events that mention too many people: one note, a thousand notifications. Strangers have a lower
// limit, above which their events are hidden.
import config from "nostr-gateway:plugin/config@0.5.0";
import facts from "nostr-gateway:plugin/facts@0.5.0";
import hiding from "nostr-gateway:plugin/hiding@0.5.0";
import type { Event, Verdict } from "nostr-gateway:plugin/types@0.5.0";

let most = 20;
let maxForStrangers = 5;

function readLimit(key: string, fallback: number): number {
  const value = JSON.parse(config.get(key) ?? String(fallback));
  if (!Number.isInteger(value) || value < 1) throw `config.${key}: want a number from 1 on`;
  return value;
}

export const filter = {
  // An exception is the error of `init`: its text is for the operator.
  init(): void {
    most = readLimit("most", most);
    maxForStrangers = readLimit("max_for_strangers", maxForStrangers);
  },

  evaluate(event: Event): Verdict {
    const mentioned = new Set<string>();
    for (const [name, key] of event.tags) {
      if (name === "p" && key !== undefined) mentioned.add(key);
    }
    const people = mentioned.size;
    if (people > most) return { tag: "reject", val: `mentions ${people} people, more than ${most}` };
    if (people > maxForStrangers && facts.classOfAuthor() === "stranger") {
      // Without a topic, it is hidden everywhere. The operator can show it with `unhide`.
      hiding.hide(null, `a stranger mentions ${people} people`, null);
    }
    return { tag: "accept" };
  },
};
