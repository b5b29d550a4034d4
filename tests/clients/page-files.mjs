// A conversation with pictures between three members of a private topic, and what an uploaded file cannot do.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { generateSecretKey, getPublicKey } from "nostr-tools/pure";
import crc from "pngjs/lib/crc.js";
import { Inbox } from "./harness.mjs";
import { Gateway, assertLayout, browser, checker, go, invite, note, press, sees, stored, tab } from "./page-setup.mjs";

const PLACE = "52.5163N13.3777E";
const keys = Array.from({ length: 3 }, generateSecretKey);
const gateways = await Promise.all(["ada", "bob", "cy"].map((name) => new Gateway(name, "relay.page_pictures = true").start()));
const [home] = gateways;
await home.run("topic", "create", "family", "--private");
/** Requests of a page to anything but its own gateway. */
const elsewhere = [];
const [ada, bob, cy] = await Promise.all(gateways.map(async (gateway, index) => {
    const page = await tab(await browser.newContext(), await gateway.run("open", "--print"), keys[index]);
    page.on("request", (request) => request.url().replace(/^blob:/, "").startsWith(gateway.page) || elsewhere.push(request.url()));
    await sees(page, "Sign out");
    return page;
}));
const check = checker(ada, bob, cy);
const inTopic = (filter) => stored(`${home.url}/topic/family`, filter);
const download = (page, hash) => page.evaluate(async (hash) => {
    const response = await fetch(hash, { cache: "no-store" });
    return { status: response.status, text: await response.text() };
}, hash);
let hashes = [];

async function open(page, name) {
    await go(page, "Topics");
    await page.getByRole("link", { name }).click();
}

/** A picture of 600 × 400 with PLACE in its Exif data, which also turn a JPEG or a WebP by 90 degrees. */
async function photo(type) {
    const plain = Buffer.from(await ada.evaluate((type) => {
        const canvas = Object.assign(document.createElement("canvas"), { width: 600, height: 400 });
        Object.assign(canvas.getContext("2d"), { fillStyle: "steelblue" }).fillRect(0, 0, 600, 400);
        return canvas.toDataURL(`image/${type}`).split(",")[1];
    }, type), "base64");
    const hex = (text) => Buffer.from(text.replaceAll(" ", ""), "hex");
    const u32 = (value) => hex((value >>> 0).toString(16).padStart(8, "0"));
    const join = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
    // The TIFF header, Orientation, the pointer to the GPS directory, and its GPSAreaInformation.
    const exif = join(hex(`4d4d002a00000008 0002 0112000300000001000${type === "png" ? 1 : 6}0000 882500040000000100000026 00000000 0001 001c00070000001000000038 00000000`), PLACE);
    const buffer = {
        jpeg: join(hex("ffd8ffe1"), [0, exif.length + 8], "Exif\0\0", exif, plain.subarray(2)),
        png: join(plain.subarray(0, 33), u32(exif.length), "eXIf", exif, u32(crc.crc32(join("eXIf", exif))), plain.subarray(33)),
        webp: join("RIFF", u32(plain.length + exif.length).reverse(), plain.subarray(8), "EXIF", u32(exif.length).reverse(), exif),
    }[type];
    return { name: `lake.${type}`, mimeType: `image/${type}`, buffer };
}

await check("drafts and delivery", async () => {
    await open(ada, "family");
    await ada.getByLabel("Your note").fill("Who is coming on Sunday?");
    await open(ada, "global");
    assert.equal(await ada.getByLabel("Your note").inputValue(), "");
    assert.equal(await ada.getByRole("button", { name: "Attach" }).count(), 0);
    await ada.reload();
    await open(ada, "family");
    await press(ada, "Post");
    await sees(note(ada, "Sunday"), "Only here: no member online");
    for (const [index, name] of [[1, "Bob"], [2, "Cy"]]) {
        await gateways[index].run("topic", "join", await invite(ada, name));
        await press(ada, "Close");
    }
    await sees(note(ada, "Sunday"), "Another member has it");
});

