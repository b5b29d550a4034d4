// Adapter for welshman, the library of Coracle and Flotilla.
import { FeedController, feedFromFilter, makeIntersectionFeed, makeRelayFeed } from "@welshman/feeds";
import { defaultSocketPolicies, makeSocketPolicyAuth, Pool, publishOne, requestOne, Socket } from "@welshman/net";
import { LIBRARY_TIMEOUT } from "./timeout.mjs";

export function welshman(url, sign) {
    const policies = [...defaultSocketPolicies, makeSocketPolicyAuth({ sign })];
    const context = { pool: new Pool({ makeSocket: (relay) => new Socket(relay, policies) }) };
    const options = { relay: url, context, signal: AbortSignal.timeout(LIBRARY_TIMEOUT) };
    const query = (filter) => requestOne({ ...options, filters: [filter], autoClose: true });

    return {
        query,
        queryWithAuth: query,

        async publish(event) {
            const { status, detail } = await publishOne({ ...options, event, timeout: LIBRARY_TIMEOUT });
            if (status !== "success") throw new Error(detail);
        },

        async pageBack(filter, limit) {
            const events = [];
            let isExhausted = false;
            const controller = new FeedController({
                context,
                feed: makeIntersectionFeed(makeRelayFeed(url), feedFromFilter(filter)),
                onEvent: (event) => events.push(event),
                onExhausted: () => (isExhausted = true),
            });

            while (!isExhausted) await controller.load(limit);
            return events;
        },

        subscribe(filter, onEvent) {
            requestOne({ ...options, filters: [filter], onEvent });
        },
    };
}
