// Reading on the page is not disturbed: by new notes, by Back, or by a room's administration.
import assert from "node:assert/strict";
import { npubEncode } from "nostr-tools/nip19";
import { generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { now } from "./harness.mjs";
import { Gateway, assertLayout, browser, checker, go, note, press, sees, stored, tab, tabTo } from "./page-setup.mjs";

const [ada, bob, cleo, eve] = Array.from({ length: 4 }, generateSecretKey);
const home = await new Gateway("home").start();
await home.run("owner", "add", getPublicKey(ada));
await home.run("topic", "create", "den", "--private");
await home.publish(ada, { kind: 3, tags: [bob, cleo].map((key) => ["p", getPublicKey(key)]) });
const past = now() - 10_000;
for (let n = 0; n < 70; n++) {
    await home.publish(bob, { content: `note ${n}.`, created_at: past + n });
    if (n < 40) await home.publish(bob, { kind: 9, content: `message ${n}.`, created_at: past + n }, "den");
}

const page = await tab(await browser.newContext(), await home.run("open", "--print"), ada);
const check = checker(page);
const texts = () => page.locator("main .content").allTextContents();
const topOf = async (text) => Math.round((await note(page, text).boundingBox()).y);

async function read(text) {
    await note(page, text).locator(".actions button").first().waitFor();
    await note(page, text).evaluate((element) => element.scrollIntoView({ block: "center" }));
    return await topOf(text);
}

/** Notes get their buttons after they have appeared, and the browser then keeps the place. */
const staysAt = (text, top) => page.waitForFunction(([text, top]) => {
    const item = [...document.querySelectorAll(".note")].find((other) => other.textContent.includes(text));
    return item && !document.querySelector(".actions:empty") && Math.abs(item.getBoundingClientRect().top - top) < 2;
}, [text, top]);

await check("new notes wait behind a count", async () => {
    await go(page, "Timeline");
    const top = await read("note 41.");
    for (let n = 0; n < 5; n++) await home.publish(cleo, { content: `news ${n}.`, created_at: now() - 100 + n });
    await page.getByRole("button", { name: "5 new notes" }).waitFor();
    assert.equal(await topOf("note 41."), top);

    // Hiding a note makes the page read all again.
    const [{ id }] = await stored(home.url, { kinds: [1], until: past + 60, limit: 1 });
    await home.run("hide", id);
    await note(page, "note 60.").waitFor({ state: "detached" });
    await staysAt("note 41.", top);

    await press(page, "5 new notes");
    await note(page, "news 4.").waitFor();
    assert.equal((await texts())[0], "news 4.");
    assert.ok((await topOf("news 4.")) > 0);
});

await check("back keeps the place", async () => {
    await press(page, "Older notes");
    const top = await read("note 25.");
    await note(page, "note 25.").locator(".byline a").click();
    await note(page, "note 69.").waitFor();
    await page.goBack();
    await staysAt("note 25.", top);

    await press(note(page, "note 25."), "Reply");
    await page.getByRole("dialog").waitFor();
    await page.goBack();
    await page.getByRole("dialog").waitFor({ state: "detached" });
    await page.reload();
    await staysAt("note 25.", top);
});

await check("mentions, and one person", async () => {
    await home.publish(eve, { content: "hello Ada", tags: [["p", getPublicKey(ada)]] });
    await go(page, "Mentions");
    await note(page, "hello Ada").waitFor();
    assert.deepEqual(await texts(), ["hello Ada"]);

    await press(page, "Person…");
    await page.getByLabel("Their public key").fill(npubEncode(getPublicKey(cleo)));
    await page.keyboard.press("Enter");
    await note(page, "news 0.").waitFor();
    assert.deepEqual(await texts(), [4, 3, 2, 1, 0].map((n) => `news ${n}.`));
});

await check("warnings and other kinds", async () => {
    const spoiler = await home.publish(cleo, { content: "the butler did it", tags: [["content-warning", "a spoiler"]] });
    await home.publish(cleo, { content: "quoting", tags: [["q", spoiler.id]] });
    await home.publish(cleo, { content: "answering", tags: [["e", spoiler.id, "", "root"]] });
    await home.publish(cleo, { kind: 30023, content: "It needs a levain.", tags: [["d", "a"], ["title", "Sourdough"]] });
    await home.publish(cleo, { kind: 1068, content: "Tea?", tags: [["option", "a", "Green"], ["option", "b", "Black"]] });
    await home.publish(eve, { kind: 1111, content: "My levain died." });
    const plain = await home.publish(eve, { content: "the gardener helped" });
    await home.publish(cleo, { kind: 6, tags: [["e", plain.id], ["content-warning", "the ending"]] });
    await sees(page, "Content warning: the ending");
    await sees(note(page, "answering"), "behind a content warning");
    await sees(note(page, "quoting"), "Content warning: a spoiler");
    await sees(note(page, "Tea?"), "○ Green");
    await sees(note(page, "Sourdough"), "article");
    assert.doesNotMatch(await page.locator("main").innerHTML(), /butler|gardener/);
    await assertLayout(page, "kinds");
    await note(page, "quoting").getByText("Content warning").click();
    await sees(page, "the butler did it");
    await page.getByText("Content warning: the ending").click();
    await sees(page, "the gardener helped");

    await go(page, "Following");
    await page.getByLabel("Search notes").fill("levain");
    await page.keyboard.press("Enter");
    await sees(page, "Found 2.");
    assert.deepEqual(await texts(), ["Sourdough", "It needs a levain.", "My levain died."]);
});

await check("hashtags", async () => {
    await home.run("topic", "join", "cats");
    const content = "My #Cats, #cats and #猫 in #town-square - no#tag #1 it&#39;s https://example.org?#top example.org/#bare";
    await page.getByLabel("Your note").fill(content);
    await press(page, "Post");
    await note(page, "My #Cats").waitFor();
    const [event] = await stored(`${home.url}/topic/cats`, { kinds: [1] });
    assert.deepEqual(event.tags, [["t", "cats"], ["t", "猫"], ["t", "town-square"]]);
    assert.deepEqual(await stored(`${home.url}/topic/global`, { ids: [event.id] }), []);
});

await check("a room", async () => {
    await page.setViewportSize({ width: 375, height: 740 });
    await page.goto(`${home.page}#/topics/den`);
    await note(page, "message 39.").waitFor();
    const [last, post] = await Promise.all(
        [note(page, "message 39."), page.getByRole("button", { name: "Post" })].map((part) => part.boundingBox()),
    );
    assert.ok(last.y > 0 && last.y < post.y && post.y + post.height <= 740, JSON.stringify([last, post]));
    assert.equal(await page.getByRole("button", { name: "Invite a member" }).count(), 0);

    await home.publish(bob, { kind: 9, content: "at the end" }, "den");
    await note(page, "at the end").waitFor();
    const top = await read("message 12.");
    await home.publish(bob, { kind: 9, content: "while scrolled" }, "den");
    await page.getByRole("button", { name: "1 new message" }).waitFor();
    assert.equal(await topOf("message 12."), top);
    await press(page, "1 new message");
    await note(page, "while scrolled").waitFor();

    await page.reload();
    await (await tabTo(page, "Invite and manage", 12)).keyboard.press("Enter");
    await tabTo(page, "Invite a member", 1);
});

await check("a visitor behind a proxy", async () => {
    const hosted = await new Gateway("hosted", 'relay = { url = "wss://relay.example", name = "Town square" }').start();
    await hosted.run("topic", "create", "den", "--private");
    await hosted.publish(bob, { content: "for everyone" });
    await hosted.publish(bob, { content: "for members" }, "den");

    const visitor = await tab(await browser.newContext(), `${hosted.page}#/settings/disk`);
    await note(visitor, "for everyone").waitFor();
    assert.equal(await visitor.title(), "A Nostr relay · Town square");
    assert.equal(await visitor.getByRole("navigation").getByRole("link").count(), 0);
    assert.doesNotMatch(await visitor.locator("body").innerText(), /for members|\bden\b/);
    await assertLayout(visitor, "visitor");
    await visitor.close();
});

await browser.close();
process.exit(0);
