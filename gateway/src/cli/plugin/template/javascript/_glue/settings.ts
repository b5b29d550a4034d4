import config from "nostr-gateway:plugin/config@0.5.0";

/** Returns the table `[config]` of plugin.toml, with these values for missing keys. Call it in `init`. */
export function readSettings<T extends object>(defaults: T): T {
  const entries = Object.entries(defaults).map(([key, fallback]) => {
    const json = config.get(key);
    return [key, json === null ? fallback : JSON.parse(json)];
  });
  return Object.fromEntries(entries);
}
