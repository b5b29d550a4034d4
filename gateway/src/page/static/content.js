// Shows the text of a note, with its links, mentions and quotes.
import { h } from "./dom.js";
import { fileView, filesOf, hashIn, mediaOf } from "./files.js";
import { cut, short } from "./format.js";
import { bech32, decode, isHex } from "./keys.js";
import { internetUrl, mayTurnPicturesOn, mention, pictureUrl } from "./people.js";
import { askForPictures } from "./setting.js";
import { bdi, button, p } from "./widgets.js";

const PREVIEW_CHARS = 600;
const PREVIEW_LINES = 10;
const MAX_CHARS = 20_000;
const MAX_REFERENCES = 50;
const MAX_PICTURES = 4;
const MAX_HASHTAGS = 20;
/** Not within a word, a path or an entity like &#39;. It can have hyphens, as the names of topics do. */
const HASHTAG = /(?<![\p{L}\p{N}\p{M}_&#/])#([\p{L}\p{N}\p{M}_]+(?:-[\p{L}\p{N}\p{M}_]+)*)/gu;
/** Links are ASCII only, so that they read as where they lead. */
const REFERENCE =
	/https?:\/\/[\w.~:/?#@!$&'()*+,;=%-]*[\w/=#-]|(?:nostr:|\b)(?:npub|nprofile|note|nevent)1[a-z\d]{58,}/gi;

/** @type {(text: string) => TextMatch[]} */
const referencesIn = (text) =>
	[...text.matchAll(REFERENCE)].slice(0, MAX_REFERENCES).map((match) => ({ text: match[0], index: match.index }));

/** @type {(text: string) => string[]} The keys that a text mentions. */
export const mentionedIn = (text) =>
	referencesIn(text).flatMap((reference) => {
		const decoded = decode(reference.text);
		return decoded?.isKey ? [decoded.hex] : [];
	});

/** @type {(text: string) => string[]} In lower case (NIP-24). The fragment of a link is none, and neither is #1. */
export function hashtagsIn(text) {
	const found = [...text.replace(/\w+:\/\/\S+/g, " ").matchAll(HASHTAG)].map(([, tag]) => tag.toLowerCase());
	return [...new Set(found)].filter((tag) => /\p{L}/u.test(tag)).slice(0, MAX_HASHTAGS);
}

/** @type {(event: NostrEvent) => string[]} The ids of the notes that an event quotes (NIP-18, NIP-27). */
export function quotedIn({ tags, content }) {
	const tagged = tags.flatMap(([name, id]) => (name === "q" && isHex(id) ? id : []));
	const mentioned = referencesIn(content.slice(0, MAX_CHARS)).flatMap((reference) => {
		const decoded = decode(reference.text);
		return decoded && !decoded.isKey ? decoded.hex : [];
	});
	return [...new Set([...tagged, ...mentioned])];
}

/** @type {(text: string, openNote?: OpenNote) => Child} */
function referenceTo(text, openNote) {
	if (/^http/i.test(text)) {
		const url = URL.canParse(text) ? new URL(text) : undefined;
		// In https://bank.example@evil.example, the beginning is a user name.
		if (!url || url.username || url.password) return text;
		const shown = url.host + cut(url.href.slice(url.origin.length).replace(/^\/$/, ""), 30);
		return h("a", { href: url.href, target: "_blank", rel: "noopener noreferrer", dir: "ltr" }, shown);
	}
	const decoded = decode(text);
	if (!decoded) return text;
	if (decoded.isKey) return mention(decoded.hex);
	const name = short(bech32("note", decoded.hex));
	return openNote ? button(name, () => openNote(decoded.hex), { style: "link" }) : name;
}

/** @type {(text: string, length: number, openNote?: OpenNote) => Excerpt} */
function partsOf(text, length, openNote) {
	/** @type {Child[]} */
	const parts = [];
	let [position, end] = [0, length];
	for (const reference of referencesIn(text)) {
		if (reference.index >= end) break;
		parts.push(text.slice(position, reference.index), referenceTo(reference.text, openNote));
		position = reference.index + reference.text.length;
		end = Math.max(end, position);
	}
	const isCut = end < text.length;
	return { parts: [parts, text.slice(position, end), isCut && "…"], isCut };
}

/** @type {(text: string) => Child} One line. */
export const excerpt = (text) =>
	bdi(
		partsOf(
			text
				.slice(0, MAX_CHARS)
				.replace(REFERENCE, (link) => (hashIn(link) ? "(file)" : link))
				.replace(/\s+/g, " "),
			100,
		).parts,
	);

/**
 * The pictures that a public note links, or a button that turns pictures on. Their servers must not learn who reads a
 * private note.
 * @type {(text: string, isPrivate: Privacy) => Child}
 */
function publicPictures(text, isPrivate) {
	if (isPrivate === true) return false;

	const links = referencesIn(text).map((reference) => reference.text);
	const pictures = links.filter((link) => /\.(avif|gif|jpe?g|png|webp)(\?|$)/i.test(link) && internetUrl(link));
	if (pictures.length > 0 && mayTurnPicturesOn()) return p(button("Show pictures", askForPictures, { style: "link" }));

	/** @param {Event} event */
	const onerror = ({ target }) => /** @type {Element} */ (target).remove();
	const sources = pictures.flatMap((link) => pictureUrl(link) ?? []).slice(0, MAX_PICTURES);
	const images = () =>
		sources.map((src) => h("img", { class: "picture", alt: "Picture in the note", loading: "lazy", src, onerror }));
	if (!isPrivate || sources.length === 0) return images();

	const placeholder = h("span", { hidden: true });
	isPrivate().then((answer) => placeholder.replaceWith(...(answer ? [] : images())));
	return placeholder;
}

/** @type {(content: string, openNote?: OpenNote, tags?: string[][], isPrivate?: Privacy) => HTMLElement} */
export function noteText(content, openNote, tags = [], isPrivate = false) {
	// A picture post (NIP-68) has its links only in tags.
	const unlinked = mediaOf(tags)
		.map(({ url }) => url)
		.filter((url) => url && !content.includes(url));
	const whole = cut([content.trim(), ...unlinked].join("\n"), MAX_CHARS);
	const files =
		isPrivate === true
			? filesOf(
					tags,
					referencesIn(whole).map((reference) => reference.text),
				)
			: [];
	const text = whole
		.replace(REFERENCE, (link) => (files.some(({ url, hash }) => url === link || hash === hashIn(link)) ? "" : link))
		.trim();
	const { parts, isCut } = partsOf(
		text,
		Math.min(PREVIEW_CHARS, text.split("\n", PREVIEW_LINES).join("\n").length),
		openNote,
	);
	const paragraph = h("p", { class: "content", dir: "auto" }, parts);
	const more =
		isCut &&
		button(
			"Show all",
			() => {
				paragraph.replaceWith(h("p", { class: "content", dir: "auto" }, partsOf(text, text.length, openNote).parts));
				if (more) more.remove();
			},
			{ style: "link" },
		);
	const shown =
		files.length > 0 &&
		h(
			"div",
			{ class: "files" },
			files.map((file) => fileView(file, file.url?.startsWith("https:") && referenceTo(file.url))),
		);
	return h("div", { class: "text" }, paragraph, more, shown, publicPictures(text, isPrivate));
}
