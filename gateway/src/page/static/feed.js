// The notes of a topic or of some authors: live, older ones, and search. What the user is reading does not move.
import { h, region, replaceIfChanged } from "./dom.js";
import { plural } from "./format.js";
import { CARD_KINDS, NOTE_KINDS } from "./kinds.js";
import { noteItem } from "./notes.js";
import { keepPlace } from "./place.js";
import { button, field, form, muted, notice, row, stack } from "./widgets.js";

const PAGE_NOTES = 30;
const FOUND_NOTES = 100;
/** A busy topic must not keep browser and gateway busy: after this many notes between two renderings, the page takes a break. */
const MAX_BURST = 100;
const RENDER_MS = 250;
const BREAK_MS = 5000;
/** A chat that is scrolled less than this counts as being at its newest message. */
const CHAT_SLACK_PX = 40;

/** @type {Page[]} */
const NEWEST = [{ skipped: [] }];

/** @type {(a: NostrEvent, b: NostrEvent) => number} Within a second, the relay's order decides which notes a page has. */
const newestFirst = (a, b) => b.created_at - a.created_at || (a.id < b.id ? -1 : 1);

/**
 * Divides the notes of a page into those that are shown and those that wait. Older notes can fill a page up, because
 * they move nothing.
 * @param {NostrEvent[]} ordered
 * @param {Set<string>} fixed The notes that must stay where they are.
 */
function divide(ordered, fixed) {
	const kept = ordered.filter(({ id }) => fixed.has(id));
	const end = kept.length > 0 ? ordered.indexOf(kept[kept.length - 1]) + 1 : 0;
	const room = Math.max(0, PAGE_NOTES - kept.length);
	return {
		shown: [...kept, ...ordered.slice(end, end + room)],
		waiting: ordered.slice(0, Math.min(end, PAGE_NOTES)).filter(({ id }) => !fixed.has(id)),
		next: ordered.at(end + room),
	};
}

/**
 * @param {TopicEvents} events
 * @param {AbortSignal} signal
 * @param {FeedOptions} options
 */
