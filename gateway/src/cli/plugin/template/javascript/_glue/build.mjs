// Generates the host's types, bundles the plugin with its libraries, and creates the component.
import { readdirSync, statSync, writeFileSync } from "node:fs";
import { SourceMap } from "node:module";
import { componentize } from "componentize-qjs";
import { build } from "esbuild";

const TYPES = "_glue/host.d.ts";

/** @type {(file: string) => number} */
const modified = (file) => statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? 0;

// This is slow, so it is done only after a change of the interface.
if (readdirSync("wit", { recursive: true }).some((file) => modified(`wit/${file}`) > modified(TYPES))) {
  const { generateGuestTypes } = await import("@bytecodealliance/jco-transpile");

  // componentize-qjs represents some values differently from jco. From 0.5 on, its times would be BigInt, not numbers.
  const types = Buffer.concat(Object.values(await generateGuestTypes("wit", {})))
    .toString()
    .replace(/^\/\/\/ <reference.*\n/gm, "")
    .replaceAll("bigint", "number")
    .replaceAll("Uint16Array", "Array<number>")
    .replaceAll("| undefined", "| null")
    .replace(/(\?: .*),$/gm, "$1 | null,")
    .replace("createdAt: number,", "$& created_at: number,");
  writeFileSync(TYPES, types);
}

/**
 * Adds `created_at` to the events that the host returns.
 * @param {import("esbuild").PluginBuild} bundler
 */
function setup(bundler) {
  const filter = /^nostr-gateway:plugin\/(lookup|jobs)@/;
  bundler.onResolve({ filter, namespace: "file" }, ({ path }) => ({ path, namespace: "_glue" }));
  bundler.onLoad({ filter, namespace: "_glue" }, ({ path }) => ({
    contents: `import host from "${path}"; import { withCreatedAt } from "./_glue/events.ts";
      for (const name in host) exports[name] = (...values) => withCreatedAt(host[name](...values));`,
    resolveDir: ".",
  }));
}

const { outputFiles: [map, bundle] } = await build({
  entryPoints: ["_glue/entry.ts"],
  outfile: "bundle.js",
  write: false,
  bundle: true,
  format: "esm",
  sourcemap: "external",
  external: ["nostr-gateway:*", "wasi:*"],
  plugins: [{ name: "events", setup }],
  target: "es2023",
  // See tasks.ts.
  supported: { "async-await": false, "top-level-await": false },
}).catch(() => process.exit(1)); // esbuild has printed the errors.

// The origin of each line of the bundle, for stack traces. Lines of the glue and its polyfills have none.
const sourceMap = new SourceMap(JSON.parse(map.text));
const origins = bundle.text.split("\n").map((text, line) => {
  const { originalSource: file, originalLine, generatedLine } = sourceMap.findEntry(line, text.length);
  return generatedLine !== line || /^_glue|\/core-js\/|\/@kayahr\//.test(file) ? "" : `${file}:${originalLine + 1}`;
});

try {
  const jsSource = `globalThis.LINE_ORIGINS = ${JSON.stringify(origins)}; ${bundle.text}`;
  const { component } = await componentize({ witPath: "wit", world: "plugin", jsSource, sync: true, optSize: true });
  writeFileSync(process.argv[2], component);
} catch (error) {
  console.error(error.message.replace(/componentize-qjs:user\.js:(\d+):\d+/g, (_, line) => origins[line - 1] || "_glue"));
  process.exit(1);
}
