// Counts unread notes. It compares ids, because the notes of a member that was offline arrive with old dates.
import { NOTE_KINDS } from "./compose.js";
import { fill, h } from "./dom.js";
import { eventsOf } from "./events.js";
import { load, savedIds } from "./storage.js";
import { badge } from "./widgets.js";

/** Less than a page of notes, so that opening the topic reads them all. */
const MAX_UNREAD = 20;
/** Each needs a connection. */
const MAX_TOPICS = 30;

/** @param {string} topic */
export const readNotes = (topic) => savedIds(`read ${topic}`, 100);

/** @type {(topic: string, signal: AbortSignal) => HTMLElement} */
function unreadBadge(topic, signal) {
	const element = h("span");
	function changed() {
		const read = readNotes(topic);
		const seen = notes.events().filter(({ id, pubkey }) => pubkey === load("author") || read.has(id));
		notes.drop(seen.map(({ id }) => id));
		const count = Math.min(notes.ids.size, MAX_UNREAD);
		const isFull = count === MAX_UNREAD;
		fill(element, count > 0 && badge(`${count}${isFull ? "+" : ""} unread`, "unread"));
		if (isFull) notes.stop();
	}
	const filters = () => [{ kinds: NOTE_KINDS, limit: MAX_UNREAD }];
	const notes = eventsOf(topic, signal).query({ filters, changed }, signal);
	return element;
}

/** @type {(signal: AbortSignal) => (topics: Topic[]) => Map<string, HTMLElement>} Live badges by name, first for private topics. */
export function unreadBadges(signal) {
	/** @type {Map<string, HTMLElement>} */
	const badges = new Map();
	return (topics) => {
		for (const { name } of [...topics.filter((topic) => topic.private), ...topics]) {
			if (badges.has(name) || badges.size >= MAX_TOPICS) continue;
			badges.set(name, unreadBadge(name, signal));
		}
		return badges;
	};
}
