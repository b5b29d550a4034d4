// The page's settings, and the fate of the user's own notes, with which the outbox has to do.
import assert from "node:assert/strict";
import { existsSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { npubEncode } from "nostr-tools/nip19";
import { generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { Gateway, assertLayout, browser, checker, folder, go, note, press, sees, stored, tab, tabTo } from "./page-setup.mjs";

const [ada, bob] = Array.from({ length: 2 }, generateSecretKey);
const noTopics = "topics = { join = [], default = [] }";
const relays = await Promise.all(["one", "two"].map((name) => new Gateway(name, noTopics).start()));
const home = await new Gateway("home", "outbox.allow_private_relays = true").start();
await home.run("owner", "add", getPublicKey(ada));
await home.publish(ada, { kind: 10002, tags: relays.map(({ url }) => ["r", url]) }, "");

const profile = await browser.newContext();
const pictures = [];
const lake = { contentType: "image/svg+xml", body: '<svg xmlns="http://www.w3.org/2000/svg" width="300" height="200"/>' };
await profile.route(/^https:/, (route) => (pictures.push(route.request().url()), route.fulfill(lake)));
const page = await tab(profile, await home.run("open", "--print"), ada);
const dialog = page.getByRole("dialog").last();
const check = checker(page);
const atRelays = (kind) => Promise.all(relays.map(async ({ url }) => (await stored(url, { kinds: [kind] })).length));
const configured = () => readFileSync(join(folder, "home.toml"), "utf8");
const activate = async (name) => (await tabTo(page, name)).keyboard.press("Enter");

async function post(text) {
    await page.getByLabel("Your note").fill(text);
    await press(page, "Post");
    await note(page, text).waitFor();
    return note(page, text);
}

await check("a note that is only here", async () => {
    await go(page, "Timeline");
    await sees(page, "Your relays do not get it");
    const item = await post("Good morning");
    await sees(item, "Only here");
    assert.deepEqual(await atRelays(1), [0, 0]);

    await relays[1].stop();
    await press(item, /^Send to 127.0.0.1:\d+, 127.0.0.1:\d+$/);
    for (const { url } of relays) await sees(dialog, url);
    await assertLayout(page, "send");
    await press(dialog, "Send");
    await sees(item, "At 1 of 2 relays");

    await relays[1].start();
    await press(item, `Send to 127.0.0.1:${relays[1].port}`);
    await press(dialog, "Send");
    await sees(item, "At 2 of 2 relays");
    assert.equal(await item.getByRole("button", { name: "Send to" }).count(), 0);
    assert.deepEqual(await atRelays(1), [1, 1]);
});

await check("a deletion", async () => {
    await press(note(page, "Good morning"), "Delete");
    await press(dialog, "Delete");
    await sees(page.locator(".receipt"), "Only here");
    assert.deepEqual(await atRelays(1), [1, 1]);

    await go(page, "Mine");
    const item = note(page, "Asks to delete");
    await press(item, "Send to");
    await press(dialog, "Send");
    await sees(item, "At 2 of 2 relays");
    assert.deepEqual(await atRelays(1), [0, 0]);
});

await check("a private note", async () => {
    await home.run("topic", "create", "den", "--private");
    await home.publish(ada, { content: "for the den" }, "den");
    await sees(note(page, "for the den"), "Only here, unless your client sent it");
    assert.equal(await note(page, "for the den").getByRole("button").count(), 1);
});

await check("the outbox", async () => {
    await post("before the outbox");
    await go(page, "Settings");
    await activate("Turn on: Outbox");
    await press(dialog, "Turn on");
    await sees(page, "The outbox is on.");
    await go(page, "Timeline");
    await sees(await post("with the outbox"), "At 2 of 2 relays");
    await sees(note(page, "before the outbox"), "Only here");
    assert.deepEqual(await atRelays(1), [1, 1]);
});

await check("pictures, by a click", async () => {
    const picture = "https://pictures.example/lake.png";
    await home.publish(ada, { content: `the lake ${picture}` });
    await press(note(page, "the lake"), "Show pictures");
    await sees(dialog, "learn your IP address");
    assert.deepEqual(pictures, []);
    await press(dialog, "Show pictures");
    const shown = note(page, "the lake").locator(`img[src="${picture}"]`);
    assert.equal(await shown.evaluate((image) => image.decode().then(() => image.naturalWidth)), 300);

    // Those of a private note stay links, also if the note is not protected.
    await home.run("topic", "create", "nest", "--private");
    await home.publish(ada, { content: "the nest https://pictures.example/nest.png" }, "nest");
    await page.reload();
    await note(page, "the nest").getByText("Private", { exact: true }).waitFor();
    await shown.waitFor();
    assert.equal(await note(page, "the nest").locator(".picture").count(), 0);
    await home.run("topic", "leave", "nest", "--forget-admin-key");

    // Another tab stops loading them, too.
    const other = await tab(profile, `${home.page}#/timeline`);
    await note(other, "the lake").locator(".picture").waitFor();
    await go(page, "Settings");
    await activate("Turn off: Pictures");
    await page.getByRole("button", { name: "Turn on: Pictures" }).waitFor();
    await note(other, "the lake").getByRole("button", { name: "Show pictures" }).waitFor();
    await other.close();
    assert.match(configured(), /page_pictures = false/);
});

await check("the name, and a writer", async () => {
    const name = `12 "<b>" \\ 🐈`;
    await page.getByLabel("The name that clients show").fill(name);
    await page.keyboard.press("Enter");
    await page.getByRole("banner").getByText(name).waitFor();
    const document = await fetch(home.page, { headers: { Accept: "application/nostr+json" } });
    assert.equal((await document.json()).name, name);

    const npub = npubEncode(getPublicKey(bob));
    await go(page, "Owners and writers");
    await page.getByLabel("A person's public key").fill(npub);
    await page.keyboard.press("Enter");
    await page.getByRole("button", { name: "Remove: writer" }).waitFor();
    assert.equal(JSON.parse(await home.run("banned", "--json")).allowed[0].key, getPublicKey(bob));
    await press(page, "Remove: writer");
    await sees(page, "Taken off the list");
    assert.deepEqual(JSON.parse(await home.run("banned", "--json")).allowed, []);
});

await check("start at login", async () => {
    const unit = join(folder, ".config/systemd/user/nostr-gateway.service");
    await go(page, "General");
    await activate("Turn on: Start at login");
    const hasSystemd = existsSync("/run/systemd/system");
    await sees(dialog, hasSystemd ? "it keeps the flags --listen" : "Saved, but not in effect");
    const state = page.locator(".setting", { hasText: "Start at login" }).locator(".badge");
    assert.equal(await state.textContent(), hasSystemd ? "on" : "no effect");
    assert.ok(readFileSync(unit, "utf8").includes(`"--data-dir" "${join(folder, "home")}"`));
    await press(dialog, "Close");
    await press(page, "Turn off: Start at login");
    await sees(page, "Start at login is off");
    assert.ok(!existsSync(unit));
});

await check("the disk limit", async () => {
    await go(page, "Disk and backups");
    await page.getByLabel("New limit").fill("500");
    await page.keyboard.press("Enter");
    await sees(page, "Add a unit");
    await page.getByLabel("New limit").fill("500 MB");
    await page.keyboard.press("Enter");
    await sees(dialog, "sets storage.max_bytes to 500.0 MB");
    assert.doesNotMatch(configured(), /max_bytes/);
    await press(dialog, "Save");
    await sees(page, "Limit: 500.0 MB");
    await sees(page, "Until then: none");

    await home.stop();
    await home.start();
    await page.getByText("Until then: none").waitFor({ state: "detached" });
});

await check("daily backups", async () => {
    const backups = join(folder, "home/backups");
    assert.ok(!existsSync(backups));
    await sees(page, join(folder, "home/secrets.key"));
    for (const words of ["restore FILE", "import FILE", "export --output FILE", "topic export-admin NAME"])
        await sees(page, `nostr-gateway ${words}`);

    await page.getByLabel("Daily backups").selectOption("On; keep 7");
    await activate("Save");
    await sees(page, /daily backups?; the newest is/);
    await sees(page, readdirSync(backups).sort().at(-1));

    await page.getByLabel("Daily backups").selectOption("Off");
    await activate("Save");
    await sees(page, "Daily backups are off.");
    const backup = readFileSync(join(backups, readdirSync(backups).sort().at(-1)));
    for (const day of [1, 2, 3]) writeFileSync(join(backups, `daily-2020-01-0${day}.backup`), backup);
    await page.reload();
    await page.getByLabel("Daily backups").selectOption("On; keep 3");
    await activate("Save");
    await sees(dialog, /deletes \d of the \d earlier ones/);
});

await check("without an extension", async () => {
    const plain = await tab(profile, `${home.page}#/timeline`);
    const warning = await plain.getByText("you need a browser extension").boundingBox();
    assert.ok(warning.y < (await plain.getByLabel("Your note").boundingBox()).y);
    await go(page, "Timeline");
    await page.getByText("you need a browser extension").waitFor({ state: "hidden" });
});

await browser.close();
process.exit(0);
