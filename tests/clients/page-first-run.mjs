// The first run with each of its three answers, and the bridges that follow from the third.
import assert from "node:assert/strict";
import { once } from "node:events";
import { npubEncode } from "nostr-tools/nip19";
import { generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { WebSocketServer } from "ws";
import { now } from "./harness.mjs";
import { Gateway, assertLayout, browser, checker, go, note, press, publishAt, sees, stored, tab, tabTo } from "./page-setup.mjs";

const MAX_FIRST_VISIT_BYTES = 150_000;

const [ada, bob, cleo] = Array.from({ length: 3 }, generateSecretKey);
const npub = (key) => npubEncode(getPublicKey(key));
const relay = await new Gateway("relay", "topics = { join = [], default = [] }").start();
const contentsAt = async (url, filter) => (await stored(url, filter)).map(({ content }) => content).sort();
const joined = async (gateway) => JSON.parse(await gateway.run("topic", "list", "--json")).topics.map(({ name }) => name).sort();
const check = checker();

async function firstRun(name) {
    const gateway = await new Gateway(name, "outbox.allow_private_relays = true").start();
    const page = await tab(await browser.newContext(), await gateway.run("open", "--print"), ada);
    await sees(page, "What do you want to do first?");
    return { gateway, page };
}

await check("a timeline, by keyboard", async () => {
    await publishAt(relay.url, ada, { kind: 3, tags: [["p", getPublicKey(bob)]] });
    await publishAt(relay.url, ada, { kind: 10002, tags: [["r", relay.url]] });
    await publishAt(relay.url, bob, { content: "Are you coming?" });
    const { gateway, page } = await firstRun("timeline");
    await publishAt(gateway.url, ada, { content: "written earlier" });
    assert.equal(await page.locator("[placeholder^=npub]:visible").count(), 1);

    await (await tabTo(page, "Your public key")).keyboard.type(npub(ada));
    await (await tabTo(page, "A relay that you use")).keyboard.type(relay.url);
    await (await tabTo(page, "Stay")).keyboard.press("ArrowDown");
    await (await tabTo(page, "Turn on my timeline")).keyboard.press("Enter");
    await note(page, "Are you coming?").waitFor();
    await sees(page, "It works: the first note is here");
    assert.deepEqual(await joined(gateway), []);

    await (await tabTo(page, "Reply: Are you coming?")).keyboard.press("Enter");
    await page.locator("dialog textarea:focus").waitFor();
    await page.keyboard.type("Yes, at eight");
    await page.keyboard.press("Control+Enter");
    await sees(note(page.getByRole("dialog"), "Yes, at eight"), "At 1 of 1 relay");
    assert.deepEqual(await contentsAt(relay.url, { kinds: [1], authors: [getPublicKey(ada)] }), ["Yes, at eight"]);

    // Each view is a first visit for someone who has a bookmark of it.
    for (const view of ["overview", "timeline", "settings/apps"]) {
        const visit = await tab(page.context(), `${gateway.page}#/${view}`);
        await visit.locator("main :is(.box, .note, details)").first().waitFor();
        const sizes = await visit.evaluate(() => performance.getEntries().map((entry) => entry.transferSize ?? 0));
        const bytes = sizes.reduce((sum, size) => sum + size);
        assert.ok(bytes > 20_000 && bytes <= MAX_FIRST_VISIT_BYTES, `${view} transfers ${bytes} bytes`);
        await visit.close();
    }
    await page.close();
    await gateway.stop();
});

await check("a room", async () => {
    const { gateway, page } = await firstRun("room");
    await page.getByLabel("Join or make a topic").check();
    await page.getByLabel("Name, link or invite").fill("family");
    await page.getByLabel("Make a private room").check();
    await assertLayout(page, "first-topic");

    await page.getByLabel("Your public key").fill("npub1wrong");
    await press(page, "Open the topic");
    await sees(page, "That is not a public key");
    assert.deepEqual(await joined(gateway), ["announcements", "global"]);

    await page.getByLabel("Your public key").fill(npub(ada));
    await page.getByLabel("Leave").check();
    await page.getByLabel("Name, link or invite").fill("x".repeat(300));
    await press(page, "Open the topic");
    await page.getByRole("alert").filter({ hasText: /name/ }).waitFor();
    assert.deepEqual(await joined(gateway), ["announcements", "global"]);
    assert.doesNotMatch(await gateway.run("owner", "list"), new RegExp(npub(ada)));

    await page.getByLabel("Name, link or invite").fill("family");
    await press(page, "Open the topic");
    await note(page, "A test note").waitFor();
    await sees(page, "It works: the first note is here");
    await page.getByRole("button", { name: "Invite a member" }).waitFor();
    assert.deepEqual(await joined(gateway), ["family"]);
    assert.match(await gateway.run("owner", "list"), new RegExp(npub(ada)));
    await page.close();
    await gateway.stop();
});

await check("joining a default topic, and leaving the others", async () => {
    const { gateway, page } = await firstRun("joining");
    await page.getByLabel("Join or make a topic").check();
    await page.getByLabel("Name, link or invite").fill("global");
    await page.getByLabel("Leave").check();
    await press(page, "Open the topic");
    await note(page, "A test note").waitFor();
    assert.deepEqual(await joined(gateway), ["global"]);
    await page.close();
    await gateway.stop();
});

await check("leaving the topic that a bridge uses", async () => {
    const { gateway, page } = await firstRun("leaving");
    await page.getByLabel("Bridge a relay").check();
    await page.getByLabel("Relay", { exact: true }).fill(relay.url);
    await page.getByLabel("Topic", { exact: true }).fill("global");
    await page.getByLabel("Your public key").fill(npub(ada));
    await page.getByLabel("Leave").check();
    const owners = async () => JSON.parse(await gateway.run("owner", "list", "--json")).owners.length;
    await press(page, "Preview the bridge");
    await sees(page, "Add this bridge?");
    assert.equal(await owners(), 0);
    await press(page, "Add the bridge");
    await page.getByRole("heading", { name: "global", level: 1 }).waitFor();
    assert.equal(await owners(), 1);

    const { id } = await publishAt(gateway.url, ada, { content: "not for global" });
    assert.deepEqual(JSON.parse(await gateway.run("where", id, "--json")).topics, []);
    await page.close();
    await gateway.stop();
});

const { gateway, page } = await firstRun("bridge");
const dialog = page.getByRole("dialog").last();
const card = page.locator(".card", { has: page.getByRole("link", { name: "cats" }) });
const tagged = (content, tag) => ({ content, tags: [["t", tag]] });

await check("a bridge of one hashtag", async () => {
    await publishAt(relay.url, bob, tagged("a cat", "cats"));
    await publishAt(relay.url, bob, tagged("a dog", "dogs"));
    await page.getByLabel("Bridge a relay").check();
    await page.getByLabel("Relay", { exact: true }).fill(relay.url);
    await page.getByLabel("Topic", { exact: true }).fill("cats");
    await page.getByLabel("Only these hashtags").fill("#Cats");
    await assertLayout(page, "first-bridge");
    await press(page, "Preview the bridge");
    await sees(dialog, "they are shared in the public topic cats");
    assert.deepEqual(JSON.parse(await gateway.run("upstream", "list", "--json")).upstreams, []);

    await press(dialog, "Add the bridge");
    await note(page, "a cat").waitFor();
    await sees(page, "It works: the first note is here");
    assert.deepEqual(await contentsAt(gateway.url, { kinds: [1] }), ["a cat"]);
});

await check("the card and the drawing", async () => {
    await page.keyboard.press("Escape");
    await go(page, "Bridges");
    await page.getByRole("heading", { name: `127.0.0.1:${relay.port} into cats` }).waitFor();
    for (const text of ["With #cats", "1 of 1 connected", /^1 new, 0 refused, since/, "Nothing"]) await sees(card, text);

    await go(page, "Overview");
    const branch = page.locator(".branch", { hasText: `127.0.0.1:${relay.port}` });
    await branch.locator(".line.inward:not(.outward):not(.idle)").waitFor();
    await sees(page.locator(".box", { hasText: "Your clients" }), "none connected");
    await press(page, "Show as text");
    await sees(page, "with cats; connected. The gateway only receives (1 new).");
    await assertLayout(page, "overview-text");
});

await check("editing, with a preview", async () => {
    const sent = () => contentsAt(relay.url, { authors: [getPublicKey(cleo)] });
    await gateway.publish(cleo, { ...tagged("my old cat", "cats"), created_at: now() - 60 }, "cats");
    await gateway.publish(cleo, { ...tagged("my picture", "cats"), kind: 20 }, "cats");
    await go(page, "Bridges");
    await (await tabTo(page, "Edit")).keyboard.press("Enter");
    await dialog.getByLabel("Direction").selectOption("both");
    await dialog.getByLabel("Only these people").fill(npub(cleo));
    await dialog.getByText("Only some kinds").click();
    await dialog.getByLabel("Notes").check();
    await assertLayout(page, "bridge-edit");
    await press(dialog, "Preview");
    await sees(dialog, /^1 event/);

    await press(dialog, "Back");
    assert.equal(await dialog.getByLabel("Only these people").inputValue(), npub(cleo));
    assert.deepEqual(await sent(), []);

    await press(dialog, "Preview");
    await press(dialog, "Change the bridge");
    await sees(card, "1 sent");
    assert.deepEqual(await sent(), ["my old cat"]);
    const { config } = JSON.parse(await gateway.run("upstream", "show", "127.0.0.1", "--json"));
    assert.deepEqual(config.filter, { "#t": ["cats"], authors: [getPublicKey(cleo)], kinds: [1] });
});

await check("an open form, and a change in the terminal", async () => {
    await press(page, "Edit");
    await dialog.getByLabel("Only these hashtags").fill("kittens");
    await gateway.run("upstream", "edit", "127.0.0.1", "--history", "7d");
    await press(dialog, "Preview");
    await sees(dialog, "was changed elsewhere");
});

await check("what waits, and removal", async () => {
    await page.keyboard.press("Escape");
    await press(page, "Pause");
    await sees(card, "paused");
    await gateway.publish(cleo, tagged("my new cat", "cats"), "cats");
    await sees(card, "At most 1 event");
    await press(page, "Remove");
    await sees(dialog, "still owes events");
    await sees(dialog, "does not send them");
    await press(dialog, "Remove");
    await sees(page, "No relay is bridged");

    await press(page, "Add a bridge");
    await dialog.getByLabel("Relay", { exact: true }).fill(relay.url);
    await dialog.getByLabel("Only these hashtags").fill("#");
    await press(dialog, "Preview");
    await sees(dialog, "Check the hashtags");
    await dialog.getByLabel("Only these hashtags").fill("dogs");
    await dialog.getByLabel("Earlier events").selectOption("all");
    await press(dialog, "Preview");
    await press(dialog, "Add the bridge");
    await sees(dialog, "Added the bridge 127.0.0.1-2");
    await press(dialog, "Close");
    await sees(page, /^1 new/);
    await press(page, "Remove");
    await sees(dialog, "The events that it has brought stay");
    assert.deepEqual(await contentsAt(gateway.url, { "#t": ["dogs"] }), ["a dog"]);
});

await check("a slow relay that refuses a note", async () => {
    let letConnect;
    const mayConnect = new Promise((resolve) => (letConnect = resolve));
    const verifyClient = (_, accept) => mayConnect.then(() => accept(true));
    const slow = new WebSocketServer({ host: "127.0.0.1", port: 0, verifyClient });
    slow.on("connection", (socket) => socket.on("message", (text) => {
        const [type, first] = JSON.parse(text);
        if (type === "REQ") socket.send(JSON.stringify(["EOSE", first]));
        if (type === "EVENT") socket.send(JSON.stringify(["OK", first.id, false, "invalid: too long"]));
    }));
    await once(slow, "listening");

    await page.keyboard.press("Escape");
    await press(page, "Add a bridge");
    await dialog.getByLabel("Relay", { exact: true }).fill(`ws://127.0.0.1:${slow.address().port}`);
    await dialog.locator("[name=topic]").fill("birds");
    await dialog.getByLabel("Direction").selectOption("up");
    await press(dialog, "Preview");
    await press(dialog, "Add the bridge");
    assert.ok(await dialog.getByRole("button", { name: "Back" }).isDisabled());

    letConnect();
    await sees(page, "0 sent, 0 refused");
    await gateway.publish(generateSecretKey(), { content: "a bird" }, "birds");
    await sees(page, "0 sent, 1 refused");
});

await browser.close();
process.exit(0);
