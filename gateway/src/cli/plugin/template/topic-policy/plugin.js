// Sends notes to the topics that their hashtags name.
import { readSettings } from "./_glue/settings.ts";

let settings = { topics: /** @type {string[]} */ ([]) };

export const routing = {
  // An exception here keeps the plugin from starting, and the operator sees its text.
  init() {
    settings = readSettings(settings);
  },

  /** @type {typeof import("nostr-gateway:plugin/routing@0.5.0").topics} */
  topics(event) {
    const hashtags = event.tags.filter((tag) => tag[0] === "t" && tag.length > 1).map((tag) => tag[1].toLowerCase());
    const topics = hashtags.filter((hashtag) => settings.topics.includes(hashtag));

    // null leaves the choice to others; an empty list would be the choice of no topic.
    return topics.length > 0 ? topics : null;
  },

  /** @type {typeof import("nostr-gateway:plugin/routing@0.5.0").mayVisit} */
  mayVisit(topic) {
    return settings.topics.includes(topic);
  },
};
