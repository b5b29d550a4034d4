// Requests to the gateway, and this browser's session.

/** The page's own address. A proxy may have added a path. */
export const base = new URL("..", import.meta.url);
const STORAGE_KEY = "session-key";
/** Used if the browser's settings forbid storage. */
let keyOfThisTab = "";

/** The gateway did not answer. */
export class Unreachable extends Error {
	constructor() {
		super("The gateway does not answer.");
	}
}

/** @returns {string} Empty without a session. */
export function sessionKey() {
	try {
		return localStorage.getItem(STORAGE_KEY) ?? "";
	} catch {
		return keyOfThisTab;
	}
}

/** @param {string} key */
export function saveSessionKey(key) {
	try {
		localStorage.setItem(STORAGE_KEY, key);
	} catch {
		keyOfThisTab = key;
	}
}

/**
 * @template {keyof Requests} Name
 * @param {Name} name
 * @param {object} body
 * @param {AbortSignal} [signal]
 * @returns {Promise<Requests[Name]>}
 */
export async function request(name, body = {}, signal) {
	const headers = { "Content-Type": "application/json", "X-Session-Key": sessionKey() };
	const options = { method: "POST", headers, body: JSON.stringify(body), signal };
	let response, text;
	try {
		response = await fetch(new URL(`page/${name}`, base), options);
		text = await response.text();
	} catch {
		throw new Unreachable();
	}
	if (response.ok) return JSON.parse(text);
	// A proxy says so with these.
	if (response.status > 500) throw new Unreachable();
	throw new Error(response.headers.get("Content-Type") === "application/json" ? JSON.parse(text).error : text);
}

/**
 * Runs a command of the gateway's control API.
 * @type {RunCommand}
 */
export const command = (name, fields = {}, signal) => request("command", { command: name, ...fields }, signal);

/** @type {RunOwnerCommand} */
export const ownerCommand = (action, fields = {}, signal) =>
	request("command", { command: "owner", request: { action, ...fields } }, signal);

/**
 * The websocket URL of the relay or of one topic.
 * @type {(topic?: string) => string}
 */
export function socketUrl(topic) {
	const root = base.href.replace(/^http/, "ws");
	return topic === undefined ? root.replace(/\/$/, "") : `${root}topic/${encodeURIComponent(topic)}`;
}

/**
 * The same for clients, which treat "localhost" as their cache.
 * @type {(topic?: string) => string}
 */
export const clientUrl = (topic) => socketUrl(topic).replace(/^ws:\/\/localhost\b(?!\.)/, "ws://127.0.0.1");
