// The rule for "/", with client libraries in headless Chromium: Host, Origin and User-Agent are real.
import assert from "node:assert/strict";
import { once } from "node:events";
import { finalizeEvent, generateSecretKey } from "nostr-tools/pure";
import { launch } from "./chromium.mjs";
import { Inbox, check, ids, now, refusal, topicUrl, url } from "./harness.mjs";

const CACHED = Number(process.env.CACHED_EVENTS ?? 100);
const cacheUrl = url.replace("127.0.0.1", "localhost");
const byNewKey = (fields) =>
    finalizeEvent({ kind: 1, created_at: now(), tags: [], content: "", ...fields }, generateSecretKey());

const { browser, open } = await launch("browser-page.mjs");
const publish = (page, ...values) => page.evaluate((values) => globalThis.publish(...values), values);
const [client, copier] = [await open(), await open()];
const feeds = [0, 1, 2].map(() =>
    Array.from({ length: CACHED }, (_, n) => byNewKey({ created_at: now() - (n % 2) * 3_600 })),
);

const topic = new Inbox();
const reader = new WebSocket(topicUrl);
await once(reader, "open");
reader.addEventListener("message", ({ data }) => {
    const [type, , event] = JSON.parse(data);
    if (type === "EVENT") topic.push(event);
});
reader.send(JSON.stringify(["REQ", "topic", {}]));

await check("applesauce cache", () => publish(client, "applesauce", cacheUrl, feeds[0]));
await check("snort cache", () => publish(client, "snort", cacheUrl, feeds[1]));
await check("cache at the address", () => publish(copier, "snort", url, feeds[2]));

await check("only own notes are shared", async () => {
    const notes = ["applesauce", "snort", "nostr-tools", "ndk"].map((content) => byNewKey({ content }));
    await publish(client, "snort", cacheUrl, notes.slice(0, 2));
    for (const note of notes) await publish(client, note.content, url, [note]);
    for (const note of notes) await topic.event(note);
    assert.deepEqual(ids(topic.received).sort(), ids(notes).sort());
});

await check("refusals", async () => {
    const refused = async (fields) => (await refusal(publish(client, "nostr-tools", url, [byNewKey(fields)]))).message;
    assert.match(await refused({ tags: [["-"]] }), /blocked: .*Protected/);
    assert.match(await refused({ kind: 1059, tags: [["p", byNewKey().pubkey]] }), /no inbox is known/);
});

await check("advice", async () => {
    const description = (relay) =>
        client.evaluate(async (address) => {
            const response = await fetch(address, { headers: { Accept: "application/nostr+json" } });
            return (await response.json()).description;
        }, relay.replace("ws:", "http:"));
    const cats = `${url}topic/cats`;
    assert.match(await client.evaluate((relay) => globalThis.closeReason(relay), cats), /not joined.*nostr-gateway status/);
    assert.match(await description(cats), /not joined.*nostr-gateway status/);
    assert.match(await description(cacheUrl), /to publish/);
    assert.doesNotMatch(await description(url), /to publish/);
});

await browser.close();
process.exit(0);
