// Applies the public entries of mute lists (NIP-51). The private ones are encrypted, and only a client can read them.
import { REPOST_KINDS } from "./kinds.js";

export const MUTE_LIST = 10000;

/**
 * @param {NostrEvent[]} lists
 * @param {string[]} owners Their own notes are never muted.
 * @returns {Mutes}
 */
export function mutesOf(lists, owners) {
	const entries = lists.flatMap(({ tags }) => tags);
	/** @type {(wanted: string) => Set<string>} */
	const values = (wanted) =>
		new Set(entries.flatMap(([name, value]) => (name === wanted && value?.trim() ? value.toLowerCase() : [])));
	const people = values("p");
	const threads = values("e");
	const hashtags = values("t");
	const words = [...values("word")];

	/** @param {NostrEvent} event */
	function isMuted({ id, pubkey, kind, tags, content }) {
		if (owners.includes(pubkey)) return false;
		const isRepost = REPOST_KINDS.includes(kind);
		/** @param {string[]} tag */
		const isMutedTag = ([name, value = ""]) =>
			((name === "e" || name === "E") && threads.has(value)) ||
			(name === "t" && hashtags.has(value.toLowerCase())) ||
			(name === "p" && isRepost && people.has(value));
		const text = isRepost ? "" : content.toLowerCase();
		return people.has(pubkey) || threads.has(id) || tags.some(isMutedTag) || words.some((word) => text.includes(word));
	}
	return { people, isMuted };
}
