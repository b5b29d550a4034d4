// The notes of a topic or the timeline with their replies and reactions, its threads, and the form for a new note.
import { ownerCommand } from "./api.js";
import { composer, groupTags, publish, threadOf } from "./compose.js";
import { quotedIn } from "./content.js";
import { fill, h, replaceIfChanged } from "./dom.js";
import { embeddedNotes } from "./embedded.js";
import { MAX_EVENTS_EACH, eventsOf } from "./events.js";
import { fateOf } from "./fate.js";
import { feed } from "./feed.js";
import { plural } from "./format.js";
import { isHex } from "./keys.js";
import { CHAT, COMMENT, NOTE_KINDS, REPOST_KINDS } from "./kinds.js";
import { askToModerate } from "./moderate.js";
import { behindWarning, labelOf, noteItem } from "./notes.js";
import { ownControls } from "./own.js";
import { closeOnBack } from "./place.js";
import { markRead } from "./unread.js";
import { takeWelcome } from "./welcome.js";
import { badge, button, dialog, muted, notice, row, stack, toast, topicLink } from "./widgets.js";

const MAX_THREAD_NOTES = 300;
const MAX_INDENT = 3;
const MAX_QUOTES = 2;
const RENDER_MS = 250;
const HELD_RETRY_MS = 1000;
const EMOJIS = ["👍", "❤️", "😂", "🎉", "😮", "😢"];

/**
 * Returns a label unless the note may be answered in public. At "/", the page also gets private notes, and only the gateway can tell.
 * @type {(id: string) => Promise<Child>}
 */
async function restriction(id) {
	const found = await ownerCommand("where", { id, brief: true }).catch(() => {});
	if (!found) return badge("May be private", "warn");
	const { audience, local, topics } = found;
	// Its client may still send it to a private topic.
	if (local?.reason === "held")
		return new Promise((resolve) => setTimeout(() => resolve(restriction(id)), HELD_RETRY_MS));
	const isOpen = audience === "public" || (audience === "local" && local?.reason !== "group");
	return (
		!isOpen &&
		row(
			badge("Private", "warn"),
			topics.map(({ name }) => topicLink(name)),
		)
	);
}

/** @type {(place: Place, event: NostrEvent) => Privacy} */
const privacyOf = (place, { id }) => (place.topic ? place.isPrivate : async () => Boolean(await restriction(id)));

/**
 * Counts the answers to notes.
 * @param {TopicEvents} events
 * @param {FilterFor} filterFor
 * @param {(answer: NostrEvent) => (string | undefined)[]} notesOf
 * @param {(answers: NostrEvent[]) => string} describe
 * @returns {ShowCount} Keeps an element up to date.
 */
function counter(events, filterFor, notesOf, describe) {
	/** @type {Map<string, CountLabel[]>} With their look without answers. */
	const labels = new Map();

	/** @type {(id: string, answers: NostrEvent[]) => void} */
	function show(id, answers) {
		for (const { element, hidden, textContent } of labels.get(id) ?? []) {
			element.hidden = hidden && answers.length === 0;
			element.textContent = answers.length > 0 ? describe(answers) : textContent;
		}
	}
	const answersTo = events.follow({
		filterFor,
		valuesOf: notesOf,
		isShown: (id) => labels.get(id)?.some(({ element }) => element.isConnected) ?? false,
		changed: show,
		forgotten: (id) => labels.delete(id),
		hasLimitEach: true,
	});
	return (id, element) => {
		const others = labels.get(id)?.filter((other) => other.element.isConnected) ?? [];
		labels.set(id, [...others, { element, hidden: element.hidden, textContent: element.textContent }]);
		show(id, answersTo(id));
		return element;
	};
}

/** @type {(events: TopicEvents, filterFor: FilterFor) => ShowCount} */
const replyCounter = (events, filterFor) =>
	counter(
		events,
		filterFor,
		(event) => Object.values(threadOf(event)),
		({ length }) => counted(length, "reply", "replies"),
	);

/** @type {(reactions: NostrEvent[]) => string} Only the newest reaction of each person counts. */
function describeReactions(reactions) {
	const ordered = [...reactions].sort((a, b) => a.created_at - b.created_at);
	const newest = new Map(ordered.map(({ pubkey, content }) => [pubkey, content.length <= 8 ? content : ""]));
	const contents = [...newest.values()];
	const emojis = contents.map((content) =>
		content === "+" ? EMOJIS[0] : /^\p{Extended_Pictographic}\ufe0f?/u.exec(content)?.[0],
	);
	return `${[...new Set(emojis)].slice(0, EMOJIS.length).join("")} ${counted(contents.length, "reaction")}`;
}

/** @type {CountText} */
const counted = (count, one, many = `${one}s`) =>
	count < MAX_EVENTS_EACH ? plural(count, one, many) : `${MAX_EVENTS_EACH}+ ${many}`;

/**
 * A note with the others of its thread. In a topic all come from there, so a reply never answers a note of another audience.
 * @type {(place: Conversation, id: string, isReplying?: boolean) => Promise<void>}
 */
