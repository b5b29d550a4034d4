// The timeline: the notes of the people that the owners follow, their mentions, their own, or one person's.
import { ownerCommand } from "./api.js";
import { conversation } from "./conversation.js";
import { fill, h, region } from "./dom.js";
import { eventsOf } from "./events.js";
import { number } from "./format.js";
import { bech32, decode, isHex, publicKey } from "./keys.js";
import { CARD_KINDS, CHAT, DELETION, NOTE_KINDS, REPOST_KINDS } from "./kinds.js";
import { MUTE_LIST, mutesOf } from "./mutes.js";
import { person } from "./people.js";
import { timelineCard } from "./timeline-status.js";
import { button, confirm, keyField, muted, notice, stack, tabs } from "./widgets.js";

/** By default, a connection from another machine may have 20,000 values in all its filters. */
const MAX_AUTHORS = 15_000;
const FOLLOW_LIST = 3;
/** Chat belongs to its room. */
const KINDS = [...NOTE_KINDS.filter((kind) => kind !== CHAT), ...CARD_KINDS];
const WITH_REPOSTS = [...KINDS, ...REPOST_KINDS];

/** @type {(argument: string, chosen?: string) => HTMLElement} */
function filterBar(argument, chosen) {
	const askForPerson = () =>
		confirm(
			"One person's notes",
			"You can also click on a name in the timeline.",
			"Show their notes",
			({ key }) => (location.hash = `#/timeline/${bech32("npub", publicKey(key))}`),
			[keyField("Their public key")],
		);
	const named = ["mentions", "mine"].includes(argument) || chosen;
	const bar = tabs("Filter", [
		{ target: "timeline", name: "Following", isCurrent: !named },
		{ target: "timeline/mentions", name: "Mentions", isCurrent: argument === "mentions" },
		{ target: "timeline/mine", name: "Mine", isCurrent: argument === "mine" },
		...(chosen ? [{ target: `timeline/${argument}`, name: person(chosen), isCurrent: true }] : []),
	]);
	if (!chosen) bar.append(button("Person…", askForPerson, { style: "quiet" }));
	return bar;
}

/** @type {ViewFactory} */
export function view(context) {
	const { argument, signal } = context;
	const decoded = decode(argument);
	const chosen = decoded?.isKey ? decoded.hex : undefined;

	/** @type {string[]} */
	let owners = [];
	/** @type {Set<string>} The owners, and the people they follow. */
	let authors = new Set();
	let mutes = mutesOf([], []);
	/** @type {NoteList | undefined} */
	let notes;
	let { overview } = context;

	const status = timelineCard(context);
	const list = stack();
	const excess = region(
		(/** @type {boolean} */ isCut) =>
			isCut && notice("warn", `Only the first ${number(MAX_AUTHORS)} authors are shown.`),
	);
	const followed = () => [...authors].slice(0, MAX_AUTHORS);

	/** @returns {object[]} */
	function filters() {
		const mentions = { kinds: KINDS, "#p": owners };
		if (chosen) return [{ kinds: WITH_REPOSTS, authors: [chosen] }];
		if (argument === "mine") return [{ kinds: [...WITH_REPOSTS, DELETION], authors: owners }];
		return argument === "mentions" ? [mentions] : [{ kinds: WITH_REPOSTS, authors: followed() }, mentions];
	}

	/** @returns {object[]} Of any kind. The timeline also keeps what strangers have answered or were quoted with. */
	function searchFilters() {
		if (chosen) return [{ authors: [chosen] }];
		if (argument === "mine") return [{ authors: owners }];
		return argument === "mentions" ? [{ "#p": owners }] : [{ authors: followed() }, {}];
	}

	/** @type {TimelineOptions} */
	const options = {
		filters,
		searchFilters,
		showsReplies: !chosen && argument !== "mentions",
		compareMatches: (a, b) => Number(authors.has(b.pubkey)) - Number(authors.has(a.pubkey)),
		isMuted: (event) => mutes.isMuted(event),
		// A reply names everyone in its thread, often also its own author.
		isLeftOut: (event) => mutes.isMuted(event) || (argument === "mentions" && owners.includes(event.pubkey)),
	};

	/** @type {ReturnType<TopicEvents["query"]> | undefined} The owners' follow lists (NIP-02) and mute lists. */
	let lists;
	let appliedLists = "";

	function applyLists() {
		const versions = lists?.events().sort((a, b) => a.created_at - b.created_at) ?? [];
		const newest = [...new Map(versions.map((list) => [`${list.kind}:${list.pubkey}`, list])).values()];
		lists?.drop(versions.filter((list) => !newest.includes(list)).map(({ id }) => id));
		const applied = JSON.stringify([owners, newest.map(({ id }) => id)]);
		if (applied === appliedLists) return;
		appliedLists = applied;

		const ofKind = (/** @type {number} */ wanted) => newest.filter(({ kind }) => kind === wanted);
		mutes = mutesOf(ofKind(MUTE_LIST), owners);
		const follows = ofKind(FOLLOW_LIST)
			.flatMap(({ tags }) => tags)
			.filter(([name, key]) => name === "p" && isHex(key) && !mutes.people.has(key));
		authors = new Set([...owners, ...follows.map(([, key]) => key)]);
		excess.show(authors.size > MAX_AUTHORS);
		showNotes();
	}

	function showNotes() {
		if (notes) notes.applyFilters();
		else notes = conversation({ ...context, overview }, { private: false }, options);
		if (!notes.element.isConnected) fill(list, notes.element);
	}

	/** @param {string[]} keys */
	function setOwners(keys) {
		if (keys.length === 0)
			fill(list, muted("There is no owner. Once there is one, the notes of the people they follow appear here."));
		if (keys.join() === owners.join()) return;
		owners = keys;
		appliedLists = "";
		if (keys.length === 0) return lists?.stop();

		// The notes say why the relay refuses, and offer to authenticate.
		const listFilters = () => [{ kinds: [FOLLOW_LIST, MUTE_LIST], authors: owners }];
		if (lists) lists.read();
		else
			lists = eventsOf(undefined, signal).query(
				{ filters: listFilters, changed: applyLists, refused: applyLists },
				signal,
			);
	}

	return {
		content: h(
			"div",
			{ class: "with-side" },
			h("section", { class: "card" }, filterBar(argument, chosen), list),
			stack(status.element, excess.element),
		),
		async update(latest) {
			overview = latest;
			const [reply] = await Promise.all([ownerCommand("list"), status.update()]);
			setOwners(reply.owners.map(({ pubkey }) => pubkey));
			notes?.update(latest);
		},
	};
}
