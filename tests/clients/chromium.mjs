// Runs a module and its libraries in headless Chromium, which resolves no name except loopback.
import { execSync } from "node:child_process";
import { once } from "node:events";
import { createServer } from "node:http";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";
import { chromium } from "playwright-core";

/** Starts the browser. Each call of `open` loads the module into a page with an origin of its own. */
export async function launch(module) {
    const entryPoints = [fileURLToPath(new URL(module, import.meta.url))];
    const [bundle] = (await build({ entryPoints, bundle: true, write: false, logLevel: "error" })).outputFiles;
    const browser = await chromium.launch({
        executablePath: process.env.CHROMIUM ?? execSync("command -v chromium").toString().trim(),
        args: ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"],
    });

    async function open() {
        const server = createServer((_, response) => response.end("<!doctype html>")).listen(0, "127.0.0.1");
        await once(server, "listening");

        const page = await browser.newPage();
        page.on("pageerror", (error) => console.error(error));
        await page.goto(`http://127.0.0.1:${server.address().port}`);
        await page.addScriptTag({ content: bundle.text });
        return page;
    }

    return { browser, open };
}