await check("pictures without metadata", async () => {
    const chooser = ada.locator("[type=file]");
    await chooser.setInputFiles({ name: "text.png", mimeType: "image/png", buffer: Buffer.from(PLACE) });
    await sees(ada, "cannot read text.png");
    await press(ada, "Remove: text.png");
    await chooser.setInputFiles(await photo("jpeg"));
    for (const [how, type] of [["paste", "png"], ["drop", "webp"]]) {
        await ada.getByLabel("Your note").evaluate((field, [how, type, bytes]) => {
            const data = new DataTransfer();
            data.items.add(new File([new Uint8Array(bytes)], `lake.${type}`, { type: `image/${type}` }));
            field.dispatchEvent(new (how === "drop" ? DragEvent : ClipboardEvent)(how, { bubbles: true, dataTransfer: data, clipboardData: data }));
        }, [how, type, [...(await photo(type)).buffer]]);
    }
    await ada.getByAltText("lake.webp").waitFor();
    await ada.getByLabel("Your note").fill("At the lake");
    await open(ada, "family");
    await assertLayout(ada, "attached");
    await press(ada, "Post");
    for (const page of [bob, cy]) {
        await open(page, "family");
        const pictures = note(page, "At the lake").locator(".picture");
        await pictures.nth(2).waitFor();
        assert.deepEqual(await pictures.evaluateAll((all) => Promise.all(all.map((image) => image.decode().then(() => image.naturalWidth)))), [400, 600, 400]);
    }
    hashes = (await inTopic({ kinds: [9] })).flatMap(({ tags }) => tags.filter(([name]) => name === "x").map(([, hash]) => hash));
    assert.equal(hashes.length, 3);
    for (const { status, text } of await Promise.all(hashes.map((hash) => download(bob, hash)))) assert.deepEqual([status, text.includes(PLACE)], [200, false]);
});

await check("kinds, reactions and unread notes", async () => {
    await go(cy, "Topics");
    await home.publish(keys[1], { kind: 9, content: "On my way" }, "family");
    const tags = [["title", "The shore"], ["imeta", `url https://files.example/${hashes[1]}.png`]];
    const { id } = await home.publish(keys[0], { kind: 20, tags }, "family");
    await note(bob, "The shore").locator(".picture").waitFor();
    await press(note(bob, "The shore"), "Reply");
    await bob.getByLabel("Your reply").fill("Lovely");
    await press(bob, "Send reply");
    await press(note(bob.getByRole("dialog"), "The shore"), "React");
    await press(bob, "❤️");
    await sees(note(ada, "The shore"), "❤️ 1 reaction");
    for (const text of ["Lovely", "On my way"]) await note(ada, text).waitFor();
    assert.equal((await inTopic({ kinds: [1111], "#E": [id], "#K": ["20"] })).length, 1);
    await sees(cy, /^3 unread/);
    await assertLayout(cy, "unread");
    await assertLayout(ada, "conversation");
    assert.deepEqual(await stored(`${gateways[1].url}/topic/global`, {}), []);
    assert.deepEqual(elsewhere, []);
});

await check("a reaction that crosses a new note", async () => {
    const page = await tab(ada.context(), "about:blank");
    // The first reaction is held back until the page has widened its subscription, and the relay has answered.
    let late;
    const isHeld = new Inbox();
    await page.routeWebSocket(/^ws:/, (socket) => {
        let widened;
        const server = socket.connectToServer();
        socket.onMessage((text) => {
            if (late && /"kinds":\[7\].*"limit":0/.test(text)) widened = JSON.parse(text)[1];
            server.send(text);
        });
        server.onMessage((text) => {
            if (text.includes("😮")) return isHeld.push(late ??= text);
            socket.send(text);
            if (JSON.parse(text)[1] === widened) socket.send(late);
        });
    });
    await page.goto(ada.url());
    const [{ id }] = await inTopic({ kinds: [20] });
    await sees(note(page, "The shore"), "1 reaction");
    await home.publish(keys[2], { kind: 7, content: "😮", tags: [["e", id]] }, "family");
    await isHeld.until("the reaction", () => true);
    await home.publish(keys[0], { content: "One more" }, "family");
    await sees(note(page, "The shore"), "2 reactions");
    await page.close();
});

