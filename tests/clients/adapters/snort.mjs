// Adapter for @snort/system, the library of Snort.
import { DefaultRelays, NostrSystem, RequestBuilder } from "@snort/system";
import { makeAuthEvent } from "nostr-tools/nip42";
import { LIBRARY_TIMEOUT } from "./timeout.mjs";

// The library falls back to these public relays while its own relay is down.
DefaultRelays.length = 0;

function request(filter) {
    const builder = new RequestBuilder(crypto.randomUUID());
    builder.withBareFilter(filter);
    return builder;
}

export async function snort(url, sign) {
    const system = new NostrSystem({ automaticOutboxModel: false });
    system.on("auth", (challenge, relay, reply) => sign(makeAuthEvent(relay, challenge)).then(reply));
    await system.ConnectToRelay(url, { read: true, write: true });

    // It searches only at relays whose NIP-11 document it has read.
    const connection = system.pool.getConnection(url);
    await connection.infoReady;

    // Its timeout is fixed at 30 seconds, which is longer than a check.
    const query = (filter) => system.Fetch(request(filter));

    return {
        query,
        queryWithAuth: query,

        async publish(event) {
            const { ok, message } = await connection.publish(event, LIBRARY_TIMEOUT);
            if (!ok) throw new Error(message);
        },

        subscribe(filter, onEvent) {
            const subscription = system.Query(request(filter).withOptions({ leaveOpen: true }));
            subscription.on("event", (events) => events.forEach((event) => onEvent(event)));
            subscription.start();
        },
    };
}
