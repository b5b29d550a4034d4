// One event in a list: a note, or a plain card for another kind.
import { noteText } from "./content.js";
import { h } from "./dom.js";
import { cut } from "./format.js";
import { bech32, decode } from "./keys.js";
import { CHAT, DELETION, NOTE, kindName } from "./kinds.js";
import { person } from "./people.js";
import { aside, bdi, disclosure, link, time } from "./widgets.js";

const PROFILE = 0;
const MAX_TITLE_CHARS = 200;
const MAX_OPTIONS = 10;

/** @type {(tags: string[][], wanted: string) => string | undefined} */
const tagValue = (tags, wanted) => tags.find(([name]) => name === wanted)?.[1];

/** @type {(event: NostrEvent) => string} */
function textOf({ kind, tags, content }) {
	if (kind === DELETION) return content || "Asks to delete an earlier event.";

	// A chat reply can begin with a link to its parent (NIP-C7).
	if (kind === CHAT) {
		const parent = tagValue(tags, "q");
		return content.replace(/^(nostr:\w+)\s+/, (all, first) => (parent && decode(first)?.hex === parent ? "" : all));
	}

	if (kind === PROFILE) {
		try {
			return String(JSON.parse(content).about ?? "");
		} catch {
			return "";
		}
	}

	// The answers of a poll (NIP-88).
	const options = tags.filter(([name, , label]) => name === "option" && label).slice(0, MAX_OPTIONS);
	return [content, ...options.map(([, , label]) => `○ ${label}`)].join("\n");
}

/** @type {(event: NostrEvent) => string | undefined} Its reason, which can be empty (NIP-36). */
const warningOf = ({ tags }) =>
	tags
		.find(([name]) => name === "content-warning")
		?.slice(1, 2)
		.join("");

/** @type {(event: NostrEvent) => string} Its text for places that cannot fold it. */
export const openText = (event) => (warningOf(event) === undefined ? event.content : "(behind a content warning)");

/** @type {(event: NostrEvent) => string} Tells the buttons of different notes apart. */
export const labelOf = (event) => cut(openText(event), 30);

/**
 * Behind a content warning, the body is created when it is unfolded, so no picture loads before.
 * @type {(event: NostrEvent, body: () => Child) => Child}
 */
export function behindWarning(event, body) {
	const warning = warningOf(event);
	if (warning === undefined) return body();
	const folded = disclosure(["Content warning", warning && [": ", bdi(cut(warning, MAX_TITLE_CHARS))]]);
	folded.addEventListener("toggle", () => folded.append(h("div", { class: "stack" }, body())), { once: true });
	return folded;
}

/**
 * An event's title and text.
 * @type {(event: NostrEvent, openNote?: OpenNote, isPrivate?: Privacy, attached?: () => Child) => Child}
 */
export function bodyOf(event, openNote, isPrivate, attached) {
	const title = event.kind !== NOTE && tagValue(event.tags, "title");
	return behindWarning(event, () => [
		title && h("strong", { class: "content", dir: "auto" }, cut(title, MAX_TITLE_CHARS)),
		noteText(textOf(event), openNote, event.tags, isPrivate),
		attached?.(),
	]);
}

/** @type {(event: NostrEvent, parts?: NoteParts) => HTMLElement} */
export function noteItem(event, { above, below, attached, openNote, isPrivate, hasAuthorLink, hasText = true } = {}) {
	const { pubkey, created_at, kind, tags } = event;
	const author = hasAuthorLink ? link(`timeline/${bech32("npub", pubkey)}`, person(pubkey)) : person(pubkey);

	// Outside of its topic, a protected note (NIP-70) counts as private without asking.
	const isProtected = tags.some(([name]) => name === "-");
	const hasPrivateFiles = typeof isPrivate === "boolean" ? isPrivate : isProtected || isPrivate;
	return h(
		"li",
		{ class: "note" },
		h("div", { class: "byline" }, author, aside(time(created_at), kind !== NOTE && `, ${kindName(kind)}`)),
		above,
		hasText && bodyOf(event, openNote, hasPrivateFiles, attached),
		below,
	);
}
