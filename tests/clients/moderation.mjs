// The plugin moderators, with reports and mute lists that nostr-tools makes and sends to `/`.
import assert from "node:assert/strict";
import { kinds, nip44 } from "nostr-tools";
import { finalizeEvent, generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { Relay } from "nostr-tools/relay";
import { check, now, topicUrl, url } from "./harness.mjs";

// The gateway has chosen this key for its topic.
const moderator = new Uint8Array(32).fill(7);
const [author, spammer] = [generateSecretKey(), generateSecretKey()];
const [root, topic] = [await Relay.connect(url), await Relay.connect(topicUrl)];

// Each event is newer than the previous one, so that lists replace each other.
let created_at = now() - 100;
async function publish(relay, key, kind, content, tags = []) {
    const event = finalizeEvent({ kind, content, tags, created_at: created_at++ }, key);
    await relay.publish(event);
    return event;
}
const note = (key, content, tags) => publish(topic, key, kinds.ShortTextNote, content, tags);

const contents = () =>
    new Promise((resolve) => {
        const found = [];
        const subscription = topic.subscribe([{ kinds: [kinds.ShortTextNote] }], {
            onevent: (event) => found.push(event.content),
            oneose: () => subscription.close(),
            onclose: () => resolve(found.sort()),
        });
    });

/** Waits until the topic shows exactly these notes. */
async function shows(...expected) {
    const deadline = Date.now() + 15_000;
    while (Date.now() < deadline && String(await contents()) !== String(expected.sort())) {
        await new Promise((resolve) => setTimeout(resolve, 50));
    }
    assert.deepEqual(await contents(), expected);
}

await note(author, "good");
const bad = await note(author, "bad");
const thread = await note(author, "thread");
await note(author, "reply", [["e", thread.id, "", "root"]]);
await note(author, "tagged", [["t", "airdrop"]]);
await note(author, "CASINO");
await note(spammer, "spam");
let report;

await check("report", async () => {
    report = await publish(root, moderator, kinds.Report, "", [["e", bad.id, "spam"], ["p", bad.pubkey, "spam"]]);
    await shows("good", "thread", "reply", "tagged", "CASINO", "spam");
});

await check("mute list", async () => {
    const tags = [["p", getPublicKey(spammer)], ["e", thread.id], ["t", "airdrop"], ["word", "casino"]];
    await publish(root, moderator, kinds.Mutelist, "", tags);
    await shows("good");
});

await check("encrypted mutes", async () => {
    const key = nip44.getConversationKey(moderator, getPublicKey(moderator));
    const content = nip44.encrypt(JSON.stringify([["p", getPublicKey(spammer)]]), key);
    await publish(root, moderator, kinds.Mutelist, content);
    await shows("good", "thread", "reply", "tagged", "CASINO", "spam");
});

await check("taking back", async () => {
    await publish(root, moderator, kinds.EventDeletion, "", [["e", report.id], ["k", String(kinds.Report)]]);
    await shows("good", "bad", "thread", "reply", "tagged", "CASINO", "spam");
});

process.exit();
