// Runs in the page of browser.mjs: publishes with each library in the way that its clients do.
import NDK, { NDKEvent } from "@nostr-dev-kit/ndk";
import { Connection, ConnectionCacheRelay } from "@snort/system";
import { Relay as Applesauce } from "applesauce-relay";
import { Relay } from "nostr-tools/relay";

const assertAccepted = (answer) => {
    if (!answer.ok) throw new Error(answer.message);
};

/** Each connects to a URL, and returns a function that publishes an event or throws. */
const libraries = {
    async applesauce(url) {
        const relay = new Applesauce(url);
        return (event) => relay.publish(event).then(assertAccepted);
    },
    async snort(url) {
        const connection = new Connection(url, { read: true, write: true });
        await connection.connect(true);
        const cache = new ConnectionCacheRelay(connection);
        return (event) => cache.event(event).then(assertAccepted);
    },
    async "nostr-tools"(url) {
        const relay = await Relay.connect(url);
        return (event) => relay.publish(event);
    },
    async ndk(url) {
        const ndk = new NDK({ explicitRelayUrls: [url], enableOutboxModel: false, autoConnectUserRelays: false });
        await ndk.connect(10_000);
        return (event) => new NDKEvent(ndk, event).publish(undefined, 10_000);
    },
};

globalThis.publish = async (library, url, events) => {
    const publish = await libraries[library](url);
    while (events.length > 0) await Promise.all(events.splice(0, 50).map(publish));
};

globalThis.closeReason = async (url) => {
    const relay = await Relay.connect(url);
    return await new Promise((onclose) => relay.subscribe([{ kinds: [1] }], { onclose }));
};
