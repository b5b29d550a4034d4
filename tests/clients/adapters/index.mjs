// Runs in the page of tasks.mjs: one adapter for each JavaScript library in the table of README.md.
//
// An adapter takes the relay's URL and a function that signs an event template. It returns these functions, and
// leaves out those that its library does not have:
//
//   publish(event)              resolves at an accepting OK
//   query(filter)               the stored events; ends at EOSE
//   pageBack(filter, limit)     the stored events, by the library's own pager
//   count(filter)               their number (NIP-45)
//   queryWithAuth(filter)       the stored events, after answering the relay's challenge (NIP-42)
//   subscribe(filter, onEvent)  a subscription on a connection that the library reopens
//   reconnectsOnQuery           true for a library that has no subscriptions, but reconnects for the next query
import { applesauce } from "./applesauce.mjs";
import { ndk, ndk1 } from "./ndk.mjs";
import { nostrFetch } from "./nostr-fetch.mjs";
import { nostrTools, nostrTools1 } from "./nostr-tools.mjs";
import { nostrify } from "./nostrify.mjs";
import { snort } from "./snort.mjs";
import { welshman } from "./welshman.mjs";

globalThis.adapters = {
    "nostr-tools": nostrTools,
    NDK: ndk,
    Nostrify: nostrify,
    applesauce,
    welshman,
    "nostr-fetch": nostrFetch,
    "@snort/system": snort,
    "nostr-tools 1": nostrTools1,
    "NDK 1": ndk1,
};
