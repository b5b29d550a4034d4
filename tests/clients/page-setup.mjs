// Gateways and browsers for the checks of the gateway's page.
import assert from "node:assert/strict";
import { execFile, execSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { promisify } from "node:util";
import axe from "axe-core";
import { SimplePool } from "nostr-tools/pool";
import { finalizeEvent, getPublicKey } from "nostr-tools/pure";
import { Relay } from "nostr-tools/relay";
import { chromium } from "playwright-core";
import { check, now } from "./harness.mjs";

const BINARY = process.env.CLIENTS_GATEWAY;
// These would override the settings below.
for (const name of Object.keys(process.env)) if (name.startsWith("NOSTR_GATEWAY_")) delete process.env[name];
const running = new Set();
export const folder = mkdtempSync(join(tmpdir(), "nostr-gateway-page-"));
/** "Start at login" writes into the home directory, which must not be that of the user who runs the tests. */
const env = { ...process.env, HOME: folder, XDG_CONFIG_HOME: join(folder, ".config") };
process.on("exit", () => {
    for (const child of running) child.kill("SIGKILL");
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});

/** A gateway that finds no peers by itself and contacts nothing outside this machine. */
export class Gateway {
    port = 0;

    constructor(name, settings = "", irohRelay = "disabled") {
        const config = join(folder, `${name}.toml`);
        writeFileSync(config, `
            admin.listen = "127.0.0.1:0"
            endpoint = { bind = "127.0.0.1:0", iroh_relays = "${irohRelay}" }
            discovery = { dht = false, mdns = false }
            secrets.store = "file"
            ${settings}`);
        this.flags = ["--config", config, "--data-dir", join(folder, name)];
    }

    async start() {
        this.child = spawn(BINARY, [...this.flags, "run", "--listen", `127.0.0.1:${this.port}`], { env });
        running.add(this.child);
        let log = "";
        this.child.stderr.on("data", (text) => (log += text));
        for await (const line of createInterface({ input: this.child.stdout })) {
            this.port = /^ {2}relay .*:(\d+)$/.exec(line)?.[1] ?? this.port;
            this.url = `ws://127.0.0.1:${this.port}`;
            this.page = `http://127.0.0.1:${this.port}/`;
            if (line === "ready") return this;
        }
        throw new Error(`the gateway did not start: ${log}`);
    }

    async stop() {
        this.child.kill("SIGINT");
        await once(this.child, "exit");
    }

    async run(...words) {
        return (await promisify(execFile)(BINARY, [...this.flags, ...words], { env })).stdout.trim();
    }

    publish(key, fields, topic = "global") {
        return publishAt(topic ? `${this.url}/topic/${topic}` : this.url, key, fields);
    }
}

/** Signs and publishes an event like a program on this machine. Fails if it is refused. */
export async function publishAt(url, key, fields) {
    const event = finalizeEvent({ kind: 1, created_at: now(), tags: [], content: "", ...fields }, key);
    const relay = await Relay.connect(url);
    await relay.publish(event).finally(() => relay.close());
    return event;
}

export function stored(url, filter) {
    const pool = new SimplePool();
    return pool.querySync([url], filter, { maxWait: 15_000 }).finally(() => pool.destroy());
}

export const browser = await chromium.launch({
    executablePath: process.env.CHROMIUM ?? execSync("command -v chromium").toString().trim(),
    args: ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"],
});

/** Uncaught errors and violations of the Content-Security-Policy, of all pages. */
export const errors = [];

/** Opens a tab. With a key, it has a signing extension (NIP-07). */
export async function tab(context, address, key) {
    const page = await context.newPage();
    page.setDefaultTimeout(20_000);
    page.on("pageerror", (error) => errors.push(error.stack));
    page.on("console", (message) => /Content Security Policy|Trusted/.test(message.text()) && errors.push(message.text()));
    if (key) {
        await page.exposeFunction("sign", (event) => finalizeEvent(event, key));
        await page.addInitScript((pubkey) => {
            globalThis.nostr = { getPublicKey: async () => pubkey, signEvent: globalThis.sign };
        }, getPublicKey(key));
    }
    await page.goto(address);
    return page;
}

export const press = (page, name) => page.getByRole("button", { name }).first().click();
export const sees = (page, text) => page.getByText(text).first().waitFor();

/** Goes to a view by the navigation, and then to one of its tabs. */
export async function go(page, ...names) {
    for (const name of names) {
        await page.getByRole("navigation").getByRole("link", { name, exact: true }).click();
        await page.locator(`nav [aria-current]:text-is("${name}")`).waitFor();
    }
}

/** Opens the administration of the open topic, unless it is open. */
export async function manage(page) {
    const control = page.getByRole("button", { name: "Invite and manage" });
    if ((await control.getAttribute("aria-expanded")) === "false") await control.click();
}

/** Invites a member to the open topic, and returns the invite. Its dialog stays open. */
export async function invite(page, name) {
    await manage(page);
    await press(page, "Invite a member");
    await page.getByLabel("Their name").fill(name);
    await press(page, "Create invite");
    return await page.locator("dialog .copy code").textContent();
}

/** The note with this text. Replies that quote it do not count. */
export const note = (within, text) => within.locator(`.note:has(.content:has-text(${JSON.stringify(text)}))`);

/** Makes checks that also fail for errors in the browser. */
export const checker = (...pages) => (name, body) => check(name, async () => {
    // The last check may have left dialogs open.
    for (const page of pages) await page.evaluate(() => document.querySelectorAll("dialog").forEach((dialog) => dialog.close()));
    await body();
    assert.deepEqual(errors.splice(0), []);
}, 90_000);

/** Checks that what the page shows fits three screens, and is accessible. */
export async function assertLayout(page, name) {
    for (const [width, colorScheme] of [[360, "light"], [800, "dark"], [1280, "light"]]) {
        await page.setViewportSize({ width, height: 800 });
        await page.emulateMedia({ colorScheme });
        if (process.env.SCREENSHOTS) await page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}-${width}.png`), fullPage: true });
        assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${name} is wider than ${width}`);
        if (width === 1280) continue;
        if (!(await page.evaluate(() => "axe" in globalThis))) await page.evaluate(axe.source);
        const { violations } = await page.evaluate(() => globalThis.axe.run({ preload: false }));
        const found = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`);
        assert.equal(found.join("; "), "", `${name} at ${width}: ${found.join("; ")}`);
    }
}

/** Presses Tab until the control whose name begins like this has the focus. Returns the page. */
export async function tabTo(page, name, maxStops = 40) {
    const focused = () => page.evaluate(() => {
        const element = document.activeElement;
        return element.ariaLabel ?? (element.labels?.[0] ?? element).textContent;
    });
    await page.getByText(name).or(page.getByLabel(name)).first().waitFor();
    for (let stops = 0; stops < maxStops; stops++) {
        await page.keyboard.press("Tab");
        if ((await focused()).startsWith(name)) return page;
    }
    assert.fail(`"${name}" is not within ${maxStops} tab stops`);
}
