// Adapter for nostr-fetch, which only reads stored events.
import { NostrFetcher } from "nostr-fetch";
import { LIBRARY_TIMEOUT } from "./timeout.mjs";

export function nostrFetch(url) {
    const fetcher = NostrFetcher.init();
    const options = { connectTimeoutMs: LIBRARY_TIMEOUT, abortSubBeforeEoseTimeoutMs: LIBRARY_TIMEOUT };

    return {
        query: (filter) => fetcher.fetchAllEvents([url], filter, {}, options),
        pageBack: (filter, limit) => fetcher.fetchAllEvents([url], filter, {}, { ...options, limitPerReq: limit }),
        reconnectsOnQuery: true,
    };
}
