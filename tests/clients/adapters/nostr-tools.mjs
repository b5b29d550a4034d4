// Adapters for nostr-tools and for its version 1.
import { nip42, relayInit } from "nostr-tools-1";
import { SimplePool } from "nostr-tools/pool";
import { LIBRARY_TIMEOUT } from "./timeout.mjs";

export async function nostrTools(url, sign) {
    const pool = new SimplePool({ enableReconnect: true });
    const relay = await pool.ensureRelay(url);
    relay.publishTimeout = LIBRARY_TIMEOUT;
    // The default backoff begins with ten seconds.
    relay.resubscribeBackoff = [1_000];

    return {
        publish: (event) => relay.publish(event),
        query: (filter) => pool.querySync([url], filter, { maxWait: LIBRARY_TIMEOUT }),
        count: (filter) => relay.count([filter], {}),

        queryWithAuth(filter) {
            const events = [];
            return new Promise((resolve) => {
                pool.subscribeEose([url], filter, {
                    maxWait: LIBRARY_TIMEOUT,
                    onauth: sign,
                    onevent: (event) => events.push(event),
                    onclose: () => resolve(events),
                });
            });
        },

        subscribe(filter, onEvent) {
            pool.subscribe([url], filter, { onevent: onEvent });
        },
    };
}

export async function nostrTools1(url, sign) {
    const relay = relayInit(url, { listTimeout: LIBRARY_TIMEOUT, countTimeout: LIBRARY_TIMEOUT });
    await relay.connect();

    return {
        publish: (event) => relay.publish(event),
        query: (filter) => relay.list([filter]),
        count: async (filter) => (await relay.count([filter])).count,

        // This version leaves it to the application to repeat the request.
        async queryWithAuth(filter) {
            relay.sub([filter]);
            const challenge = await new Promise((resolve) => relay.on("auth", resolve));
            await nip42.authenticate({ challenge, relay, sign });
            return await relay.list([filter]);
        },
    };
}
