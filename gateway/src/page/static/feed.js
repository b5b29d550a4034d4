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
/** A relay does not announce that a note was hidden or deleted, so the page reads its notes again. */
const REREAD_MS = 5000;

/**
 * Notes read over the websocket. The event "moderated" on the document makes it read them again.
 * @param {import("./relay.js").Relay} relay
 * @param {AbortSignal} signal
 * @param {FeedOptions} options
 */
export function feed(relay, signal, { filters = () => [{}], item = noteItem, hasSearch, showsNewest } = {}) {
	const list = h("ol", { class: "notes" });
	/** @type {Map<string, {event: NostrEvent, element?: HTMLElement}>} In the order of arrival, which for a search is its rank. */
	const notes = new Map();
	/** @type {Page[]} The last one is shown. */
	let pages = [{ skipped: new Set() }];
	/** @type {NostrEvent[]} */
	let shown = [];
	let [search, burst, renderTimer, rereadTimer, isPaused, end] = ["", 0, 0, 0, false, () => {}];
	const state = region((/** @type {string} */ text) => {
		if (!/^(auth-required|restricted):/.test(text)) return text && muted(text);
		return [
			notice("warn", `The relay refused to show notes (${text}).`),
			button("Authenticate with an extension", () => relay.authenticate()),
		];
	});
	state.element.setAttribute("role", "status");

	function render() {
		clearTimeout(renderTimer);
		[burst, renderTimer] = [0, 0];
		const ordered = [...notes.values()];
		// Within a second, the relay's order decides which notes a page has.
		if (!search) ordered.sort(({ event: a }, { event: b }) => b.created_at - a.created_at || (a.id < b.id ? -1 : 1));
		const hasOlder = !search && ordered.length > PAGE_NOTES;
		for (const { event } of ordered.splice(search ? FOUND_NOTES : PAGE_NOTES + 1)) notes.delete(event.id);
		const visible = hasOlder ? ordered.slice(0, PAGE_NOTES) : ordered;
		shown = visible.map(({ event }) => event);
		replaceIfChanged(
			list,
			visible.map((note) => (note.element ??= item(note.event))),
		);
		if (!search && pages.length === 1 && !document.hidden) showsNewest?.(shown.map(({ id }) => id));
		const found =
			shown.length === FOUND_NOTES ? `The best ${FOUND_NOTES} matches.` : `Found ${shown.length || "nothing"}.`;
		state.show(
			search
				? found
				: shown.length
					? ""
					: pages.length > 1
						? "No older notes."
						: "No notes yet. They appear here as they arrive.",
		);
		[older.hidden, newer.hidden, pause.hidden] = [
			!hasOlder,
			pages.length === 1,
			!!search || pages.length > 1 || (!isPaused && shown.length === 0),
		];
	}

	/** @param {boolean} isPeriodic */
	function read(isPeriodic = false) {
		end();
		clearTimeout(rereadTimer);
		if (document.hidden || signal.aborted || (isPaused && isPeriodic)) return;
		if (!search) rereadTimer = window.setTimeout(read, REREAD_MS, true);
		const { until, skipped } = pages[pages.length - 1];
		/** @type {Set<string> | undefined} What the relay does not send again is gone. */
		let stale = new Set(notes.keys());
		const range = search ? { search, limit: FOUND_NOTES } : { until, limit: PAGE_NOTES + 1 + skipped.size };
		end = relay.subscribe(
			filters().map((filter) => ({ kinds: NOTE_KINDS, ...filter, ...range })),
			{
				event(event) {
					stale?.delete(event.id);
					if (!notes.has(event.id) && !skipped.has(event.id)) notes.set(event.id, { event });
					if (stale) return;
					renderTimer ||= window.setTimeout(render, RENDER_MS);
					if (++burst >= MAX_BURST) end();
				},
				stored() {
					for (const id of stale ?? []) notes.delete(id);
					stale = undefined;
					render();
					if (isPaused) end();
				},
				closed: state.show,
			},
		);
	}

	/** @type {(next: Page[], words?: string) => void} */
	function turnTo(next, words = "") {
		if (next.length !== pages.length || words !== search) notes.clear();
		[pages, search] = [next, words];
		if (element.getBoundingClientRect().top < 0) element.scrollIntoView();
		read();
	}
	const older = button("Older notes", () => {
		const [page, until] = [pages[pages.length - 1], shown.at(-1)?.created_at];
		const skipped = new Set(shown.filter((event) => event.created_at === until).map((event) => event.id));
		if (page.until === until) for (const id of page.skipped) skipped.add(id);
		turnTo([...pages, { until, skipped }]);
	});
	const newer = button("Newer notes", () => turnTo(pages.slice(0, Math.max(1, pages.length - 1))));
	const pause = button("Pause", () => {
		isPaused = !isPaused;
		pause.textContent = isPaused ? "Resume" : "Pause";
		read(true);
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
	document.addEventListener("visibilitychange", () => read(true), { signal });
	document.addEventListener("moderated", () => read(), { signal });
	read();
	return { element, read: () => read(true), showNewest: () => (finder.reset(), turnTo(pages.slice(0, 1))) };
}
