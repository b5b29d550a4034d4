// Defines `console`, which writes to the plugin's log.
import log, { type Level } from "nostr-gateway:plugin/log@0.5.0";

declare const LINE_ORIGINS: string[];

/** Code outside of functions runs during the build, when there is no log yet. */
let early: [Level, string][] | null = [];

export function describe(value: unknown): string {
  if (value instanceof Error) {
    const frames = [...String(value.stack).matchAll(/user\.js:(\d+)/g)].map(([, line]) => LINE_ORIGINS[+line - 1]);
    // Of the frames in libraries, only the one that threw is of interest.
    const shown = frames.filter(Boolean).filter((frame, depth) => depth === 0 || !frame.includes("node_modules/"));
    return [value, ...new Set(shown)].join(" at ");
  }
  try {
    return typeof value === "object" ? JSON.stringify(value) : String(value);
  } catch {
    return String(value);
  }
}

const writer = (level: Level) => (...values: unknown[]) => {
  const line = values.map(describe).join(" ");
  if (early) early.push([level, line]);
  else log.write(level, line);
};

Object.assign(Error, { stackTraceLimit: 50 });
Object.assign(globalThis, { console: { log: writer("info") } });
for (const level of ["trace", "debug", "info", "warn", "error"] as const) console[level] = writer(level);

export function openLog(): void {
  for (const [level, line] of early ?? []) log.write(level, line);
  early = null;
}
