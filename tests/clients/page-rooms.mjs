// A room at two gateways: nostr-tools loads it (NIP-29), the page writes in it, and an https site shows its pictures.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { join } from "node:path";
import { decode, neventEncode } from "nostr-tools/nip19";
import { loadGroupFromCode } from "nostr-tools/nip29";
import { SimplePool } from "nostr-tools/pool";
import { generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { PNG } from "pngjs";
import { now } from "./harness.mjs";
import { Gateway, assertLayout, browser, checker, go, manage, note, press, sees, stored, tab } from "./page-setup.mjs";

const [adaKey, bobKey] = Array.from({ length: 2 }, generateSecretKey);
const gateways = await Promise.all(["ada", "bob"].map((name) => new Gateway(name).start()));
const [home, away] = gateways;
await home.run("topic", "create", "den", "--private");
await away.run("topic", "join", await home.run("topic", "invite", "den", "--for", "Bob"));
const rooms = await Promise.all(gateways.map(async (gateway) => JSON.parse(await gateway.run("topic", "show", "den", "--json")).room));
const inRoom = ["h", rooms[0].id];
const ada = await tab(await browser.newContext(), await home.run("open", "--print"), adaKey);
await sees(ada, "Sign out");
await ada.goto(`${home.page}#/topics/den`);
// Not signed in.
const bob = await tab(await browser.newContext(), `${away.page}#/topics/den`, bobKey);
const check = checker(ada, bob);
const byAda = (filter) => stored(`${home.url}/topic/den`, { authors: [getPublicKey(adaKey)], ...filter });
const shape = ({ kind, tags }) => [kind, tags.find(([name]) => name === "h")];

async function post(text) {
    await ada.getByLabel("Your note").fill(text);
    await press(ada, "Post");
    await note(bob, text).waitFor();
    return (await byAda({})).find(({ content }) => content.startsWith(text));
}

/** Ada answers a note, reacts to it, and deletes her answer. Returns these three events. */
async function answer({ id, content }) {
    await press(note(ada, content), "Reply");
    await ada.getByLabel("Your reply").fill("Gladly");
    await press(ada, "Send reply");
    await sees(note(bob, content), "1 reply");
    await press(ada.getByRole("dialog"), "Close");
    const reply = (await byAda({})).find((event) => event.content === "Gladly");
    await press(note(ada, content), "React");
    await press(ada, "🎉");
    await sees(note(bob, content), "1 reaction");
    await press(note(ada, "Gladly"), "Delete");
    await press(ada.getByRole("dialog"), "Delete");
    for (const page of [ada, bob]) await note(page, "Gladly").waitFor({ state: "detached" });
    return [reply, ...(await byAda({ kinds: [7], "#e": [id] })), ...(await byAda({ kinds: [5], "#e": [reply.id] }))];
}

await check("chat", async () => {
    const first = await post("Dinner?");
    assert.deepEqual(shape(first), [9, inRoom]);
    const content = `nostr:${neventEncode({ id: first.id })}\n\nAt eight`;
    const { id } = await away.publish(bobKey, { kind: 9, content, tags: [inRoom, ["q", first.id]] }, "den");
    assert.equal(await note(ada, "At eight").locator(".content").innerText(), "At eight");
    assert.deepEqual((await answer({ id, content: "At eight" })).map(shape), [[9, inRoom], [7, inRoom], [5, inRoom]]);
    const group = ["h", "another"];
    const outside = await away.publish(bobKey, { kind: 9, content: "Over here", tags: [group] }, "den");
    assert.deepEqual((await answer(outside)).map(shape), [[9, group], [7, group], [5, group]]);
    await sees(note(ada, "Over here"), "outside this room");
    assert.equal(await note(ada, "At eight").getByText("outside this room").count(), 0);
});

await check("via a member", async () => {
    await sees(note(ada, "At eight"), "via Bob");
    await sees(note(bob, "Dinner?"), "via Admin");
    await assertLayout(ada, "room");
    await away.publish(bobKey, { kind: 0, content: '{"name":"Robert"}' }, "den");
    await sees(note(ada, "At eight"), "Robert");
    assert.equal(await ada.getByText("via Bob").count(), 0);
});

await check("nip29", async () => {
    for (const { address } of rooms) {
        const { metadata, admins, members } = await loadGroupFromCode(new SimplePool(), address);
        assert.deepEqual([metadata.id, metadata.name, metadata.pubkey, admins], [rooms[0].id, "den", decode(address).data.pubkey, []]);
        assert.deepEqual(members.map(({ pubkey }) => pubkey), [adaKey, bobKey].map(getPublicKey).sort());
    }
});

await check("notes", async () => {
    const plain = await away.publish(bobKey, { content: "A plain one", created_at: now() + 60 }, "den");
    assert.deepEqual((await answer(plain)).map(shape), [[1, undefined], [7, undefined], [5, undefined]]);
    assert.deepEqual(shape(await post("Like the newest")), [1, undefined]);
    await sees(ada, "clients show no notes");
    await ada.getByLabel("Post as").selectOption("Chat");
    for (const text of ["As chosen", "Still so"]) assert.deepEqual(shape(await post(text)), [9, inRoom]);
});

await check("unread in the title", async () => {
    const hasTitle = (start) => ada.waitForFunction((text) => document.title.startsWith(text), start);
    const say = (content) => away.publish(bobKey, { kind: 9, content, tags: [inRoom] }, "den");
    const hide = (value) => ada.evaluate((value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
    }, value);
    await hide(true);
    await say("Hello?");
    await hasTitle("(1) den");
    await hide(false);
    await hasTitle("den");
    await go(ada, "Bridges");
    for (let n = 0; n < 21; n++) await say(`Ping ${n}`);
    await hasTitle("(20+) Bridges");
    const second = await tab(ada.context(), `${home.page}#/topics/den`);
    await hasTitle("Bridges");
    await second.close();
    await say("Once more");
    await hasTitle("(1) Bridges");
    await ada.goto(`${home.page}#/topics/den`);
    await hasTitle("den");
});

await check("allow and open", async () => {
    const [{ name, site, link }] = rooms[0].clients;
    await ada.context().route(`${site}/**`, (route) => route.fulfill({ body: name }));
    await Promise.all([ada, bob].map(manage));
    await press(ada, `Allow and open: ${name}`);
    const [opened] = await Promise.all([ada.context().waitForEvent("page"), press(ada, "Go on")]);
    await opened.waitForURL(link);
    await opened.close();
    await ada.getByRole("link", { name: `Open in ${name}` }).waitFor();
    await sees(bob, rooms[1].address);
});

await check("a picture on an https site", async () => {
    const buffer = PNG.sync.write(new PNG({ width: 40, height: 30 }));
    await ada.locator("[type=file]").setInputFiles({ name: "lake.png", mimeType: "image/png", buffer });
    await ada.getByAltText("lake.png").waitFor();
    const link = (await post("The lake")).content.split("\n")[1].replace(home.page, away.page);
    const [cert, key] = ["certificate.pem", "key.pem"].map((name) => readFileSync(join(process.env.CLIENTS_TLS_FOLDER, name)));
    const html = `<!doctype html><meta name="referrer" content="no-referrer"><img src="${link}"><img src="${link.split("?")[0]}">`;
    const server = createServer({ cert, key }, (_, response) => response.end(html)).listen(0, "127.0.0.1");
    await once(server, "listening");
    const site = `https://localhost:${server.address().port}`;
    const context = await browser.newContext({ ignoreHTTPSErrors: true });
    const widths = async () => (await tab(context, site)).evaluate(() => [...document.images].map((image) => image.naturalWidth));
    assert.deepEqual(await widths(), [0, 0]);
    await away.run("topic", "allow", "den", site);
    assert.deepEqual(await widths(), [40, 0]);
});

await browser.close();
process.exit(0);