await check("withdrawn reactions", async () => {
    const page = await tab(ada.context(), "about:blank");
    let requests = 0;
    page.on("websocket", (socket) => socket.on("framesent", ({ payload }) => (requests += payload.startsWith('["REQ"'))));
    await page.goto(ada.url());
    await sees(note(page, "The shore"), "2 reactions");
    // Nothing is read again while nothing changes.
    await page.waitForResponse(/overview/);
    requests = 0;
    for (let update = 0; update < 2; update++) await page.waitForResponse(/overview/);
    assert.equal(requests, 0);

    const reactions = await inTopic({ kinds: [7] });
    const [deleted, hidden] = ["😮", "❤️"].map((emoji) => reactions.find(({ content }) => content === emoji).id);
    await home.publish(keys[2], { kind: 5, tags: [["e", deleted]] }, "family");
    await sees(note(page, "The shore"), "❤️ 1 reaction");
    await home.run("hide", hidden);
    await note(page, "The shore").getByText("1 reaction").waitFor({ state: "detached" });
    await home.run("unhide", hidden);
    await sees(note(page, "The shore"), "❤️ 1 reaction");
    await page.close();
});

/** Posts the draft, and returns the bytes of its files at another member. */
async function postedFiles(page, text) {
    await page.getByLabel("Your note").fill(text);
    await press(page, "Post");
    await sees(note(page, text), "Another member has it");
    await note(bob, text).scrollIntoViewIfNeeded();
    const { content } = (await inTopic({ kinds: [1, 9] })).find(({ content }) => content.startsWith(text));
    return Promise.all(content.match(/[\da-f]{64}/g).map(async (hash) => Buffer.from(await (await fetch(gateways[1].page + hash)).arrayBuffer())));
}

await check("any file", async () => {
    const hex = (text) => Buffer.from(text, "hex");
    const head = hex("47494638396101000100800000000000ffffff");
    const frames = hex("21f904000a0000002c0000000001000100000202440100".repeat(2) + "3b");
    const comment = Buffer.concat([hex("21fe10"), Buffer.from(`${PLACE}\0`)]);
    const sound = Buffer.concat([hex("52494646641f000057415645666d74201000000001000100401f0000401f00000100080064617461401f0000"), Buffer.alloc(8000)]);
    const files = [
        { name: "wave.gif", mimeType: "image/gif", buffer: Buffer.concat([head, comment, frames]) },
        { name: "song.wav", mimeType: "audio/wav", buffer: sound },
        { name: "Menü.pdf", mimeType: "application/pdf", buffer: Buffer.from("%PDF-1.7") },
        { name: "list.md", mimeType: "application/octet-stream", buffer: Buffer.from("- milk") },
        { name: "phone.heic", mimeType: "application/octet-stream", buffer: Buffer.from("\0\0\0\x18ftypheic\0\0\0\0mif1heic") },
    ];
    await open(ada, "family");
    await open(bob, "family");
    await ada.locator("[type=file]").setInputFiles(files);
    await sees(ada, "cannot be removed from phone.heic");
    await assertLayout(ada, "question");
    await press(ada, "Post");
    await sees(ada, "Attach or remove phone.heic first");
    await press(ada, "Attach anyway: phone.heic");
    assert.deepEqual(await postedFiles(ada, "All sorts"), [Buffer.concat([head, frames]), ...files.slice(1).map(({ buffer }) => buffer)]);
    await bob.waitForFunction(() => document.querySelector("audio")?.duration === 1);
    for (const { name } of files.slice(1)) await sees(note(bob, "All sorts"), `Save ${name}`);

    const player = await ada.context().newPage();
    await player.goto((await inTopic({ kinds: [1] })).flatMap(({ content }) => content.match(/http.*\.wav/) ?? [])[0]);
    await player.waitForFunction(() => document.querySelector("video")?.duration === 1);
    await player.close();
});

