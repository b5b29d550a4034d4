// The gateway's own page in headless Chromium, used as people use it: by labels and visible text.
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import readQr from "jsqr";
import { noteEncode, npubEncode, nsecEncode } from "nostr-tools/nip19";
import { finalizeEvent, generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { PNG } from "pngjs";
import { now, refusal, url as writeRelay } from "./harness.mjs";
import { Gateway, assertLayout, browser, checker, folder, go, invite, manage, note, press, sees, stored, tab } from "./page-setup.mjs";

const MARKUP = `<img src=x onerror="document.title='run'"><script>alert(1)</script> **b** \u202E ${"w".repeat(300)}`;
const POLICY = `require("node:readline").createInterface({ input: process.stdin }).on("line", (line) => {
    const { id, content } = JSON.parse(line).event;
    const action = content.includes("casino") ? "reject" : content.includes("offer") ? "hold" : "accept";
    console.log(JSON.stringify({ id, action, msg: "blocked: <b>no advertising</b>" }));
});`;

const [mine, stranger, spammer] = [generateSecretKey(), generateSecretKey(), generateSecretKey()];
const [first, second] = await Promise.all([
    new Gateway("first", `outbox.allow_private_relays = true\n[[upstream]]\nname = "dead"\nurls = ["ws://127.0.0.1:1"]\ntopics = ["global"]`).start(),
    new Gateway("second", `topics = { join = ["cats"], default = ["cats"], listed = ["cats"] }`).start(),
]);
// One browser profile for both gateways: their sessions must not replace each other.
const profile = await browser.newContext({ permissions: ["clipboard-read", "clipboard-write"] });
const page = await tab(profile, first.page, mine);
const dialog = page.getByRole("dialog").last();
let other;

const check = checker(page);

async function openTopic(name) {
    await go(page, "Topics");
    await page.getByRole("link", { name, exact: true }).click();
    await page.getByRole("heading", { name, level: 1 }).waitFor();
    await manage(page);
}

/** Reads the link or invite of the open dialog from its QR code, and joins with it on the second gateway. */
async function joinByQrCode(connected) {
    const { data, width, height } = PNG.sync.read(await dialog.getByRole("img").screenshot());
    const text = readQr(data, width, height).data;
    assert.equal(text.toLowerCase(), await dialog.locator(".copy code").textContent());
    await page.keyboard.press("Escape");
    await go(other, "Topics");
    await other.getByLabel("Name, link or invite").fill(text.slice(12));
    await press(other, "Join");
    await sees(other, "incomplete link or invite");
    await other.getByLabel("Name, link or invite").fill(text);
    await press(other, "Join");
    await manage(other);
    await sees(other, connected);
}

await check("first visit", async () => {
    await sees(page, "Your relay");
    await page.getByRole("link", { name: "Connect a client" }).click();
    await sees(page, "In a client on this computer");
    await press(page, "Copy: relay URL");
    await sees(page, "Copied");
    assert.equal(await page.evaluate(() => navigator.clipboard.readText()), first.url);
    await press(page, "Publish a test note");
    await sees(page, "Read back, as your client would");
    const notes = await stored(`${first.url}/topic/global`, { kinds: [1] });
    assert.equal(notes.length, 1);
    // The gateway reads its clock for the tag first, and then for `created_at`.
    const lifetime = notes[0].tags.find(([name]) => name === "expiration")?.[1] - notes[0].created_at;
    assert.ok(lifetime > 570 && lifetime <= 600, `the test note expires after ${lifetime} s`);
    const loaded = await page.evaluate(() => performance.getEntries().filter((entry) => entry.transferSize));
    assert.ok(loaded.length > 10 && loaded.every((entry) => entry.name.startsWith(first.page)));
    await go(page, "Moderation", "Refused");
    await sees(page, "sign in: run nostr-gateway open");
});

await check("sign in", async () => {
    const link = await first.run("open", "--print");
    await page.goto(link);
    await sees(page, "Sign out");
    assert.equal(page.url(), first.page);
    const late = await tab(await browser.newContext(), link);
    await sees(late, "already used");
    await late.close();
    await go(page, "Settings", "Owners and writers");
    await page.getByLabel("Your public key").fill(nsecEncode(stranger));
    await press(page, "Add owner");
    await sees(page, "That is your secret key");
    await press(page, "Ask my browser extension");
    await dialog.getByTitle(npubEncode(getPublicKey(mine))).waitFor();
});

await check("second machine", async () => {
    other = await tab(profile, await second.run("open", "--print"));
    await openTopic("global");
    await press(page, "Link and QR code");
    await joinByQrCode(/^direct, /);
    await sees(other, "A test note");
    await page.getByRole("img", { name: "This gateway and 1 neighbor" }).waitFor();
    await go(page, "Topics");
    await press(page, "Ask the neighbors");
    await press(page, "Join: cats");
    await page.getByRole("heading", { name: "cats" }).waitFor();
    await manage(page);
    await press(page, "Leave");
    await press(dialog, "Leave");
    await sees(page, "Left cats");
    assert.doesNotMatch(await first.run("topic", "list"), /cats/);
});

await check("private topic", async () => {
    await page.getByLabel("Name of the new topic").fill("den");
    await page.getByLabel("Private").check();
    await press(page, "Create");
    await invite(page, "Bob");
    await joinByQrCode(/^Online/);
    await first.publish(mine, { content: "only for the den" }, "den");
    await sees(page, "only for the den");
    await sees(other, "only for the den");
    await other.close();
});

/** A page of another program on this machine. */
async function foreignPage() {
    const server = createServer((_, response) => response.end("<!doctype html>")).listen(0, "127.0.0.1");
    await once(server, "listening");
    return await tab(profile, `http://127.0.0.1:${server.address().port}`);
}

await check("web client", async () => {
    const entryPoints = [fileURLToPath(new URL("browser-page.mjs", import.meta.url))];
    const [bundle] = (await build({ entryPoints, bundle: true, write: false, logLevel: "error" })).outputFiles;
    const client = await foreignPage();
    await client.addScriptTag({ content: bundle.text });
    const event = finalizeEvent({ kind: 1, created_at: now(), tags: [], content: "from a web client" }, mine);
    await client.evaluate(([url, event]) => globalThis.publish("applesauce", url, [event]), [first.url, event]);
    await client.close();
    await go(page, "Timeline", "Mine");
    await press(note(page, event.content), "Another gateway has it");
    await sees(page, "Topic global: at 1 of 1 neighbor");
});

await check("web client in a private topic", async () => {
    await first.run("topic", "create", "club", "--private");
    const client = await foreignPage();
    const ask = () => client.evaluate((url) => new Promise((resolve) => {
        const socket = new WebSocket(url);
        socket.onopen = () => socket.send('["REQ","q",{}]');
        socket.onmessage = ({ data }) => resolve(JSON.parse(data)[0]);
    }), `${first.url}/topic/club`);
    assert.equal(await ask(), "CLOSED");
    await openTopic("club");
    await sees(page, "wants to use club");
    await press(page, /^Allow/);
    await sees(page, "read all of the private topic club");
    await press(page, "Go on");
    await sees(page, "may use this topic");
    assert.equal(await ask(), "EOSE");
    await press(page, /^Disallow/);
    await sees(page, "may not use club");
    assert.equal(await ask(), "CLOSED");
    await client.close();
    await press(page, /^Dismiss/);
    await page.getByText("wants to use club").waitFor({ state: "detached" });
    await first.run("topic", "leave", "club", "--forget-admin-key");
});

await check("markup", async () => {
    await openTopic("global");
    await first.publish(stranger, { content: MARKUP });
    await sees(page, "<img src=x");
    assert.equal(await page.locator(".content", { hasText: "<img" }).textContent(), MARKUP);
    assert.equal(await page.locator("main img, main script").count(), 0);
    await first.run("topic", "join", "<i>a/b%#?");
    await openTopic("<i>a/b%#?");
    await sees(page, "No notes yet");
    await page.goto(`${first.page}topic/global`);
    await page.getByRole("heading", { name: "global" }).waitFor();
});

await check("ban", async () => {
    await first.publish(spammer, { content: "buy now" });
    await press(note(page, "buy now"), "Moderate");
    await dialog.getByLabel("Ban the author").check();
    await press(dialog, "Apply");
    await dialog.getByLabel("Reason (optional)").fill("<spam>");
    await press(dialog, "Ban and delete");
    await note(page, "buy now").waitFor({ state: "detached" });
    assert.match((await refusal(first.publish(spammer, { content: "again" }))).message, /^blocked/);
    await go(page, "Moderation", "Refused");
    await page.getByRole("row").filter({ has: page.getByTitle(npubEncode(getPublicKey(spammer))) }).getByText("banned", { exact: true }).waitFor();
    await go(page, "Review and bans");
    await sees(page, "<spam>");
    await press(page, "Unban");
    await sees(page, "Nobody is banned");
    await first.publish(spammer, { content: "sorry" });
    assert.match(readFileSync(join(folder, "first/audit.jsonl"), "utf8"), /"page".*<spam>|<spam>.*"page"/);
});

await check("plugins", async () => {
    const plugin = join(folder, "policy");
    mkdirSync(plugin);
    writeFileSync(join(plugin, "policy.cjs"), POLICY);
    writeFileSync(join(plugin, "plugin.toml"), `id = "policy"\nversion = "1.0.0"\nworld = "event-filter"\nprogram = ["node", "policy.cjs"]`);
    await first.run("plugin", "add", plugin, "--grant", "program");
    const fields = { content: "casino", created_at: now() };
    await refusal(first.publish(stranger, fields));
    await go(page, "Moderation", "Refused");
    await page.getByLabel("Event", { exact: true }).fill(noteEncode(finalizeEvent({ kind: 1, tags: [], ...fields }, stranger).id));
    await press(page, "Search");
    await sees(page, "1 refusal.");
    await sees(page, "policy: <b>no advertising</b>");
    await go(page, "Plugins");
    await sees(page, "reject: 1");
    await press(page, "Turn off: policy");
    await sees(page, "policy is off");
    await first.publish(stranger, { content: "casino night" });
    await press(page, "Turn on: policy");
    await sees(page, "policy is on");
    await refusal(first.publish(stranger, { content: "casino royale" }));
});

await check("review", async () => {
    for (const content of ["a fair offer", "a bad offer", "a third offer"]) await refusal(first.publish(stranger, { content }));
    await go(page, "Moderation");
    for (const [text, verb] of [["a fair offer", "Approve"], ["a bad offer", "Reject"]]) {
        await press(page.getByRole("row").filter({ hasText: text }), verb);
        await sees(page, /the held event/);
        await press(page, "Go on");
        await page.getByText(text).waitFor({ state: "detached" });
    }
    const offers = (await stored(first.url, { kinds: [1] })).filter((event) => event.content.includes("offer"));
    assert.deepEqual(offers.map((event) => event.content), ["a fair offer"]);
});

await check("restore a list", async () => {
    const follows = Array.from({ length: 40 }, (_, n) => ["p", n.toString(16).padStart(64, "a")]);
    await first.publish(mine, { kind: 10002, tags: [["r", writeRelay]] }, "");
    await first.publish(mine, { kind: 3, tags: follows, created_at: now() - 60 }, "");
    await first.publish(mine, { kind: 3, tags: follows.slice(0, 2), created_at: now() - 30 }, "");
    await go(page, "Settings", "Owners and writers");
    await sees(page, "shrank from 40 to 2 entries");
    await press(page, "Bring them back");
    await press(dialog, "Sign and restore");
    await sees(dialog, "has it.");
    for (const relay of [first.url, writeRelay]) {
        assert.equal((await stored(relay, { kinds: [3] }))[0].tags.length, 40, relay);
    }
    await press(dialog, "Close");
    await sees(page, "follows: 40 entries now");
});

await check("another signer", async () => {
    const plain = await tab(profile, `${first.page}#/owners`);
    await plain.getByText("follows: 40 entries now").click();
    await plain.getByRole("row").filter({ has: plain.getByText("2", { exact: true }) }).getByRole("button").click();
    await plain.getByLabel("Drop what I added since").check();
    await press(plain, "Sign and restore");
    const command = await plain.locator("dialog .copy code").textContent();
    await first.publish(mine, JSON.parse(execSync(command.split(" | nak ")[0])), "");
    await sees(plain, "The signed event has arrived");
    assert.equal((await stored(first.url, { kinds: [3] }))[0].tags.length, 2);
    await plain.close();
});

await check("inbox", async () => {
    // Its iroh relay need not answer for the card to be signed and stored.
    const third = await new Gateway("third", "", "http://127.0.0.1:1").start();
    await third.run("owner", "add", getPublicKey(mine));
    const own = await tab(profile, await third.run("open", "--print"), mine);
    await go(own, "Settings", "Owners and writers");
    await press(own, "Turn on");
    await press(own, "Sign and turn on");
    await sees(own, "Its card expires on");
    assert.equal((await stored(third.url, { kinds: [30050] })).length, 1);
    await press(own, "Turn off");
    await press(own, "Sign and turn off");
    await sees(own, "The inbox is off");
    assert.deepEqual(await stored(third.url, { kinds: [30050] }), []);
    await own.close();
    await third.stop();
});

await check("access rules", async () => {
    const closed = await new Gateway("closed", `access = { read = "authenticated", write = "list", pubkeys = ["${getPublicKey(mine)}"] }`).start();
    const own = await tab(profile, await closed.run("open", "--print"), mine);
    await go(own, "Settings", "Apps and phone");
    await press(own, "Publish a test note");
    await sees(own, "Read back, as your client would");
    await own.goto(`${closed.page}#/topics/global`);
    await sees(own, "A test note");
    await manage(own);
    await sees(own, "Known peers");
    await own.reload();
    await sees(own, "The relay refused to show notes");
    await press(own, "Authenticate");
    await sees(own, "A test note");
    await own.close();
    await closed.stop();
});

await check("problems", async () => {
    const listed = async () => JSON.parse(await first.run("status", "--json")).problems;
    const [{ command }] = await listed();
    await page.getByRole("banner").getByRole("link", { name: "2 problems" }).click();
    await sees(page, "follows shrank from 40 to 2 entries");
    await sees(page.locator(".box", { hasText: "127.0.0.1:1" }), "The stream dead exchanges no events");
    await sees(page, command);
    await assertLayout(page, "problems");
    await press(page, "Dismiss");
    await sees(page.getByRole("banner"), "1 problem");
    assert.deepEqual((await listed()).map(({ code }) => code), ["stream_away"]);
    await first.run("upstream", "pause", "dead");
    await sees(page, "Nothing needs your attention");
    await first.run("upstream", "resume", "dead");
});

await check("activity", async () => {
    await go(page, "Overview");
    await sees(page, /^[1-9]\d* from clients/);
    await sees(page, /^[1-9]\d* refused/);
    await go(page, "Bridges");
    await sees(page, "0 of 1 connected");
    await press(page, "Pause: dead");
    await press(page, "Resume: dead");
    await go(page, "Settings", "Disk and backups");
    await page.getByText("Details: budgets").click();
    await sees(page, /kept outside the budgets/);
    await press(page, "Back up now");
    const file = await page.locator(".copy code", { hasText: ".backup" }).textContent();
    const restored = new Gateway("restored");
    await restored.run("restore", "--new-identity", file);
    assert.match(await restored.run("export"), /from a web client/);
});

await check("phone", async () => {
    const gateway = await new Gateway("phone", `relay = { url = "wss://relay.example.org", phone_listen = "127.0.0.1:0" }`).start();
    const view = await tab(await browser.newContext(), await gateway.run("open", "--print"));
    await sees(view, "Sign out");
    await view.goto(`${gateway.page}#/settings/apps`);
    await view.getByRole("img", { name: "QR code of wss://relay.example.org" }).waitFor();
    const npub = npubEncode(getPublicKey(mine));
    await view.getByLabel("The npub that your phone uses").fill(npub);
    await press(view, /^Turn on$/);
    await view.getByText("Only these keys are served").getByTitle(npub).waitFor();
    const { urls } = JSON.parse(await gateway.run("phone", "status", "--json"));
    const { data, width, height } = PNG.sync.read(await view.getByRole("img", { name: "QR code of ws://" }).screenshot());
    assert.equal(readQr(data, width, height).data.toLowerCase(), urls[0]);
    await assertLayout(view, "phone");
    await gateway.run("owner", "remove", npub);
    await sees(view, "Only guests are served");
    await press(view, "Turn off");
    await sees(view, /^Turn on$/);
    assert.equal(JSON.parse(await gateway.run("phone", "status", "--json")).on, false);
    await view.close();
    await gateway.stop();
});

await check("keyboard", async () => {
    await go(page, "Topics");
    await page.getByRole("table").getByRole("link").last().focus();
    await page.keyboard.press("Tab");
    await page.keyboard.type("typed");
    await page.keyboard.press("Enter");
    await page.getByRole("heading", { name: "typed" }).waitFor();
    await go(page, "Topics");
    await page.getByRole("link", { name: "global" }).focus();
    await first.run("topic", "join", "later");
    await sees(page, "later");
    assert.equal(await page.evaluate(() => document.activeElement.textContent), "global", "an update keeps the focus");
});

await check("foreign page", async () => {
    // Another port of the same host gets the cookie sent along.
    const foreign = await foreignPage();
    const body = JSON.stringify({ command: "topic_join", topic: "planted" });
    await foreign.evaluate(([address, body]) => fetch(`${address}page/command`, { method: "POST", mode: "no-cors", credentials: "include", body }).catch(() => {}), [first.page, body]);
    assert.doesNotMatch(await first.run("topic", "list"), /planted/);
    const answer = await foreign.evaluate((url) => new Promise((resolve) => {
        const socket = new WebSocket(`${url}/topic/den`);
        socket.onopen = () => socket.send('["REQ","s",{}]');
        socket.onmessage = ({ data }) => resolve(data);
    }), first.url);
    assert.match(answer, /^\["CLOSED"/);
    await foreign.close();
});

await check("layout", async () => {
    const views = [
        ["start", "overview", "timeline", "topics", "topics/global", "bridges"],
        ["moderation", "moderation/plugins", "moderation/refused"],
        ["settings", "settings/owners", "settings/apps", "settings/disk"],
    ].flat();
    for (const view of views) {
        await page.goto(`${first.page}#/${view}`);
        await page.waitForResponse(/overview/);
        await page.waitForTimeout(700);
        await assertLayout(page, view.replace("/", "-"));
    }
});

await check("old links", async () => {
    for (const [old, text] of [
        ["activity", "Add a bridge"],
        ["owners", "Add an owner"],
        ["refused", "Why an event was not stored"],
        ["plugins", "In the order in which they decide"],
        ["moderation", "Held for review"],
        ["start", "What do you want to do first?"],
    ]) {
        await page.goto(`${first.page}#/${old}`);
        await sees(page, text);
    }
});

await check("hundred topics", async () => {
    const { topics } = JSON.parse(await first.run("topic", "list", "--json"));
    const names = Array.from({ length: 100 - topics.length }, (_, n) => `topic ${n}`);
    while (names.length > 0) await Promise.all(names.splice(0, 10).map((name) => first.run("topic", "join", name)));
    await go(page, "Topics");
    await page.getByRole("row").nth(100).waitFor();
    await page.getByLabel("Name, link or invite").fill("one more");
    await press(page, "Join");
    await page.getByRole("alert").getByText("100").waitFor();
    await openTopic("topic 42");
    await go(page, "Overview");
    await page.locator(".box").getByRole("link", { name: "99 public topics" }).waitFor();
});

await check("stop", async () => {
    await openTopic("global");
    await sees(page, "from a web client");
    await first.stop();
    await sees(page, "The gateway does not answer");
    await sees(page, "from a web client");
    await first.start();
    await first.publish(mine, { content: "after the restart" });
    await sees(page, "after the restart");
    await go(page, "Timeline");
    await sees(page, "after the restart");

    await first.run("open", "--sign-out-all");
    await sees(page, "Your session has ended");
    await page.goto(await first.run("open", "--print"));
    await press(page, "Sign out");
    await sees(page, "Not signed in");
});

await browser.close();
process.exit(0);
