// Shows the files of a private note. They come by hash from this gateway, whatever host their links name.
import { base, sessionKey } from "./api.js";
import { fill, h } from "./dom.js";
import { cut, size } from "./format.js";
import { aside, button, dialog, messageOf } from "./widgets.js";

/** As in the gateway. */
const MAX_FILES = 32;
/** A browser has six connections to a host, and a request for a missing file can wait long. */
const MAX_IN_FLIGHT = 3;
const RETRY_MS = [500, 2000, 8000];
/** A blob URL has the page's origin, so it must never get a type that can run scripts, like SVG. */
const PICTURE_TYPE = /^image\/(avif|gif|jpeg|png|webp)$/;
const PLAYABLE_TYPE = /^(audio|video)\/[\w-]+$/;
/** Larger recordings are loaded with a click. */
const MAX_PRELOADED_BYTES = 10_000_000;

/** How near to the screen a file is loaded: on the page, and in the panel of a room. */
const PRELOADING = { rootMargin: "800px", scrollMargin: "800px" };

/** @type {Set<Promise<unknown>>} */
const inFlight = new Set();
const blobUrls = new FinalizationRegistry((/** @type {string} */ url) => URL.revokeObjectURL(url));

/** @type {(blob: Blob, owner: object) => string} Valid as long as its owner exists. */
export function blobUrl(blob, owner) {
	const url = URL.createObjectURL(blob);
	blobUrls.register(owner, url);
	return url;
}

/** @type {(hash: string, method?: string, headers?: Strings) => Promise<Response>} */
export const requestFile = (hash, method, headers) =>
	fetch(new URL(hash, base), {
		method,
		referrerPolicy: "origin",
		headers: { "X-Session-Key": sessionKey(), ...headers },
	});

/** @type {(url?: string) => string | undefined} */
export const hashIn = (url = "") => /^https?:[^?#]*\/([\da-f]{64})(\.\w+)?([?#]|$)/.exec(url)?.[1];

/** @type {(tags: string[][]) => Partial<Strings>[]} The fields of each `imeta` tag (NIP-92). */
export const mediaOf = (tags) =>
	tags
		.filter(([name]) => name === "imeta")
		.slice(0, MAX_FILES)
		.map((tag) => Object.fromEntries(tag.map((entry) => entry.split(/ (.*)/s, 2))));

/** @type {(tags: string[][], links: string[]) => NamedFile[]} */
export function filesOf(tags, links) {
	/** @type {Map<string, NamedFile>} */
	const files = new Map();
	/** @type {Partial<Strings>[]} */
	const named = [
		...mediaOf(tags),
		...links.map((url) => ({ url })),
		...tags.filter(([name]) => name === "x").map(([, x]) => ({ x })),
	];
	for (const { url, alt, x: hash = hashIn(url) ?? "" } of named) {
		if (/^[\da-f]{64}$/.test(hash) && !files.has(hash)) files.set(hash, { hash, url, alt });
	}
	return [...files.values()].slice(0, MAX_FILES);
}

/** @type {(name: string) => string} With its dot. */
export const endingOf = (name) => /\.\w{1,6}$/.exec(name)?.[0] ?? "";

/** @type {(response: Response) => string} The gateway's choice, because an author's might run when it is opened. */
export const safeEnding = ({ headers }) => /(\.\w+)"$/.exec(headers.get("Content-Disposition") ?? "")?.[1] ?? ".bin";

/** @type {(path: string) => Promise<FetchedFile | string | undefined>} A text says why this gateway cannot fetch it. */
async function fetchFile(path) {
	const response = await requestFile(path);
	if (!response.ok) return response.headers.get("X-Reason")?.match(/^a member has it.*/)?.[0];
	const type = response.headers.get("Content-Type") ?? "";
	const found = { type, ending: safeEnding(response), bytes: Number(response.headers.get("Content-Length")) };
	if (PICTURE_TYPE.test(type) || (PLAYABLE_TYPE.test(type) && found.bytes <= MAX_PRELOADED_BYTES))
		return { ...found, blob: await response.blob() };
	await response.body?.cancel();
	return found;
}

/** @type {(file: NamedFile, link: Child) => HTMLElement} The link is shown if no member delivers the file. */
export function fileView({ hash, url = "", alt = "" }, link) {
	const element = h("div", { class: "file" }, aside("Loading the file…"));
	const path = hash + endingOf(url.split("?")[0]);

	/** @type {(type: string) => Promise<Blob>} */
	async function load(type) {
		const response = await requestFile(path);
		if (!response.ok) throw new Error("The file is no longer here.");
		return new Blob([await response.blob()], { type });
	}

	/** @type {(found: FetchedFile) => Child} */
	function saveControl({ ending, bytes }) {
		// The name stays recognizable if its own ending is unsafe or unknown.
		const stem = alt.toLowerCase().endsWith(ending) ? alt.slice(0, -ending.length) : alt;
		const name = (cut(stem.replace(/\p{C}/gu, ""), 60) || hash.slice(0, 8)) + ending;
		const save = async () =>
			h("a", { download: name, href: blobUrl(await load("application/octet-stream"), element) }).click();
		return [button(`Save ${name}`, save, { style: "link" }), " ", aside(size(bytes))];
	}

	/** @type {(found: FetchedFile, autoplay?: boolean) => void} */
	function present(found, autoplay) {
		const { type, blob } = found;
		const onerror = () => fill(element, saveControl(found));
		if (!blob) {
			const play = async () => present({ ...found, blob: await load(type) }, true);
			fill(element, PLAYABLE_TYPE.test(type) && [button("Play", play), " "], saveControl(found));
		} else if (PLAYABLE_TYPE.test(type)) {
			const attributes = { controls: true, autoplay, preload: "metadata", src: blobUrl(blob, element), onerror };
			const player = h(type.startsWith("video/") ? "video" : "audio", attributes);
			player.onloadedmetadata = () => {
				if (player instanceof HTMLVideoElement && player.videoWidth === 0)
					player.replaceWith(h("audio", attributes), aside("This browser finds only sound in it. "));
			};
			fill(element, player, saveControl(found));
		} else {
			const attributes = { class: "picture", alt: alt || "Picture in the note", src: blobUrl(blob, element), onerror };
			const enlarge = () => dialog("Picture", h("img", attributes)).classList.add("enlarged");
			fill(
				element,
				h("button", { type: "button", class: "link", title: "Enlarge", onclick: enlarge }, h("img", attributes)),
			);
		}
	}

	/** @param {number[]} delays Before each retry. */
	async function show([delay, ...later]) {
		while (inFlight.size >= MAX_IN_FLIGHT) await Promise.race(inFlight);
		if (!element.isConnected) return;
		const request = fetchFile(path).catch(() => {});
		inFlight.add(request);
		const found = await request;
		inFlight.delete(request);
		if (typeof found === "object") present(found);
		else if (delay && !found) setTimeout(show, delay, later);
		else
			fill(
				element,
				aside(
					found ? `${messageOf(found)}. ` : "No member has delivered this file. Files wait for a direct connection. ",
					button("Try again", () => show([]), { style: "link" }),
					" ",
					link,
				),
			);
	}
	new IntersectionObserver((entries, observer) => {
		if (!entries.some((entry) => entry.isIntersecting)) return;
		observer.disconnect();
		show(RETRY_MS);
	}, PRELOADING).observe(element);
	return element;
}
