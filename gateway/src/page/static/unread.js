// Counts unread notes. It compares ids, because the notes of a member that was offline arrive with old dates.
import { NOTE_KINDS } from "./compose.js";
import { fill, h } from "./dom.js";
import { Relay } from "./relay.js";
import { load, savedIds } from "./storage.js";
import { badge } from "./widgets.js";

/** Less than a page of notes, so that opening the topic reads them all. */
const MAX_UNREAD = 20;
/** Each needs a connection. */
const MAX_TOPICS = 30;

/** @param {string} topic */
export const readNotes = (topic) => savedIds(`read ${topic}`, 100);

/** @type {(signal: AbortSignal) => (topics: Topic[]) => Map<string, HTMLElement>} Live badges by name, first for private topics. */
export function unreadBadges(signal) {
	/** @type {Map<string, HTMLElement>} */
	const badges = new Map();
	return (topics) => {
		for (const { name } of [...topics.filter((topic) => topic.private), ...topics]) {
			if (badges.has(name) || badges.size >= MAX_TOPICS) continue;
			const [element, unread] = [h("span"), new Set()];
			badges.set(name, element);
			const end = new Relay(name, signal).subscribe(
				{ kinds: NOTE_KINDS, limit: MAX_UNREAD },
				{
					event({ id, pubkey }) {
						if (pubkey === load("author") || readNotes(name).has(id)) return;
						const isFull = unread.add(id).size >= MAX_UNREAD;
						fill(element, badge(`${unread.size}${isFull ? "+" : ""} unread`, "unread"));
						if (isFull) end();
					},
				},
			);
		}
		return badges;
	};
}
