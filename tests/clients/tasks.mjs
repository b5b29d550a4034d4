// The table of ordinary tasks for the JavaScript libraries, which run in Chromium behind their adapters.
// All libraries run at once and share one restart, so that their waits overlap.
import assert from "node:assert/strict";
import { once } from "node:events";
import { finalizeEvent, generateSecretKey, getPublicKey } from "nostr-tools/pure";
import { Relay } from "nostr-tools/relay";
import { launch } from "./chromium.mjs";
import { check, gateway, ids, Inbox, now, silence, soon, url, within } from "./harness.mjs";

const PAGE_SIZE = 5;
const TIMEOUT = 25_000;

const event = (key, kind, content, tags = [], age = 0) =>
    finalizeEvent({ kind, content, tags, created_at: now() - age }, key);
const notesBy = (key) => ({ kinds: [1], authors: [getPublicKey(key)] });

/** Publishes over a separate connection, without the library under test. */
async function store(...events) {
    const relay = await Relay.connect(url);
    relay.publishTimeout = TIMEOUT;
    await Promise.all(events.map((event) => relay.publish(event)));
    relay.close();
}

/** Reads stored events over a separate connection, without the library under test. */
async function stored(filter) {
    const relay = await Relay.connect(url);
    const events = [];
    await new Promise((oneose) => {
        const onevent = (event) => events.push(event);
        relay.subscribe([filter], { onevent, oneose, onclose: oneose, eoseTimeout: TIMEOUT });
    });
    relay.close();
    return events;
}

/** A library's adapter in the page, with a connection of its own. */
class Client {
    inbox = new Inbox();

    static async connect(library) {
        const client = new Client();
        client.library = library;
        client.adapter = await page.evaluateHandle(
            ([library, url]) => globalThis.adapters[library](url, globalThis.sign),
            [library, url],
        );
        client.functions = await client.adapter.evaluate((adapter) => Object.keys(adapter));
        return client;
    }

    has(name) {
        return this.functions.includes(name);
    }

    call(name, ...values) {
        return this.adapter.evaluate((adapter, [name, values]) => adapter[name](...values), [name, values]);
    }

    /** Opens a subscription whose events go to the inbox. */
    async subscribe(filter) {
        const callback = `onEvent of ${this.library}`;
        await page.exposeFunction(callback, this.inbox.push);
        await this.adapter.evaluate(
            (adapter, [filter, callback]) => void adapter.subscribe(filter, globalThis[callback]),
            [filter, callback],
        );
    }
}

const [user, author] = [generateSecretKey(), generateSecretKey()];

// Two full pages and a partial one. A minute apart, because most pagers skip the rest of the last second of a page.
const notes = Array.from({ length: 2 * PAGE_SIZE + 2 }, (_, n) =>
    event(author, 1, n === 3 ? "A purple ostrich sings" : `A purple heron ${n}`, [], 60 * (n + 1)),
);
const searchFilter = { ...notesBy(author), search: "purple ostrich" };
const reaction = event(generateSecretKey(), 7, "+", [["e", notes[0].id]]);

const toUser = [["p", getPublicKey(user)]];
const messages = [event(generateSecretKey(), 1059, "wrapped", toUser), event(author, 4, "direct?iv=", toUser)];

async function publish(client) {
    const note = event(generateSecretKey(), 1, 'Grüße 👋🏽 "quoted" \\ 日本語', [["t", "a"]]);
    await client.call("publish", note);
    assert.deepEqual(ids(await stored({ ids: [note.id] })), [note.id]);
}

async function pageBack(client) {
    const events = client.has("pageBack")
        ? await client.call("pageBack", notesBy(author), PAGE_SIZE)
        : await pageWithUntil(client, notesBy(author));
    assert.deepEqual(ids(events).sort(), ids(notes).sort());
}

/** Pages as applications do whose library has no pager: until a page is empty. */
async function pageWithUntil(client, filter) {
    const events = [];
    let until = now();
    for (;;) {
        const found = await client.call("query", { ...filter, until, limit: PAGE_SIZE });
        if (found.length === 0) return events;

        assert.ok(found.length <= PAGE_SIZE, `a page has ${found.length} events`);
        events.push(...found);
        until = Math.min(...found.map((event) => event.created_at)) - 1;
    }
}

async function count(client) {
    assert.equal(await client.call("count", notesBy(author)), notes.length);
    // The answer to this filter has `hll`.
    assert.equal(await client.call("count", { kinds: [7], "#e": [notes[0].id] }), 1);
}

async function search(client) {
    assert.deepEqual(ids(await client.call("query", searchFilter)), [notes[3].id]);
}

async function auth(client) {
    const found = await client.call("queryWithAuth", { kinds: [4, 1059], "#p": [getPublicKey(user)] });
    assert.deepEqual(ids(found).sort(), ids(messages).sort());
}

/** Each task with the adapter function that it needs. */
const TASKS = [
    { name: "publish", needs: "publish", run: publish },
    { name: "page back", needs: "query", run: pageBack },
    { name: "count", needs: "count", run: count },
    { name: "search", needs: "query", run: search },
    { name: "auth", needs: "queryWithAuth", run: auth },
];

async function runTasks(library) {
    const client = await Client.connect(library);
    for (const { name, needs, run } of TASKS) {
        if (client.has(needs)) await check(`${library} ${name}`, () => run(client), TIMEOUT);
        else console.log(`absent ${library} ${name}`);
    }
}

/** Starts to follow a new author. Returns the check for the time after the restart. */
async function follow(client) {
    const key = generateSecretKey();

    async function receiveNote(content, age) {
        const note = event(key, 1, content, [], age);
        await store(note);

        if (client.has("subscribe")) await client.inbox.event(note);
        else assert.ok(ids(await client.call("query", notesBy(key))).includes(note.id), `${content} is missing`);
    }

    if (client.has("subscribe")) await client.subscribe(notesBy(key));
    await receiveNote("before", 100);

    return async () => {
        await receiveNote("meanwhile");
        await receiveNote("live");
    };
}

/**
 * Restarts the gateway. Once the libraries have seen their connections end, a dialog suspends the page until the
 * gateway is back. Some libraries give up after a few seconds, and a busy machine must not decide the result.
 */
async function restartGateway() {
    const witness = new WebSocket(url);
    await once(witness, "open");

    const restarted = gateway("restart");
    await once(witness, "close");
    await silence();

    page.once("dialog", (dialog) => restarted.then(() => dialog.dismiss()));
    await page.evaluate(() => alert("restarting"));
}

async function runRestart(libraries) {
    const followers = new Map();
    for (const client of await Promise.all(libraries.map(Client.connect))) {
        if (client.has("subscribe") || client.has("reconnectsOnQuery")) followers.set(client.library, follow(client));
        else console.log(`absent ${client.library} restart`);
    }

    // A library that fails here fails its check below.
    await Promise.allSettled(Array.from(followers, ([library, following]) => within(TIMEOUT, library, following)));
    await restartGateway();

    const checks = Array.from(followers, ([library, following]) =>
        check(`${library} restart`, () => following.then((goOn) => goOn()), TIMEOUT),
    );
    await Promise.all(checks);
}

await store(...notes, reaction, ...messages);
// The search index may lag.
await soon(() => stored(searchFilter));

const { browser, open } = await launch("adapters/index.mjs");
const page = await open();
await page.exposeFunction("sign", (template) => finalizeEvent(template, user));
const libraries = await page.evaluate(() => Object.keys(globalThis.adapters));

await Promise.all(libraries.map(runTasks));
await runRestart(libraries);

await browser.close();
process.exit();