await check("a falsified canvas", async () => {
    const photos = await Promise.all(["jpeg", "png", "webp"].map(photo));
    // As Firefox with privacy.resistFingerprinting does.
    await ada.evaluate(() => {
        CanvasRenderingContext2D.prototype.getImageData = () => new ImageData(8, 8);
        HTMLCanvasElement.prototype.toBlob = (done) => done(new Blob(["noise"]));
    });
    await ada.locator("[type=file]").setInputFiles(photos.map((one) => ({ ...one, buffer: Buffer.concat([one.buffer, Buffer.from(PLACE)]) })));
    await sees(ada, "cannot be removed from lake.webp");
    await press(ada, "Remove: lake.webp");
    assert.deepEqual((await postedFiles(ada, "No canvas")).map((bytes) => bytes.includes(PLACE)), [false, false]);
    const pictures = note(bob, "No canvas").locator(".picture");
    await pictures.nth(1).waitFor();
    assert.deepEqual(await pictures.evaluateAll((all) => Promise.all(all.map((image) => image.decode().then(() => image.naturalWidth)))), [400, 600]);
});

await check("a file is never a page", async () => {
    const script = `<script>localStorage.setItem("ran", "yes")</script>`;
    const visitor = await ada.context().newPage();
    await visitor.goto(home.page);
    for (const [extension, type, body] of [
        ["html", "text/html", `<!doctype html>${script}`],
        ["svg", "image/svg+xml", `<svg xmlns="http://www.w3.org/2000/svg">${script}</svg>`],
        ["png", "image/png", `<html>${script}`],
    ]) {
        const headers = { "Content-Type": type, "X-Uploader": getPublicKey(keys[0]) };
        const { sha256 } = await ada.evaluate(async (options) => (await fetch("upload", options)).json(), { method: "PUT", headers, body });
        const url = `${home.page}${sha256}.${extension}`;
        await home.publish(keys[0], { content: `as ${extension} ${url}` }, "family");
        await Promise.all([ada.waitForEvent("download"), press(note(ada, `as ${extension}`), /^Save/)]);
        await Promise.all([visitor.waitForEvent("download"), visitor.evaluate((url) => location.assign(url), url)]);
    }
    assert.equal(await ada.evaluate(() => localStorage.getItem("ran")), null);

    const loads = (referrerPolicy) => visitor.evaluate((fields) =>
        Object.assign(new Image(), fields).decode().then(() => true, () => false), { referrerPolicy, src: `${home.page}${hashes[0]}.jpg` });
    assert.equal(await loads("origin"), true);
    const site = createServer((_, response) => response.end("<!doctype html>")).listen(0, "127.0.0.1");
    await once(site, "listening");
    for (const host of ["127.0.0.1", "localhost"]) {
        await visitor.goto(`http://${host}:${site.address().port}`);
        for (const policy of ["origin", "no-referrer"]) assert.equal(await loads(policy), false, `${host}, ${policy}`);
    }
    await visitor.close();
});

await check("delete", async () => {
    assert.equal(await note(bob, "At the lake").getByRole("button", { name: "Delete" }).count(), 0);
    await press(note(ada, "At the lake"), "Delete");
    await press(ada.getByRole("dialog"), "Delete");
    for (const page of [ada, bob]) await note(page, "At the lake").waitFor({ state: "detached" });
    // The picture post still names the second one.
    assert.deepEqual([(await download(bob, hashes[0])).status, (await download(bob, hashes[1])).status], [404, 200]);
});

await browser.close();
process.exit(0);
