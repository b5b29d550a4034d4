// Adapter for Nostrify.
import { NRelay1 } from "@nostrify/nostrify";
import { makeAuthEvent } from "nostr-tools/nip42";

export function nostrify(url, sign) {
    const relay = new NRelay1(url, { auth: (challenge) => sign(makeAuthEvent(url, challenge)) });
    const query = (filter) => relay.query([filter]);

    return {
        query,
        queryWithAuth: query,
        publish: (event) => relay.event(event),
        count: async (filter) => (await relay.count([filter])).count,

        async subscribe(filter, onEvent) {
            for await (const [type, , event] of relay.req([filter])) {
                if (type === "EVENT") onEvent(event);
            }
        },
    };
}
