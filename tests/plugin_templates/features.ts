import jobs, { waiting } from "nostr-gateway:plugin/jobs@0.5.0";
import type { Query } from "nostr-gateway:plugin/queries@0.5.0";
import type { Event } from "nostr-gateway:plugin/types@0.5.0";

export const filter = {
  init() {
    if (Math.random() === Math.random() || !Date.now()) throw "no random numbers or no clock";
  },
  async evaluate(event: Event) {
    await Promise.resolve(event.created_at.toFixed());
    return jobs.waitFor(new URL(event.content).href); // Fails here.
  },
};

export const background = {
  async run(job: string) {
    const { word } = await (await fetch(job)).json();
    console.log("fetched", word, "for", waiting()[0].created_at);
  },
};

export const queries = { check: async (query: Query) => ({ tag: "reject", val: `no ${query.verb}` }) };
