// Adapters for NDK and for its version 1.
import NDK, { NDKEvent } from "@nostr-dev-kit/ndk";
import NDK1, { NDKEvent as NDKEvent1 } from "ndk-1";
import { makeAuthEvent } from "nostr-tools/nip42";
import { LIBRARY_TIMEOUT } from "./timeout.mjs";

/** The outbox model would connect to public relays. */
const options = (url) => ({ explicitRelayUrls: [url], enableOutboxModel: false, autoConnectUserRelays: false });

export async function ndk(url, sign) {
    const instance = new NDK(options(url));
    instance.relayAuthDefaultPolicy = async (relay, challenge) =>
        new NDKEvent(instance, await sign(makeAuthEvent(relay.url, challenge)));
    const client = await connect(instance, NDKEvent);

    return {
        ...client,
        queryWithAuth: client.query,

        async count(filter) {
            return (await instance.count(filter, { timeout: LIBRARY_TIMEOUT })).count;
        },
    };
}

export function ndk1(url) {
    return connect(new NDK1(options(url)), NDKEvent1);
}

/** Connects, and returns the functions that both versions have. */
async function connect(instance, Event) {
    await instance.connect();

    return {
        async publish(event) {
            const relays = await new Event(instance, event).publish(undefined, LIBRARY_TIMEOUT);
            if (relays.size === 0) throw new Error("no relay accepted the event");
        },

        async query(filter) {
            return Array.from(await instance.fetchEvents(filter), (event) => event.rawEvent());
        },

        subscribe(filter, onEvent) {
            instance.subscribe(filter, { closeOnEose: false }).on("event", (event) => onEvent(event.rawEvent()));
        },
    };
}
