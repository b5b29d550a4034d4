// Refuses notes with too many hashtags, and hides those of strangers that have many.
import facts from "nostr-gateway:plugin/facts@0.5.0";
import hiding from "nostr-gateway:plugin/hiding@0.5.0";
import type { Event, Verdict } from "nostr-gateway:plugin/types@0.5.0";
import { readSettings } from "./_glue/settings.ts";

let settings = { max_hashtags: 5, max_for_strangers: 3, exempt: [] as string[] };

export const filter = {
  // An exception here keeps the plugin from starting, and the operator sees its text.
  init(): void {
    settings = readSettings(settings);
  },

  evaluate(event: Event): Verdict {
    if (settings.exempt.includes(event.pubkey)) return { tag: "accept" };

    const hashtags = event.tags.filter(([name]) => name === "t").length;
    if (hashtags > settings.max_hashtags) {
      return { tag: "reject", val: `${hashtags} hashtags, more than ${settings.max_hashtags}` };
    }
    if (hashtags > settings.max_for_strangers && facts.classOfAuthor() === "stranger") {
      // Without a topic, it is hidden everywhere. The operator can show it with `unhide`.
      hiding.hide(null, `${hashtags} hashtags from a stranger`, null);
    }
    return { tag: "accept" };
  },
};
