// What this browser saves between visits: drafts, the user's key, and which notes were read or delivered.
import { base } from "./api.js";

const PREFIX = `saved ${base.pathname} `;
/** @type {Map<string, string>} What the browser refused to save. */
const unsaved = new Map();

/** @type {(key: string) => string} */
export function load(key) {
	try {
		return unsaved.get(key) ?? localStorage.getItem(PREFIX + key) ?? "";
	} catch {
		return "";
	}
}

/** @type {(key: string, text: string) => void} */
export function save(key, text) {
	try {
		if (text) localStorage.setItem(PREFIX + key, text);
		else localStorage.removeItem(PREFIX + key);
		unsaved.delete(key);
	} catch {
		unsaved.set(key, text);
	}
}

export function deleteSaved() {
	unsaved.clear();
	try {
		for (const key of Object.keys(localStorage)) if (key.startsWith(PREFIX)) localStorage.removeItem(key);
	} catch {
		// Storage is forbidden, so nothing was saved.
	}
}

/** @type {(key: string, max: number) => SavedIds} The most recently added ids. */
export const savedIds = (key, max) => ({
	has: (id) => load(key).includes(id.slice(-12)),
	add(ids) {
		const all = new Set([...ids.map((id) => id.slice(-12)), ...load(key).split(" ")]);
		save(key, [...all].slice(0, max).join(" "));
	},
});

/** The events that this browser has signed on the page. */
export const writtenHere = savedIds("written", 1000);