async function openThread(place, id, isReplying) {
	const [chosen] = await place.relay.query({ ids: [id] });
	if (!chosen) throw new Error("This note is not here, or it is hidden.");
	const root = threadOf(chosen).root ?? id;
	const list = h("ol", { class: "notes" });
	const remark = muted();
	/** @type {Map<string, HTMLElement>} */
	const elements = new Map();
	/** @type {HTMLElement | undefined} */
	let reply;
	let renderTimer = 0;

	/** @param {NostrEvent} event */
	function replyTo(event) {
		reply?.remove();
		const posted = (/** @type {NostrEvent} */ answer) => {
			reply?.remove();
			place.replied(answer);
		};
		reply = composer(place, posted, event).element;
		elements.get(event.id)?.append(reply);
		reply.querySelector("textarea")?.focus();
	}

	function render() {
		renderTimer = 0;
		const all = notes.events().sort((a, b) => a.created_at - b.created_at);
		const oldest = all.slice(0, -MAX_THREAD_NOTES).filter((event) => event.id !== root && event.id !== id);
		notes.drop(oldest.map((event) => event.id));
		/** @type {Map<string, NostrEvent[]>} By parent. Notes whose parent is missing are at the top. */
		const children = new Map();
		const shown = all.filter((event) => notes.ids.has(event.id) && !place.isMuted?.(event));
		const shownIds = new Set(shown.map((event) => event.id));
		for (const event of shown) {
			const { parent = "" } = threadOf(event);
			const key = shownIds.has(parent) ? parent : "";
			children.set(key, [...(children.get(key) ?? []), event]);
		}
		/** @type {(parent: string, depth: number) => HTMLElement[]} */
		const below = (parent, depth) =>
			(children.get(parent) ?? []).flatMap((event) => {
				const element =
					elements.get(event.id) ??
					noteItem(event, {
						below: actions(
							place,
							event,
							button("Reply", () => replyTo(event), { about: labelOf(event), style: "quiet" }),
						),
						openNote: (quoted) => openThread(place, quoted),
						isPrivate: privacyOf(place, event),
					});
				elements.set(event.id, element);
				element.dataset.depth = String(Math.min(depth, MAX_INDENT));
				return [element, ...below(event.id, depth + 1)];
			});
		replaceIfChanged(list, below("", 0));
		fill(
			remark,
			!notes.ids.has(root) && "The first note is not here, or it is hidden. ",
			notes.ids.size >= MAX_THREAD_NOTES && `Only the newest ${MAX_THREAD_NOTES} replies are shown.`,
		);
	}

	const replies = [
		{ kinds: NOTE_KINDS, "#e": [root, id] },
		{ kinds: [COMMENT], "#E": [root] },
		{ kinds: [CHAT], "#q": [root, id] },
	];
	const filters = () => [{ ids: [root, id] }, ...replies.map((filter) => ({ ...filter, limit: MAX_THREAD_NOTES }))];
	const closed = new AbortController();

	function open() {
		const element = dialog(place.isPrivate ? "Private thread" : "Thread", [remark, list]);
		element.classList.add("thread");
		closeOnBack();
		element.addEventListener("close", () => closed.abort());
		elements.get(id)?.scrollIntoView({ block: "nearest" });
		if (isReplying) replyTo(chosen);
	}

	function changed() {
		render();
		if (!list.isConnected) open();
	}
	const arrived = () => (renderTimer ||= window.setTimeout(render, RENDER_MS));
	const notes = place.events.query({ filters, changed, arrived, refused: toast }, closed.signal);
}

/** @type {(place: Conversation, event: NostrEvent, ...controls: Child[]) => HTMLElement} */
function actions(place, event, ...controls) {
	const element = h("div", { class: "actions" });
	const react = () => {
		const picker = dialog(
			"React",
			row(
				EMOJIS.map((emoji, index) =>
					button(emoji, async () => {
						await publish(
							place,
							7,
							[["e", event.id], ["p", event.pubkey], ["k", String(event.kind)], ...groupTags(place, event)],
							index ? emoji : "+",
						);
						picker.close();
					}),
				),
			),
			"Cancel",
		);
		picker.classList.add("emojis");
	};
	const about = labelOf(event);
	const answers = NOTE_KINDS.includes(event.kind) && [controls, button("React", react, { about, style: "quiet" })];
	const all = () => [
		answers,
		place.countReactions?.(event.id, h("span", { class: "muted" })),
		place.isOperator && button("Moderate", () => askToModerate(place, event), { about, style: "quiet last" }),
		ownControls(place, event),
	];

	// The style sheet hides the note while this is empty.
	if (place.topic) fill(element, all());
	else restriction(event.id).then((label) => fill(element, label ? [label, ownControls(place, event, false)] : all()));
	return element;
}

