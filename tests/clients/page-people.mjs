// People, writing, moderation and forms on the gateway's page, between two friends who have only started their gateways.
import assert from "node:assert/strict";
import { neventEncode, nprofileEncode, npubEncode } from "nostr-tools/nip19";
import { generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { now, refusal, url as otherRelay } from "./harness.mjs";
import { Gateway, assertLayout, browser, checker, go, invite, manage, note, press, publishAt, sees, stored, tab } from "./page-setup.mjs";

const [ada, bob, eve, spammer] = Array.from({ length: 4 }, generateSecretKey);
const npub = (key) => npubEncode(getPublicKey(key));
const [first, second] = await Promise.all([new Gateway("ada").start(), new Gateway("bob", "relay.page_pictures = true").start()]);
const profile = await browser.newContext();
/** What the pages have requested from other servers. */
const remote = [];
await profile.route(/^https:/, (route) => (remote.push(route.request().url()), route.abort()));
const page = await tab(profile, await first.run("open", "--print"), ada);
const friend = await tab(profile, await second.run("open", "--print"), bob);
const dialog = page.getByRole("dialog").last();
const check = checker(page, friend);
const gone = (on, text, timeout) => note(on, text).waitFor({ state: "detached", timeout });
/** The first mute compiles the plugin blocklist, at a lower priority than the browsers of all checks. */
const MODERATION_MS = 60_000;

async function post(on, text) {
    await on.getByLabel("Your note").fill(text);
    await press(on, "Post");
    await note(on, text).waitFor();
}

async function moderate(text, choice, isPublished = false) {
    await press(note(page, text), "Moderate");
    await dialog.getByLabel(choice).check();
    if (isPublished) await dialog.getByLabel("Publish this as a moderator").check();
    await press(dialog, "Apply");
    await gone(page, text, MODERATION_MS);
}

await check("bring", async () => {
    await publishAt(otherRelay, ada, { kind: 0, content: `{"name":"Ada"}` });
    await page.getByRole("heading", { name: "Get started" }).waitFor();
    await go(page, "Settings", "Owners and writers");
    await press(page, "Ask my browser extension");
    await dialog.getByLabel("Relays that you use").fill(otherRelay);
    await press(dialog, "Bring them");
    await sees(dialog, "1 new event");
    await dialog.getByText("Ada", { exact: true }).waitFor();
});

await check("private conversation", async () => {
    await go(page, "Topics");
    await page.getByLabel("Name of the new topic").fill("den");
    await page.getByLabel("Private").check();
    await press(page, "Create");
    await page.getByLabel("Moderator's public key").fill(npub(ada));
    await press(page, "Add moderator");
    await page.getByRole("button", { name: "Remove: moderator" }).waitFor();
    const invitation = await invite(page, "Bob");
    await press(dialog, "Close");
    await go(friend, "Topics");
    await friend.getByLabel("Name, link or invite").fill(invitation);
    await press(friend, "Join");
    await friend.getByRole("dialog").getByTitle(npub(ada)).waitFor();
    await press(friend, "Choose them");
    await manage(friend);
    await sees(friend, "2 members");

    await page.getByLabel("Post as").selectOption("Note");
    await post(page, "Dinner on Friday?");
    await press(page, "Publish it here");
    await note(friend, "Dinner on Friday?").getByText("Ada", { exact: true }).waitFor();
    await press(note(friend, "Dinner on Friday?"), "Reply");
    await friend.getByLabel("Your reply").fill("Gladly.");
    await press(friend, "Send reply");
    await note(page, "Gladly.").getByText("Reply to @Ada").waitFor();
    await press(note(page, "Dinner on Friday?"), "1 reply");
    await note(dialog, "Gladly.").waitFor();
    await assertLayout(page, "thread");
    const notes = await stored(`${first.url}/topic/den`, { kinds: [1] });
    const [question, answer] = ["Dinner on Friday?", "Gladly."].map((text) => notes.find(({ content }) => content === text));
    assert.deepEqual(answer.tags, [["e", question.id, "", "root"], ["p", getPublicKey(ada)], ["-"]]);
    for (const { url } of [first, second]) assert.deepEqual(await stored(`${url}/topic/global`, { kinds: [1] }), []);
    for (const gateway of [first, second]) assert.deepEqual(JSON.parse(await gateway.run("refused", "--json")).refusals, []);
});

await check("name a neighbor", async () => {
    await press(page, "Rename: Bob");
    await dialog.getByLabel("Name", { exact: true }).fill("<i>Bob</i>");
    await press(dialog, "Save");
    await page.getByRole("button", { name: "Rename: <i>Bob</i>" }).waitFor();
    await go(page, "Overview");
    await sees(page, "<i>Bob</i>");
});

await check("names stay text", async () => {
    await page.goto(`${first.page}#/topics/global`);
    await first.publish(eve, { content: "who am I" });
    const author = note(page, "who am I").locator(".byline .person");
    let created_at = now() - 100;
    for (const [fields, shown] of [
        [{ name: "<img src=x onerror=alert(1)>" }, "<img src=x onerror=alert(1)>"],
        [{ name: "A\u0007d\u001ba\r\n\u2028two" }, "Ada two"],
        [{ name: "\u202eecilA\u2066\u200b" }, "ecilA"],
        [{ display_name: 7, name: `Ada ${npub(ada).slice(0, 11)}…` }, "Ada"],
        [{ name: `e${"\u0301".repeat(80)}` }, "e\u0301\u0301"],
        [{ name: "W".repeat(5000) }, `${"W".repeat(32)}…`],
    ]) {
        await first.publish(eve, { kind: 0, created_at: created_at++, content: JSON.stringify(fields) });
        await author.getByText(shown, { exact: true }).waitFor();
        assert.equal(await author.locator("code").getAttribute("title"), npub(eve));
    }
    await assertLayout(page, "names");
    await first.publish(eve, { kind: 0, content: "null" });
    await author.locator(".name").waitFor({ state: "detached" });
    assert.equal(await page.locator("main img").count(), 0);
});

await check("links and reactions", async () => {
    const quoted = await first.publish(eve, { content: "worth quoting" });
    const content = `see https://example.org/a?b=1. javascript:alert(1) https://bank.example@evil.example nostr:${nprofileEncode({ pubkey: getPublicKey(ada), relays: ["wss://a.example"] })} nostr:${neventEncode({ id: quoted.id, kind: 1 })} ${npub(eve).slice(0, -1)}b`;
    const { id } = await first.publish(eve, { content, tags: [["e"], ["e", "<no id>"]] });
    const item = note(page, "javascript:");
    await item.getByText("@Ada").waitFor();
    assert.deepEqual(await item.getByRole("link").evaluateAll((links) => links.map((link) => link.href)), ["https://example.org/a?b=1"]);
    for (const [key, content] of [[ada, "+"], [ada, "🤙"], [spammer, "-"], [bob, "+"]]) await first.publish(key, { kind: 7, content, tags: [["e", id]] });
    await sees(item, "2 reactions");
    await press(item, /^note1/);
    await note(dialog, "worth quoting").waitFor();
});

await check("pictures", async () => {
    const picture = (name) => `https://pictures.example/${name}.png`;
    for (const [gateway, on, name] of [[first, page, "off"], [second, friend, "on"]]) {
        const key = generateSecretKey();
        await on.goto(`${gateway.page}#/topics/global`);
        const requested = name === "on" && on.waitForRequest(picture("on"));
        await gateway.publish(key, { kind: 0, content: JSON.stringify({ name: `painter ${name}`, picture: picture(name) }) });
        await gateway.publish(key, { content: "https://192.168.1.1/router.png https://printer.local/a.png" });
        await sees(on, `painter ${name}`);
        await requested;
    }
    assert.deepEqual(remote.filter((address) => address !== picture("on")), []);
});

await check("older notes and search", async () => {
    await first.run("topic", "join", "many");
    // More than two pages within one second.
    const created_at = now() - 60;
    await first.publish(eve, { content: "the first aardvark", created_at: created_at - 1 }, "many");
    for (let n = 0; n < 65; n++) await first.publish(eve, { content: `number ${n}`, created_at }, "many");
    await page.goto(`${first.page}#/topics/many`);
    await note(page, "number").first().waitFor();
    const seen = [];
    for (const isLast of [false, false, true]) {
        const texts = await page.locator(".content").allTextContents();
        seen.push(...texts);
        if (isLast) break;
        await press(page, "Older notes");
        await page.getByText(texts[0], { exact: true }).waitFor({ state: "detached" });
    }
    assert.deepEqual([seen.length, new Set(seen).size, seen.at(-1)], [66, 66, "the first aardvark"]);
    await page.getByLabel("Search notes").fill("aardvark");
    await press(page, "Search");
    await sees(page, "Found 1.");

    // More than a page of matches, and the page ends within a second.
    const later = { created_at: created_at + 1 };
    for (let n = 65; n < 120; n++) await first.publish(eve, { content: `number ${n}`, ...later }, "many");
    await page.getByLabel("Search notes").fill("number");
    await press(page, "Search");
    await sees(page, "There may be older ones.");
    const matches = await page.locator(".content").allTextContents();
    await press(page, "Older notes");
    await sees(page, "Found 20 more.");
    matches.push(...(await page.locator(".content").allTextContents()));
    assert.deepEqual([matches.length, new Set(matches).size], [120, 120]);
});

await check("hide and mute", async () => {
    await page.goto(`${first.page}#/topics/global`);
    await first.publish(spammer, { kind: 0, content: JSON.stringify({ name: "W".repeat(40) }) });
    for (const content of ["cheap pills", "cheap watches", "cheap flights"]) await first.publish(spammer, { content });
    const cheap = () => stored(first.url, { kinds: [1], authors: [getPublicKey(spammer)] });
    await moderate("cheap pills", "Hide this note");
    assert.equal((await cheap()).length, 2);
    await moderate("cheap watches", "Mute the author");
    await gone(page, "cheap flights");
    await refusal(first.publish(spammer, { content: "cheap again" }));
    await go(page, "Moderation");
    await sees(page, "plugin blocklist");
    await sees(page, "WWWW");
    await assertLayout(page, "hidden");
    await first.run("plugin", "disable", "blocklist");
    await page.reload();
    await sees(page, "These mutes have no effect now");
    await first.run("plugin", "enable", "blocklist");
    await page.reload();
    await page.getByRole("button", { name: "Unmute" }).waitFor();
    assert.equal(await page.getByText("These mutes have no effect now").count(), 0);
    await press(page, "Unmute");
    await press(page.getByRole("dialog"), "Unmute");
    await sees(page, "Nobody is muted");
    await press(page.getByRole("row").filter({ hasText: "cheap pills" }), "Show");
    await sees(page, "and its reposts again");
    await press(page, "Go on");
    await sees(page, "Nothing is hidden");
    assert.equal((await cheap()).length, 3);

    // A mute outside the plugin's scope has no effect. The reload removes the earlier toasts.
    await first.run("plugin", "set", "blocklist", "topics=den");
    await page.goto(`${first.page}#/topics/global`);
    await page.reload();
    await press(note(page, "cheap flights"), "Moderate");
    await dialog.getByLabel("Mute the author").check();
    await press(dialog, "Apply");
    await dialog.getByRole("alert").getByText("does not hide this note").waitFor();
    assert.equal(await page.getByText("Muted.").count(), 0);
    assert.equal((await cheap()).length, 3);
    await first.run("plugin", "config", "blocklist", "authors=[]");
    await first.run("plugin", "set", "blocklist", "topics=");
});

await check("report as a moderator", async () => {
    await page.goto(`${first.page}#/topics/den`);
    await friend.goto(`${second.page}#/topics/den`);
    await first.publish(eve, { content: "a rude remark" }, "den");
    await note(friend, "a rude remark").waitFor();
    await moderate("a rude remark", "Hide this note", true);
    await gone(friend, "a rude remark");
    await go(page, "Moderation");
    await press(page.getByRole("row").filter({ hasText: "a rude remark" }), "Take back");
    await note(friend, "a rude remark").waitFor();
    assert.deepEqual(await stored(`${first.url}/topic/global`, { kinds: [5, 1984] }), []);
});

await check("plugin forms", async () => {
    await go(page, "Moderation", "Plugins");
    await press(page, "Settings: blocklist");
    await assertLayout(page, "settings");
    await dialog.getByLabel(/^Authors/).fill("nobody");
    await press(dialog, "Save");
    await dialog.getByRole("alert").getByText("authors").waitFor();
    await dialog.getByLabel(/^Authors/).fill(npub(spammer));
    await dialog.getByLabel(/^Words/).fill("casino\nfree money");
    await press(dialog, "Save");
    await sees(page, "Saved the settings of blocklist");
    await refusal(first.publish(eve, { content: "Free money" }));
    await refusal(first.publish(spammer, { content: "hello" }));
    await first.publish(eve, { content: "free time" });
    await press(page, "Install: rate-limit");
    await press(dialog, "Install");
    await press(page, "Settings: rate-limit");
    await dialog.getByRole("group", { name: "Per author" }).getByLabel("burst").fill("7");
    await press(dialog, "Save");
    await sees(page, "Saved the settings of rate-limit");
    assert.match(await first.run("plugin", "config", "rate-limit"), /burst"? ?[=:] ?7\b/);
});

await check("plugin shadow mode, log and rollback", async () => {
    await go(page, "Plugins");
    await press(page, "Install: spam");
    await dialog.getByLabel("Shadow mode").check();
    await press(dialog, "Install");
    await page.getByRole("row").filter({ hasText: "spam" }).getByText("shadow mode").waitFor();
    await first.run("plugin", "add", "blocklist", "--replace");
    await press(page, "Roll back: blocklist");
    await sees(page, "blocklist is now at version");
    await press(page, "Settings: blocklist");
    await dialog.getByLabel("Shadow mode").check();
    const saved = page.waitForRequest((request) => request.postData()?.includes(`"plugin_set"`));
    await press(dialog, "Save");
    assert.deepEqual((await saved).postDataJSON().set, { shadow: true });
    await sees(page, "Saved the settings of blocklist");
    await first.publish(eve, { content: "<b>casino</b>" });
    await press(page, "Log: blocklist");
    await sees(dialog, "would reject");
    await dialog.getByText("Kind 1: <b>casino</b>").click();
    assert.equal(JSON.parse(await dialog.locator("details[open] code").textContent()).event.pubkey, getPublicKey(eve));
    await assertLayout(page, "plugin-log");
    await press(dialog, "Close");
    await first.run("plugin", "set", "blocklist", "shadow=false");

    await press(page, "Remove: spam");
    await sees(dialog, "with the plugin's settings and lists");
    await press(dialog, "Go on");
    await page.getByRole("button", { name: "Install: spam" }).waitFor();
    assert.doesNotMatch(await first.run("plugin", "list"), /^spam/m);
});

await check("numbers agree", async () => {
    const { length } = JSON.parse(await first.run("refused", "--json")).refusals;
    assert.ok(length > 0);
    await page.goto(first.page);
    await page.getByRole("link", { name: `${length} refused in 24 hours` }).click();
    await sees(page, new RegExp(`^${length} refusals?\\.`));
    await go(page, "Overview");
    await sees(page, new RegExp(`^${length} refused`));
});

await browser.close();
process.exit(0);
