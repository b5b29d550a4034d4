// Shows authors with the names from their stored profiles, and peers with the names that the operator gave them.
import { command } from "./api.js";
import { fill, h, svg } from "./dom.js";
import { eventsOf } from "./events.js";
import { short } from "./format.js";
import { bech32 } from "./keys.js";
import { button, confirm, field, identifier } from "./widgets.js";

const MAX_NAME_CHARS = 32;
const MAX_PROFILES = 5000;

/** @type {Map<string, Profile>} */
const profiles = new Map();
/** @type {(key: string) => void} */
let watch = () => {};
let mayLoadPictures = false;
let isOperator = false;
/** @type {Map<string, string[]>} The members of the open topic that say that a key writes through them. */
let via = new Map();

/**
 * Reads profiles for one view. The connection opens with the first author.
 * @type {(overview: Overview, signal: AbortSignal) => void}
 */
export function startPeople({ pictures, role }, signal) {
	mayLoadPictures = pictures === true;
	isOperator = role === "operator";
	via = new Map();
	/** @type {typeof watch | undefined} */
	let follow;
	watch = (key) => {
		follow ??= eventsOf(undefined, signal).follow({
			filterFor: (authors) => ({ kinds: [0], authors }),
			valuesOf: ({ pubkey }) => [pubkey],
			isShown: (author) => elementsOf(author).length > 0,
			changed: learn,
		});
		follow(key);
	};
}

/**
 * The address, if it is one on the internet: a note must not reach into the local network.
 * @type {(address: unknown) => string | undefined}
 */
export function internetUrl(address) {
	if (typeof address !== "string" || !URL.canParse(address)) return undefined;
	const { protocol, hostname, href } = new URL(address);
	const isPublic = /\.[a-z][a-z\d-]+$/.test(hostname) && !/\.(localhost|local|lan|internal|arpa)$/.test(hostname);
	return protocol === "https:" && isPublic ? href : undefined;
}

/** @type {(address: unknown) => string | undefined} The same, if pictures are on. */
export const pictureUrl = (address) => (mayLoadPictures ? internetUrl(address) : undefined);

export const mayTurnPicturesOn = () => isOperator && !mayLoadPictures;

/**
 * One short line, without what could move or imitate the npub beside it.
 * @type {(name: unknown) => string}
 */
function cleanName(name) {
	if (typeof name !== "string") return "";
	// The joiner stays, because emoji and some scripts need it.
	const visible = name
		.slice(0, 200)
		.replace(/\s/g, " ")
		.replace(/(?!\u200d)[\p{Cc}\p{Cf}]/gu, "")
		.replace(/(\p{M}{2})\p{M}+/gu, "$1");
	const letters = [
		...visible
			.replace(/npub1\S*/gi, "")
			.replace(/ +/g, " ")
			.trim(),
	];
	return letters.slice(0, MAX_NAME_CHARS).join("") + (letters.length > MAX_NAME_CHARS ? "…" : "");
}

/** @type {(key: string) => NodeListOf<HTMLElement>} */
const elementsOf = (key) => document.querySelectorAll(`[data-key="${key}"]`);

/** @type {(pubkey: string, versions: NostrEvent[]) => void} */
function learn(pubkey, versions) {
	const newest = versions.sort((a, b) => a.created_at - b.created_at).at(-1);
	if (newest?.id === profiles.get(pubkey)?.id) return;
	let fields;
	try {
		fields = JSON.parse(newest?.content ?? "");
	} catch {
		// An author without a name.
	}
	profiles.set(pubkey, {
		id: newest?.id,
		name: cleanName(fields?.display_name) || cleanName(fields?.name),
		picture: fields?.picture,
	});
	if (profiles.size > MAX_PROFILES) profiles.delete(profiles.keys().next().value ?? "");
	for (const element of elementsOf(pubkey)) draw(element, pubkey);
}

/** @param {typeof via} membersByKey */
export function showVia(membersByKey) {
	const before = via;
	via = membersByKey;
	for (const key of new Set([...before.keys(), ...via.keys()])) {
		if (String(before.get(key)) === String(via.get(key))) continue;
		for (const element of elementsOf(key)) draw(element, key);
	}
}

/**
 * A symmetric pattern in a color, both from the end of the key: vanity keys share their beginning.
 * @type {(hex: string) => SVGElement}
 */
export function avatar(hex) {
	const [hue, cells] = [parseInt(hex.slice(-4), 16) % 360, parseInt(hex.slice(-8, -4), 16)];
	const squares = Array.from({ length: 15 }, (_, cell) => {
		const [x, y] = [cell % 3, Math.floor(cell / 3)];
		return (cells >> cell) & 1 ? [...new Set([x, 4 - x])].map((column) => `M${column} ${y}h1v1h-1z`).join("") : "";
	});
	return svg(
		"svg",
		{ class: "avatar", viewBox: "-1.5 -1.5 8 8", "aria-hidden": "true" },
		svg("circle", { cx: 2.5, cy: 2.5, r: 4, fill: `hsl(${hue} 55% 40%)` }),
		svg("path", { d: squares.join(""), fill: `hsl(${hue} 80% 90%)` }),
	);
}

/** @type {(element: HTMLElement, key: string) => HTMLElement} */
function draw(element, key) {
	const { name, picture } = profiles.get(key) ?? {};
	const hasAvatar = element.className === "person";
	const src = hasAvatar && pictureUrl(picture);
	const image =
		src &&
		h("img", {
			class: "avatar",
			alt: "",
			loading: "lazy",
			src,
			onerror: () => image && image.replaceWith(avatar(key)),
		});
	fill(
		element,
		hasAvatar && (image || avatar(key)),
		name && [h("bdi", { class: "name" }, !hasAvatar && "@", name), " "],
		!name && via.has(key) && [h("span", { class: "name via" }, "via ", h("bdi", {}, via.get(key)?.join(", "))), " "],
		identifier("npub", key),
	);
	return element;
}

/** @type {(key: string, style: string) => HTMLElement} */
function author(key, style) {
	watch(key);
	return draw(h("span", { class: style, "data-key": key }), key);
}

/**
 * Avatar, name and npub. Anyone can take any name, so it never appears without the npub.
 * @type {(key: string) => HTMLElement}
 */
export const person = (key) => author(key, "person");

/**
 * The same within a text.
 * @type {(key: string) => HTMLElement}
 */
export const mention = (key) => author(key, "mention");

/** @type {(key: string) => string} */
export const shortKey = (key) => short(bech32("npub", key));

/** @type {(overview: Overview) => Promise<Strings>} By endpoint id. */
export const peerNames = async ({ role }) => (role === "operator" ? (await command("peer_names")).names : {});

/** @type {(peer: Named) => HTMLElement} */
export const peerLabel = ({ id, name }) =>
	h("span", { class: "person" }, name && [h("bdi", { class: "name" }, name), " "], h("code", { title: id }, short(id)));

/** @type {(peer: Named, refresh: Refresh, about?: string) => HTMLElement} */
export const renameButton = ({ id, name }, refresh, about = short(id)) =>
	button(
		name ? "Rename" : "Name",
		() =>
			confirm(
				`Name the gateway ${about}`,
				"Only this gateway knows the name. Leave it empty to remove it.",
				"Save",
				(values) => command("peer_name", { peer: id, name: values.name }).then(refresh),
				[field("Name", "name", { value: name ?? "", maxlength: 40, placeholder: "Ada's laptop" })],
			),
		{ about },
	);
