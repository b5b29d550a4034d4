// Shows the notes that others answer, quote or repost. They come from the store, because the copy in a repost can be forged.
import { excerpt } from "./content.js";
import { fill, h } from "./dom.js";
import { bodyOf, openText } from "./notes.js";
import { mention, person } from "./people.js";
import { aside, button, muted, time } from "./widgets.js";

/**
 * @param {Relay} relay
 * @param {(note: NostrEvent) => Promise<string | undefined>} standIn What to call a note that must not be shown.
 * @param {OpenNote} openNote
 * @param {boolean} isPrivate Whether the notes are those of a private topic.
 */
export function embeddedNotes(relay, standIn, openNote, isPrivate) {
	/** @type {Map<string, ((note: NostrEvent, standIn?: string) => void)[]>} Read together, in one request. */
	const pending = new Map();

	async function read() {
		const waiting = new Map(pending);
		pending.clear();
		const notes = await relay.query({ ids: [...waiting.keys()] }).catch(() => []);
		notes.forEach(async (note) => {
			const name = await standIn(note);
			for (const show of waiting.get(note.id) ?? []) show(note, name);
		});
	}

	/** @type {(id: string, show: (note: NostrEvent, standIn?: string) => void) => void} */
	function request(id, show) {
		if (pending.size === 0) queueMicrotask(read);
		pending.set(id, [...(pending.get(id) ?? []), show]);
	}

	return {
		/** @type {(id: string) => HTMLElement} One line. */
		answered(id) {
			const line = h("p", { class: "muted quote" }, "Reply to a note that is not here");
			request(id, (note, name) => {
				const text = openText(note);
				fill(line, "Reply to ", name ?? [mention(note.pubkey), text && ": ", excerpt(text)]);
			});
			return line;
		},

		/** @type {(id: string, verb: string) => HTMLElement} */
		whole(id, verb) {
			const block = h("blockquote", { class: "embedded" }, muted(`${verb} a note that is not here`));
			request(id, (note, name) =>
				fill(
					block,
					name
						? muted(`${verb} ${name}`)
						: [
								h("div", { class: "byline" }, person(note.pubkey), aside(time(note.created_at))),
								bodyOf(note, openNote, isPrivate),
								button("Open", () => openNote(id), { about: "the embedded note", style: "link" }),
							],
				),
			);
			return block;
		},
	};
}
