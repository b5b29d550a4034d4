// One note in a list, and the places that a note has reached.
import { ownerCommand } from "./api.js";
import { noteText } from "./content.js";
import { h } from "./dom.js";
import { cut, plural } from "./format.js";
import { decode } from "./keys.js";
import { person } from "./people.js";
import { aside, time, topicLink } from "./widgets.js";

/** @type {Record<number, string>} */
const KIND_LABELS = { 1: "", 6: ", repost", 9: ", chat", 16: ", repost", 20: ", picture", 1111: ", comment" };

/** @type {(content: string, tags: string[][]) => string} A chat reply can begin with a link to its parent (NIP-C7). */
function withoutParent(content, tags) {
	const parent = tags.find(([name]) => name === "q")?.[1];
	return content.replace(/^(nostr:\w+)\s+/, (all, link) => (parent && decode(link)?.hex === parent ? "" : all));
}

/** @type {(event: NostrEvent, parts?: NoteParts) => HTMLElement} */
export function noteItem(
	{ pubkey, created_at, kind, tags, content },
	{ above, below, openNote, isPrivate, hasText = true } = {},
) {
	const title = kind === 20 && tags.find(([name]) => name === "title")?.[1];
	const text = kind === 9 ? withoutParent(content, tags) : content;
	return h(
		"li",
		{ class: "note" },
		h("div", { class: "byline" }, person(pubkey), aside(time(created_at), KIND_LABELS[kind] ?? `, kind ${kind}`)),
		above,
		title && h("strong", { class: "content", dir: "auto" }, cut(title, 200)),
		// Outside of its topic, a private note is recognized by being protected (NIP-70).
		hasText && noteText(text, openNote, tags, isPrivate ?? tags.some(([name]) => name === "-")),
		below,
	);
}

/**
 * Asks the gateway, which asks its neighbors.
 * @type {(id: string) => Promise<Whereabouts>}
 */
export async function whereabouts(id) {
	const { local, topics, deliveries } = await ownerCommand("where", { id });
	/** @type {Strings} */
	const places = { inbox: "Inbox of", outbox: "Relays of" };
	const lines = [
		...(local ? [`Only on this gateway: ${local.text}.`] : []),
		...topics.map(({ name, neighbors, received, unknown, mail }) => [
			"Topic ",
			topicLink(name),
			neighbors
				? `: at ${received} of ${plural(neighbors, "neighbor")}${unknown ? `; ${unknown} did not answer` : ""}.`
				: ": no neighbors now. They get it when they connect.",
			mail?.map((reach) => ` Mail for ${reach.name}: ${reach.text}.`),
		]),
		...deliveries.map(
			({ by, to, state, detail }) => `${places[by] ?? "Relay"} ${to}: ${state}${detail ? ` (${detail})` : ""}.`,
		),
	];
	const isComplete = topics.every(({ neighbors, received }) => received === neighbors);
	return { lines: lines.length ? lines : ["In no topic. Streams may send it, but no answer is recorded."], isComplete };
}
