// The notes of a topic or of some authors: live, older ones, and search.
import { NOTE_KINDS } from "./compose.js";
import { h, region, replaceIfChanged } from "./dom.js";
import { noteItem } from "./notes.js";
import { button, field, form, muted, notice, row, stack } from "./widgets.js";

const PAGE_NOTES = 30;
const FOUND_NOTES = 100;
/** A busy topic must not keep browser and gateway busy: after this many notes between two renderings, the page takes a break. */
const MAX_BURST = 100;
const RENDER_MS = 250;
const BREAK_MS = 5000;

/**
 * @param {TopicEvents} events
 * @param {AbortSignal} signal
 * @param {FeedOptions} options
 */
export function feed(events, signal, { filters = () => [{}], item = noteItem, hasSearch, showsNewest, isMuted } = {}) {
	const list = h("ol", { class: "notes" });
	/** @type {Map<string, HTMLElement>} Of the shown notes. */
	let elements = new Map();
	/** @type {Page[]} The last one is shown. */
	let pages = [{ skipped: new Set() }];
	/** @type {NostrEvent[]} */
	let shown = [];
	let search = "";
	let burst = 0;
	let renderTimer = 0;
	let breakTimer = 0;
	const state = region((/** @type {string} */ text) => {
		if (!/^(auth-required|restricted):/.test(text)) return text && muted(text);
		return [
			notice("warn", `The relay refused to show notes (${text}).`),
			button("Authenticate with an extension", () => events.relay.authenticate()),
		];
	});
	state.element.setAttribute("role", "status");

	function render() {
		clearTimeout(renderTimer);
		renderTimer = 0;
		burst = 0;
		const { skipped } = pages[pages.length - 1];
		const ordered = notes.events().filter(({ id }) => !skipped.has(id));
		// Within a second, the relay's order decides which notes a page has.
		if (!search) ordered.sort((a, b) => b.created_at - a.created_at || (a.id < b.id ? -1 : 1));
		const hasOlder = !search && ordered.length > PAGE_NOTES;
		notes.drop(ordered.splice(search ? FOUND_NOTES : PAGE_NOTES + 1).map(({ id }) => id));
		shown = hasOlder ? ordered.slice(0, PAGE_NOTES) : ordered;
		const audible = shown.filter((event) => !isMuted?.(event));
		elements = new Map(audible.map((event) => [event.id, elements.get(event.id) ?? item(event)]));
		replaceIfChanged(list, [...elements.values()]);
		if (!search && pages.length === 1 && !document.hidden) showsNewest?.(shown);
		state.show(summary());
		older.hidden = !hasOlder;
		newer.hidden = pages.length === 1;
		pause.hidden = !!search || pages.length > 1 || (!notes.isPaused && shown.length === 0);
	}

	function summary() {
		if (search && shown.length === FOUND_NOTES) return `The best ${FOUND_NOTES} matches.`;
		if (search) return `Found ${elements.size || "nothing"}.`;
		if (shown.length > 0 && elements.size === 0) return "All notes of this page are muted.";
		if (shown.length > 0) return "";
		return pages.length > 1 ? "No older notes." : "No notes yet. They appear here as they arrive.";
	}

	function currentFilters() {
		const { until, skipped } = pages[pages.length - 1];
		const range = search ? { search, limit: FOUND_NOTES } : { until, limit: PAGE_NOTES + 1 + skipped.size };
		return filters().map((filter) => ({ kinds: NOTE_KINDS, ...filter, ...range }));
	}

	function arrived() {
		renderTimer ||= window.setTimeout(render, RENDER_MS);
		if (++burst < MAX_BURST) return;
		notes.stop();
		breakTimer = window.setTimeout(resume, BREAK_MS);
	}

	/** Takes new notes, unless the user has paused them or does not look. */
	function resume() {
		clearTimeout(breakTimer);
		if (document.hidden || signal.aborted || notes.isPaused) notes.stop();
		else notes.read();
	}

	/** @type {(next: Page[], words?: string) => void} */
	function turnTo(next, words = "") {
		if (next.length !== pages.length || words !== search) notes.drop(notes.ids);
		pages = next;
		search = words;
		if (element.getBoundingClientRect().top < 0) element.scrollIntoView();
		notes.read();
	}
	const older = button("Older notes", () => {
		const [page, until] = [pages[pages.length - 1], shown.at(-1)?.created_at];
		const skipped = new Set(shown.filter((event) => event.created_at === until).map((event) => event.id));
		if (page.until === until) for (const id of page.skipped) skipped.add(id);
		turnTo([...pages, { until, skipped }]);
	});
	const newer = button("Newer notes", () => turnTo(pages.slice(0, Math.max(1, pages.length - 1))));
	const pause = button("Pause", () => {
		notes.isPaused = !notes.isPaused;
		pause.textContent = notes.isPaused ? "Resume" : "Pause";
		resume();
	});
	older.hidden = newer.hidden = pause.hidden = true;
	const input = field(
		"Search notes",
		"words",
		{
			type: "search",
			placeholder: "Words",
			oninput: ({ target }) => {
				if (search && !(/** @type {HTMLInputElement} */ (target).value)) turnTo(pages);
			},
		},
		true,
	);
	const finder = form([input], "Search", ({ words }) => turnTo(pages.slice(0, 1), words), "");
	const element = stack(
		h("div", { class: "toolbar" }, hasSearch && finder, pause),
		state.element,
		list,
		row(newer, older),
	);
	const notes = events.query({ filters: currentFilters, changed: render, arrived, refused: state.show }, signal);
	document.addEventListener("visibilitychange", resume, { signal });
	/** Makes the next rendering create all notes again. */
	const forgetItems = () => elements.clear();
	return { element, read: resume, forgetItems, showNewest: () => (finder.reset(), turnTo(pages.slice(0, 1))) };
}
