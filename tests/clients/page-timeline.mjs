// The timeline on the gateway's page, read from another local relay.
import assert from "node:assert/strict";
import { generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { Relay } from "nostr-tools/relay";
import { now, within } from "./harness.mjs";
import { Gateway, assertLayout, browser, checker, note, press, publishAt, sees, stored, tab } from "./page-setup.mjs";

const [ada, bob, cleo, eve] = Array.from({ length: 4 }, generateSecretKey);
const home = await new Gateway("home", "outbox.allow_private_relays = true").start();
// The runner's gateway cannot stay stopped.
const other = await new Gateway("other", "topics = { join = [], default = [] }").start();
const otherRelay = other.url;
const page = await tab(await browser.newContext(), await home.run("open", "--print"), ada);
const dialog = page.getByRole("dialog");
const check = checker(page);
const texts = async () => (await page.locator("main .content").allTextContents()).sort();

await check("timeline", async () => {
    await publishAt(otherRelay, ada, { kind: 3, created_at: now() - 10, tags: [["p", getPublicKey(cleo)], ["p", "no key"]] });
    await publishAt(otherRelay, cleo, { kind: 0, content: `{"name":"Cleo"}` });
    const { id } = await publishAt(otherRelay, cleo, { content: "<b>a heron</b>" });
    await home.publish(eve, { content: "an unrelated heron" });
    await sees(page, "the gateway asks wss://purplepag.es");
    await sees(page, "its members see your IP address");
    await assertLayout(page, "timeline-off");
    await press(page, "Use my extension's key");
    await page.locator("[name=key]:valid").waitFor();
    await page.getByLabel("A relay that you use").fill(otherRelay);
    await press(page, "Turn on my timeline");
    await note(page, "a heron").getByText("Cleo", { exact: true }).waitFor();
    await sees(page, "1 of 1 relay complete");
    await sees(page, /^2 authors. The outbox is on/);
    await page.getByText("Details").click();
    await sees(page, "2 of 2 authors have no usable relay");
    await publishAt(otherRelay, bob, { content: "a mention", tags: [["p", getPublicKey(ada)]] });
    await note(page, "a mention").waitFor();
    await press(note(page, "a heron"), "Reply");
    await dialog.getByLabel("Your reply").fill("Where?");
    await press(dialog, "Send reply");
    await note(dialog, "Where?").waitFor();
    await press(dialog, "Close");
    await sees(page, "Reply to @Cleo");
    assert.deepEqual(await texts(), ["<b>a heron</b>", "Where?", "a mention"]);
    assert.deepEqual((await stored(home.url, { "#e": [id] }))[0].tags, [["e", id, "", "root"], ["p", getPublicKey(cleo)]]);
    await page.getByLabel("Search notes").fill("heron");
    await press(page, "Search");
    await sees(page, "Found 2.");
    assert.deepEqual(await page.locator("main .content").allTextContents(), ["<b>a heron</b>", "an unrelated heron"]);
    await page.getByLabel("Search notes").fill("");
});

await check("reposts, quotes and mutes", async () => {
    const quoted = await home.publish(eve, { content: "a wise word" });
    const reposted = await home.publish(eve, { content: "worth a repost" });
    await home.publish(cleo, { content: "so true", tags: [["q", quoted.id]] });
    await home.publish(cleo, { kind: 6, content: `{"content":"forged"}`, tags: [["e", reposted.id], ["p", getPublicKey(eve)]] });
    await home.publish(cleo, { content: "about Football" });
    await note(page, "so true").getByText("a wise word").waitFor();
    await sees(page, "worth a repost");
    await sees(page, "about Football");
    await assertLayout(page, "timeline-embedded");
    const mutes = [["p", getPublicKey(bob)], ["p", getPublicKey(eve)], ["word", "football"]];
    await home.publish(ada, { kind: 10000, created_at: now() - 1, tags: mutes });
    await note(page, "a mention").waitFor({ state: "detached" });
    await sees(note(page, "so true"), "Quotes a muted note");
    assert.deepEqual(await texts(), ["<b>a heron</b>", "Where?", "so true"]);
    await home.publish(ada, { kind: 10000, tags: [] });
    await note(page, "a mention").waitFor();
});

await check("private notes", async () => {
    async function assertPrivate(place, topics) {
        const item = note(place, "a secret");
        await item.getByText("Private", { exact: true }).waitFor();
        assert.deepEqual(await item.locator(".actions :is(a, button)").allTextContents(), topics);
    }
    await home.run("topic", "create", "nest", "--private");
    const open = await home.publish(cleo, { content: "in the open" });
    const secret = await home.publish(cleo, { content: "a secret", tags: [["e", open.id, "", "root"]] }, "nest");
    await home.publish(cleo, { content: "an answer", tags: [["e", secret.id, "", "root"]] });
    await assertPrivate(page, ["nest"]);
    await sees(note(page, "an answer"), "Reply to a private note");
    await assertLayout(page, "timeline-on");
    await press(note(page, "in the open"), "1 reply");
    await assertPrivate(dialog, ["nest"]);
    await home.run("topic", "leave", "nest", "--forget-admin-key");
    await page.reload();
    await note(page, "a secret").getByText("Private", { exact: true }).waitFor();
    assert.equal(await note(page, "a secret").getByRole("button").count(), 0);
});

await check("offline", async () => {
    await home.publish(ada, { kind: 10002, tags: [["r", otherRelay]] });
    await other.stop();
    await page.reload();
    await note(page, "a mention").waitFor();
    await page.getByLabel("Search notes").fill("heron");
    await press(page, "Search");
    await sees(page, "Found 2.");
    await press(note(page, "<b>a heron"), /^Reply/);
    await dialog.getByLabel("Your reply").fill("Written offline");
    await press(dialog, "Send reply");
    await note(dialog, "Written offline").waitFor();
    await press(dialog, "Close");
    await page.getByLabel("Search notes").fill("");
    await note(page, "in the open").waitFor();

    await other.start();
    const relay = await Relay.connect(otherRelay);
    const arrival = new Promise((resolve) => {
        relay.subscribe([{ kinds: [1] }], { onevent: ({ content }) => content === "Written offline" && resolve() });
    });
    // The outbox's backoff grows with the outage, which is longer on a busy machine.
    await within(60_000, "the reply at the relay", arrival);
    relay.close();
});

await check("off and many follows", async () => {
    await press(page, "Turn off");
    await press(dialog, "Turn off");
    await sees(page, "Turn on my timeline");
    assert.equal(JSON.parse(await home.run("timeline", "status", "--json")).state, "off");
    const follows = Array.from({ length: 9999 }, (_, n) => ["p", n.toString(16).padStart(64, "0")]);
    await home.publish(ada, { kind: 3, tags: [...follows, ["p", getPublicKey(eve)]] });
    await note(page, "in the open").waitFor({ state: "detached" });
    await page.getByLabel("Search notes").fill("heron");
    await press(page, "Search");
    await sees(page, "Found 2.");
    assert.deepEqual(await page.locator("main .content").allTextContents(), ["an unrelated heron", "<b>a heron</b>"]);
});

await browser.close();
process.exit(0);
