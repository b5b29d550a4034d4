// Measures the gateway's page: first paint, bytes, and the processor time of an open page. See tests/README.md.
// With a file of events as its argument, it also measures how soon a topic with them is usable.
import { readFileSync, readdirSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Gateway, browser, sees, tab } from "./page-setup.mjs";

const LOADS = 11;
const SECONDS = 30;
/** @type {(values: number[]) => number} */
const median = (values) => values.sort((a, b) => a - b)[values.length >> 1];

const gateway = await new Gateway("measured").start();
const loads = [];
for (let count = 0; count < LOADS; count++) {
    const profile = await browser.newContext();
    const page = await tab(profile, gateway.page);
    await sees(page, "Publish a test note");
    loads.push(await page.evaluate(() => ({
        paint: performance.getEntriesByName("first-contentful-paint")[0].startTime,
        usable: performance.now(),
        bytes: performance.getEntries().reduce((bytes, entry) => bytes + (entry.transferSize ?? 0), 0),
    })));
    await profile.close();
}
const [paint, usable, bytes] = ["paint", "usable", "bytes"].map((name) => Math.round(median(loads.map((load) => load[name]))));
console.log(`median of ${LOADS} first visits: first paint ${paint} ms, usable ${usable} ms, ${bytes} bytes`);

if (process.argv[2]) {
    await gateway.run("import", process.argv[2], "--topic", "global");
    const times = [];
    for (let count = 0; count < LOADS; count++) {
        const profile = await browser.newContext();
        await profile.addInitScript(() => new MutationObserver(() => {
            if (document.querySelector(".note")) globalThis.usable ??= performance.now();
        }).observe(document, { childList: true, subtree: true }));
        const page = await tab(profile, `${gateway.page}#/topics/global`);
        times.push(await (await page.waitForFunction(() => globalThis.usable)).jsonValue());
        await profile.close();
    }
    console.log(`median of ${LOADS} first visits of the topic: notes after ${Math.round(median(times))} ms`);
}

const devtools = await browser.newBrowserCDPSession();
/** @type {() => Promise<number[]>} Processor seconds of the gateway and of the browser. */
async function used() {
    const threads = `/proc/${gateway.child.pid}/task`;
    const own = readdirSync(threads).map((id) => parseInt(readFileSync(`${threads}/${id}/schedstat`, "utf8")) / 1e9);
    const browsers = (await devtools.send("SystemInfo.getProcessInfo")).processInfo.map((info) => info.cpuTime);
    return [own, browsers].map((times) => times.reduce((sum, time) => sum + time));
}
const page = await tab(await browser.newContext(), await gateway.run("open", "--print"));
await sees(page, "Sign out");
for (const view of ["start", "overview", "topics/global", "bridges", "moderation/refused", "closed"]) {
    await page.goto(view === "closed" ? "about:blank" : `${gateway.page}#/${view}`);
    await sleep(5000);
    const before = await used();
    await sleep(SECONDS * 1000);
    const [own, browsers] = (await used()).map((time, index) => ((100 * (time - before[index])) / SECONDS).toFixed(2));
    console.log(`${view}: gateway ${own} %, browser ${browsers} % of a core`);
}
await browser.close();
process.exit(0);
