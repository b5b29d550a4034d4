// Counts unread notes. It compares ids, because the notes of a member that was offline arrive with old dates.
import { fill, h } from "./dom.js";
import { eventsOf } from "./events.js";
import { NOTE_KINDS } from "./kinds.js";
import { load, savedIds } from "./storage.js";
import { badge } from "./widgets.js";

/** Less than a page of notes, so that opening the topic reads them all. */
const MAX_UNREAD = 20;
/** Each needs a connection. */
const MAX_TOPICS = 30;
/** An open topic shows a new note within this time, so that it is never counted. */
const ARRIVAL_DELAY_MS = 500;

/** @param {string} topic */
const readNotes = (topic) => savedIds(`read ${topic}`, 100);
/** Reaches the counters of this tab and of others. */
const reading = new BroadcastChannel("read");

/** @type {(topic: string, notes: NostrEvent[]) => void} */
export function markRead(topic, notes) {
	readNotes(topic).add(notes.map(({ id }) => id));
	reading.postMessage(topic);
}

/** @type {(topic: string, signal: AbortSignal, show: (count: number) => void) => void} */
function countUnread(topic, signal, show) {
	function changed() {
		const read = readNotes(topic);
		const seen = notes.events().filter(({ id, pubkey }) => pubkey === load("author") || read.has(id));
		notes.drop(seen.map(({ id }) => id));
		if (notes.ids.size >= MAX_UNREAD) notes.stop();
		show(Math.min(notes.ids.size, MAX_UNREAD));
	}
	const filters = () => [{ kinds: NOTE_KINDS, limit: MAX_UNREAD }];
	const arrived = () => setTimeout(changed, ARRIVAL_DELAY_MS);
	const notes = eventsOf(topic, signal, "unread").query({ filters, changed, arrived }, signal);
	const channel = new BroadcastChannel(reading.name);
	channel.onmessage = ({ data }) => data === topic && notes.ids.size > 0 && notes.read();
	signal.addEventListener("abort", () => channel.close());
}

/** @type {(counts: number[]) => string} Empty if all is read. */
function total(counts) {
	const sum = counts.reduce((a, b) => a + b, 0);
	return sum > 0 ? `${sum}${counts.includes(MAX_UNREAD) ? "+" : ""}` : "";
}

/** @type {(signal: AbortSignal) => (topics: Topic[]) => Map<string, HTMLElement>} Live badges by name, first for private topics. */
export function unreadBadges(signal) {
	/** @type {Map<string, HTMLElement>} */
	const badges = new Map();
	return (topics) => {
		for (const { name } of [...topics.filter((topic) => topic.private), ...topics]) {
			if (badges.has(name) || badges.size >= MAX_TOPICS) continue;
			const element = h("span");
			countUnread(name, signal, (count) => fill(element, count > 0 && badge(`${total([count])} unread`, "unread")));
			badges.set(name, element);
		}
		return badges;
	};
}

/** @type {() => (title: string, topics: Topic[]) => void} Sets the tab's title, with the unread notes of private topics. */
export function tabTitle() {
	/** @type {Map<string, UnreadCounter>} */
	const counters = new Map();
	let text = "";
	function show() {
		const unread = total([...counters.values()].map(({ count }) => count));
		document.title = unread ? `(${unread}) ${text}` : text;
	}
	return (title, topics) => {
		const names = topics.flatMap((topic) => (topic.private ? topic.name : [])).slice(0, MAX_TOPICS);
		for (const [name, { closed }] of counters) {
			if (names.includes(name)) continue;
			closed.abort();
			counters.delete(name);
		}
		for (const name of names.filter((other) => !counters.has(other))) {
			const counter = { count: 0, closed: new AbortController() };
			counters.set(name, counter);
			countUnread(name, counter.closed.signal, (count) => {
				counter.count = count;
				show();
			});
		}
		text = title;
		show();
	};
}
