// Sends notes to the topics that their hashtags name.
import type { Event } from "nostr-gateway:plugin/types@0.5.0";
import { readSettings } from "./_glue/settings.ts";

let settings = { topics: [] as string[] };

export const routing = {
  // An exception here keeps the plugin from starting, and the operator sees its text.
  init(): void {
    settings = readSettings(settings);
  },

  topics(event: Event): string[] | null {
    const hashtags = event.tags.filter((tag) => tag[0] === "t" && tag.length > 1).map((tag) => tag[1].toLowerCase());
    const topics = hashtags.filter((hashtag) => settings.topics.includes(hashtag));

    // null leaves the choice to others; an empty list would be the choice of no topic.
    return topics.length > 0 ? topics : null;
  },

  mayVisit(topic: string): boolean {
    return settings.topics.includes(topic);
  },
};