export function feed(events, signal, options = {}) {
	const { filters = () => [{}], searchFilters, item = noteItem, hasSearch, showsNewest, isLeftOut, isChat } = options;
	let restored = keepPlace(signal, currentPlace);
	/** The last one is shown. */
	let pages = restored?.pages ?? NEWEST;
	let search = restored?.search ?? "";
	let hasOlder = restored?.hasOlder ?? false;
	let shownIds = new Set(restored?.ids);
	/** @type {NostrEvent[]} */
	let shown = [];
	/** @type {Map<string, HTMLElement>} Of the shown notes. */
	let elements = new Map();
	let burst = 0;
	let renderTimer = 0;
	let breakTimer = 0;

	const list = h("ol", { class: "notes", tabindex: -1 });
	const state = region((/** @type {string} */ text) => {
		if (!/^(auth-required|restricted):/.test(text)) return text && muted(text);
		return [
			notice("warn", `The relay refused to show notes (${text}).`),
			button("Authenticate with an extension", () => events.relay.authenticate()),
		];
	});
	state.element.setAttribute("role", "status");

	/** A chat scrolls by itself, from its end. */
	const isScrolled = () => (isChat ? panel.scrollTop < -CHAT_SLACK_PX : list.getBoundingClientRect().top < 0);

	/** New notes appear by themselves only at the end of a chat, and while a short list is not scrolled. */
	const isFixed = () => !search && (!!restored || isScrolled() || (!isChat && shownIds.size >= PAGE_NOTES));

	function render() {
		clearTimeout(renderTimer);
		renderTimer = 0;
		burst = 0;

		const waiting = search ? takeMatches() : takePage();
		shownIds = new Set(shown.map(({ id }) => id));
		const audible = shown.filter((event) => !isLeftOut?.(event));
		elements = new Map(audible.map((event) => [event.id, elements.get(event.id) ?? item(event)]));
		replaceIfChanged(list, isChat ? [...elements.values()].reverse() : [...elements.values()]);

		if (!search && pages.length === 1 && !document.hidden) showsNewest?.(shown);
		state.show(summary());
		showCount(waiting);
		older.hidden = !hasOlder;
		newer.hidden = pages.length === 1;
		restorePlace();
	}

	/** @returns {NostrEvent[]} Those that wait. */
	function takePage() {
		const skipped = new Set(pages[pages.length - 1].skipped);
		const ordered = notes.events().filter(({ id }) => !skipped.has(id));
		const page = divide(ordered.sort(newestFirst), isFixed() ? shownIds : new Set());
		shown = page.shown;

		// Waiting notes can displace the next older one from the relay's answer.
		hasOlder = !!page.next || (hasOlder && page.waiting.length > 0);
		const needed = new Set([...shown, ...page.waiting, page.next]);
		notes.drop(ordered.filter((event) => !needed.has(event)).map(({ id }) => id));
		return page.waiting;
	}

	/** @returns {NostrEvent[]} Nothing waits in a search. */
	function takeMatches() {
		const skipped = new Set(pages[pages.length - 1].skipped);
		shown = notes.events().filter(({ id }) => !skipped.has(id));
		shown.sort(options.compareMatches ?? (() => 0));
		hasOlder = shown.length >= FOUND_NOTES;
		return [];
	}

	/** @returns {Page} */
	function olderNotes() {
		const [page, until] = [pages[pages.length - 1], shown.at(-1)?.created_at];
		const ofLastSecond = shown.filter((event) => event.created_at === until).map(({ id }) => id);
		return { until, skipped: page.until === until ? [...page.skipped, ...ofLastSecond] : ofLastSecond };
	}

	/** @returns {Page} It begins where the first of the filters has ended. Others may have reached further back. */
	function olderMatches() {
		const until = [...shown].sort(newestFirst)[FOUND_NOTES - 1].created_at;
		const passed = new Set(notes.events().flatMap(({ id, created_at }) => (created_at > until ? [id] : [])));
		const seen = [...pages[pages.length - 1].skipped, ...shown.map(({ id }) => id)];
		return { until, skipped: seen.filter((id) => !passed.has(id)) };
	}

	/** @param {NostrEvent[]} waiting */
	function showCount(waiting) {
		const { length } = waiting.filter((event) => !isLeftOut?.(event));
		const text = plural(length, isChat ? "new message" : "new note");
		count.textContent = waiting.length < PAGE_NOTES ? text : text.replace(" ", "+ ");
		count.hidden = length === 0;
	}

	function summary() {
		if (search && hasOlder) return "The best of these matches come first. There may be older ones.";
		if (search && pages.length > 1) return `Found ${elements.size} more.`;
		if (search && elements.size === 0)
			return "Found nothing. It finds whole words; with a star, like cat*, also longer ones.";
		if (search) return `Found ${elements.size}.`;
		if (shown.length > 0 && elements.size === 0) return "All notes of this page are muted, or your own.";
		if (shown.length > 0) return "";
		return pages.length > 1 ? "No older notes." : "No notes yet. They appear here as they arrive.";
	}

	/** @returns {ReadingPlace | undefined} Nothing at the newest notes, where Back shows what is new. */
	function currentPlace() {
		if (restored) return restored;
		if (!search && pages.length === 1 && !isScrolled()) return undefined;

		const edge = isChat ? panel.getBoundingClientRect().top : 0;
		const tops = [...elements].map(([id, element]) => ({ id, top: element.getBoundingClientRect().top - edge }));
		const [anchor] = tops.sort((a, b) => Math.abs(a.top) - Math.abs(b.top));
		return { pages, search, hasOlder, ids: [...shownIds], anchor };
	}

	function restorePlace() {
		const anchor = restored?.anchor;
		restored = undefined;
		const element = elements.get(anchor?.id ?? "");
		if (!anchor || !element) return;

		const edge = isChat ? panel.getBoundingClientRect().top : 0;
		(isChat ? panel : window).scrollBy(0, element.getBoundingClientRect().top - edge - anchor.top);
	}

	function currentFilters() {
		const { until, skipped } = pages[pages.length - 1];
		if (search) {
			const limit = FOUND_NOTES + skipped.length;
			return (searchFilters ?? filters)().map((filter) => ({ ...filter, search, until, limit }));
		}

		const range = { until, limit: PAGE_NOTES + 1 + skipped.length };
		const page = filters().map((filter) => ({ kinds: [...NOTE_KINDS, ...CARD_KINDS], ...filter, ...range }));

		// What the relay does not send again is dropped, also if newer notes have only displaced it.
		return shownIds.size > 0 ? [...page, { ids: [...shownIds] }] : page;
	}

	function arrived() {
		renderTimer ||= window.setTimeout(render, RENDER_MS);
		if (++burst < MAX_BURST) return;
		notes.stop();
		breakTimer = window.setTimeout(resume, BREAK_MS);
	}

	/** Takes new notes, unless the user does not look. */
	function resume() {
		clearTimeout(breakTimer);
		if (document.hidden || signal.aborted) notes.stop();
		else notes.read();
	}

	/** @type {(next: Page[], words?: string) => void} */
	function turnTo(next, words = "") {
		if (next.length !== pages.length || words !== search) notes.drop(notes.ids);
		pages = next;
		search = words;
		shownIds.clear();

		if (isChat) panel.scrollTop = 0;
		else if (element.getBoundingClientRect().top < 0) element.scrollIntoView();
		notes.read();
	}

	/** Reads again after the filters have changed. What no longer matches stays while the user reads it. */
	function applyFilters() {
		if (!isScrolled()) shownIds.clear();
		elements.clear();
		resume();
	}

	const older = button("Older notes", () => turnTo([...pages, search ? olderMatches() : olderNotes()], search));
	const newer = button("Newer notes", () => turnTo(pages.slice(0, Math.max(1, pages.length - 1)), search));
	const showWaiting = () => {
		list.focus({ preventScroll: true });
		turnTo(pages);
	};
	const count = button("", showWaiting, { style: "primary" });
	older.hidden = newer.hidden = count.hidden = true;

	/** @param {Event} event */
	const endSearchIfEmpty = ({ target }) =>
		search && !(/** @type {HTMLInputElement} */ (target).value) && turnTo(NEWEST);
	const words = { type: "search", placeholder: "Search", value: search, oninput: endSearchIfEmpty };
	const finder = form(
		[field("Search notes", "words", words, true)],
		"Search",
		(values) => turnTo(NEWEST, values.words),
		"",
	);
	const searchBar = hasSearch && h("div", { class: "toolbar" }, finder);

	const waitingBar = h("div", { class: "waiting" }, count);
	const panel = h("div", { class: "messages", onscroll: () => count.hidden || isScrolled() || render() });
	if (isChat) panel.append(stack(row(older), state.element, list, row(newer)));
	const element = isChat
		? h("div", {}, panel, waitingBar)
		: stack(searchBar, state.element, h("div", {}, waitingBar, list), row(newer, older));

	const notes = events.query({ filters: currentFilters, changed: render, arrived, refused: state.show }, signal);
	document.addEventListener("visibilitychange", resume, { signal });
	return {
		element,
		/** Of a chat, for the place below its form. */
		searchBar: isChat && searchBar,
		applyFilters,
		/** Lets a note that the user has written appear without waiting. */
		reveal(/** @type {string} */ id) {
			shownIds.add(id);
			resume();
		},
		showNewest() {
			finder.words.value = "";
			turnTo(NEWEST);
		},
	};
}