/** @type {(context: Context, topic: ShownTopic, timeline?: TimelineOptions) => NoteList} */
export function conversation({ overview, signal }, { name, private: isPrivate }, timeline) {
	const events = eventsOf(name, signal);
	const { relay } = events;
	const countReplies = replyCounter(events, (ids) => ({ kinds: NOTE_KINDS, "#e": ids }));
	const countChatReplies = replyCounter(events, (ids) => ({ kinds: [CHAT], "#q": ids }));
	// Clients send their reactions to "/", from where they enter other topics.
	const allEvents = eventsOf(undefined, signal);
	const everywhere = allEvents.relay;
	const countReactions = counter(
		allEvents,
		(ids) => ({ kinds: [7], "#e": ids }),
		({ tags, content }) => (content === "-" ? [] : [tags.filter(([tag]) => tag === "e").at(-1)?.[1]]),
		describeReactions,
	);
	const isOperator = overview.role === "operator";
	const owners = isOperator
		? ownerCommand("list").then(
				(reply) => reply.owners,
				() => [],
			)
		: undefined;
	const isMuted = timeline?.isMuted;
	const room = overview.rooms?.find(({ topic }) => topic === name)?.id;
	/** @type {Conversation} */
	const place = {
		relay,
		events,
		overview,
		topic: name,
		room,
		isPrivate,
		isOperator,
		owners,
		countReactions,
		isMuted,
		replied: ({ id }) => timeline?.showsReplies !== false && notes.reveal(id),
		deleted: ({ id }) =>
			fill(receipt, notice("", "Deleted here. The deletion: ", isOperator ? fateOf(id) : "published")),
	};
	const receipt = h("div", { class: "stack receipt", role: "status" });

	/** @type {(note: NostrEvent) => Promise<string | undefined>} */
	async function standIn(note) {
		if (isMuted?.(note)) return "a muted note";
		return !name && (await restriction(note.id)) ? "a private note" : undefined;
	}
	const embedded = embeddedNotes(relay, standIn, (id) => openThread(place, id), isPrivate);

	/** @type {DrawEvent} */
	function repostItem(event) {
		const id = event.tags.find(([tag, value]) => tag === "e" && isHex(value))?.[1];
		const original = () => (id ? embedded.whole(id, "Reposted") : muted("Reposted a note that is not here"));
		return noteItem(event, {
			below: [behindWarning(event, original), h("div", { class: "controls" }, ownControls(place, event, false))],
			hasText: false,
			hasAuthorLink: !name,
		});
	}

	/** @type {DrawEvent} */
	function item(event) {
		if (REPOST_KINDS.includes(event.kind)) return repostItem(event);
		const { parent } = NOTE_KINDS.includes(event.kind) ? threadOf(event) : {};
		const thread = button("Thread", () => openThread(place, event.id), { style: "quiet" });
		thread.hidden = !parent;
		(event.kind === CHAT ? countChatReplies : countReplies)(event.id, thread);
		const reply = button("Reply", () => openThread(place, event.id, true), {
			about: labelOf(event),
			style: "quiet",
		});
		const quoted = timeline ? quotedIn(event).filter((id) => id !== parent) : [];
		const isOutside = room && event.kind === CHAT && !groupTags(place, event).some(([, id]) => id === room);
		return noteItem(event, {
			above: [
				isOutside && muted("Written outside this room. Its author's client may show only your replies."),
				parent && embedded.answered(parent),
			],
			attached: () => quoted.slice(0, MAX_QUOTES).map((id) => embedded.whole(id, "Quotes")),
			below: actions(place, event, reply, thread),
			hasAuthorLink: !name,
			openNote: (id) => openThread(place, id),
			isPrivate: privacyOf(place, event),
		});
	}
	const draft = composer(place, posted);
	const welcome = takeWelcome();
	const notes = feed(events, signal, {
		...timeline,
		item,
		hasSearch: true,
		isChat: isPrivate,
		showsNewest(shown) {
			welcome?.show(shown.length > 0);
			if (name) markRead(name, shown);
			draft.follow(shown[0]);
		},
	});
	const offer = stack();

	/**
	 * A profile that was brought from other relays is not shared, so members would see only the npub.
	 * @type {(author: string) => Promise<void>}
	 */
	async function offerProfile(author) {
		const [[profile], [shared]] = await Promise.all(
			[everywhere, relay].map((source) => source.query({ kinds: [0], authors: [author] })),
		);
		fill(
			offer,
			profile &&
				!shared &&
				notice(
					"",
					"The others may not know your name, because your profile is not in this topic. ",
					button("Publish it here", () => relay.publish(profile).then(() => fill(offer)), { style: "link" }),
				),
		);
	}
	/** @type {(event: NostrEvent) => void} */
	function posted({ pubkey }) {
		notes.showNewest();
		offerProfile(pubkey).catch(() => {});
	}

	// In a room, the form comes after all messages, so the keyboard gets a shortcut.
	const toForm = button("Skip to the form", () => draft.element.querySelector("textarea")?.focus(), { style: "skip" });
	const parts = isPrivate
		? [toForm, notes.element, receipt, offer, draft.element, notes.searchBar]
		: [draft.element, offer, receipt, notes.element];
	return {
		element: stack(welcome?.element, parts),
		applyFilters: notes.applyFilters,
		update(latest) {
			place.overview = latest;
			draft.update();
		},
	};
}
