// Writes notes, chat messages and replies. The browser's extension signs them (NIP-07), and they go to one topic, or to "/".
import { attachments } from "./attach.js";
import { hashtagsIn, mentionedIn } from "./content.js";
import { fill, h } from "./dom.js";
import { hostOf } from "./format.js";
import { isHex } from "./keys.js";
import { CHAT, COMMENT, NOTE } from "./kinds.js";
import { allowAuthentication, signer } from "./relay.js";
import { load, save, writtenHere } from "./storage.js";
import { bdi, choices, form, link, muted, notice } from "./widgets.js";

const MAX_NOTIFIED = 20;

/**
 * The notes that an event answers (NIP-10, NIP-22, NIP-C7).
 * @type {(event: NostrEvent) => ThreadPosition}
 */
export function threadOf({ kind, tags }) {
	/** @type {(wanted: string) => string | undefined} */
	const first = (wanted) => tags.find(([name, id]) => name === wanted && isHex(id))?.[1];
	if (kind === COMMENT) return { root: first("E") ?? first("e"), parent: first("e") };
	if (kind === CHAT && first("q")) return { root: first("q"), parent: first("q") };
	const notes = tags.filter(([name, id, , marker]) => name === "e" && isHex(id) && marker !== "mention");
	/** @type {(marker: string) => string | undefined} */
	const marked = (marker) => notes.find((tag) => tag[3] === marker)?.[1];
	const root = marked("root") ?? notes[0]?.[1];
	return { root, parent: marked("reply") ?? marked("root") ?? notes.at(-1)?.[1] };
}

/**
 * Signs an event, and publishes it in the topic. In a private one it is protected (NIP-70), so that relays refuse it
 * from the client of another member.
 * @type {(place: Place, kind: number, tags: string[][], content: string) => Promise<NostrEvent>}
 */
export async function publish({ relay, isPrivate }, kind, tags, content) {
	const event = await signer().signEvent({
		kind,
		created_at: Math.floor(Date.now() / 1000),
		tags: isPrivate ? [...tags, ["-"]] : tags,
		content,
	});
	allowAuthentication();
	save("author", event.pubkey);
	writtenHere.add([event.id]);
	for (const controls of document.querySelectorAll(`[data-author="${event.pubkey}"]`))
		controls.dispatchEvent(new Event("signed"));
	// Without this, the first attempt would be refused, and would be listed under Refused.
	if (isPrivate) await relay.requestChallenge();
	await relay.publish(event);
	return event;
}

/**
 * The tag that puts an answer, a reaction or a deletion into the group of its target (NIP-29).
 * @type {(place: Place, target: NostrEvent) => string[][]}
 */
export function groupTags({ isPrivate }, { tags }) {
	const id = tags.find(([name]) => name === "h")?.[1];
	return isPrivate && id ? [["h", id]] : [];
}

/** @type {(content: string, parent?: NostrEvent) => string[][]} */
function tagsFor(content, parent) {
	const others = parent ? [parent.pubkey, ...parent.tags.filter(([name]) => name === "p").map(([, key]) => key)] : [];
	const keys = [...new Set([...others.slice(0, 1), ...mentionedIn(content), ...others])]
		.filter(isHex)
		.slice(0, MAX_NOTIFIED)
		.map((key) => ["p", key]);
	if (!parent) return keys;
	const { id, kind, pubkey } = parent;
	if (kind === CHAT) return [["q", id, "", pubkey], ...keys];
	if (kind !== NOTE) {
		const scope =
			kind === COMMENT
				? parent.tags.filter(([name]) => /^[AEIKP]$/.test(name))
				: [
						["E", id, "", pubkey],
						["K", String(kind)],
						["P", pubkey],
					];
		return [...scope, ["e", id, "", pubkey], ["k", String(kind)], ...keys];
	}
	const { root } = threadOf(parent);
	return [["e", root ?? parent.id, "", "root"], ...(root ? [["e", parent.id, "", "reply"]] : []), ...keys];
}

/** @type {(place: Place) => Child} Says who gets what is written here. */
function audienceOf({ topic, isPrivate, overview }) {
	if (isPrivate) return ["Private: for the members of ", bdi(topic), ", and their guests and readers."];

	const { streams = [], default_topics: defaults = [], has_outbox: hasOutbox } = overview ?? {};
	const topics = topic ? [topic] : defaults;
	const relays = streams
		.filter((stream) => stream.direction !== "down")
		.filter((stream) => stream.topics.length === 0 || stream.topics.some((name) => topics.includes(name)))
		.flatMap((stream) => stream.relays.map(hostOf));
	const bridged = relays.length > 0 && ` A bridge sends what it selects to ${[...new Set(relays)].join(", ")}.`;
	if (topic) return ["Public, in ", bdi(topic), ".", bridged];

	const shared = topics.length > 0 && [" It goes to ", bdi(topics.join(", ")), ", or to the topics of its hashtags."];
	return [
		["Public.", shared, " "],
		hasOutbox
			? "The outbox sends it to your relays."
			: ["Your relays do not get it: ", link("settings", "the outbox"), " is off."],
		bridged,
	];
}

/**
 * In a room, it writes chat or notes. Until the user chooses or types, that follows the newest message.
 * @param {Place} place
 * @param {(event: NostrEvent) => unknown} posted
 * @param {NostrEvent} [parent]
 * @returns {Composer}
 */
export function composer(place, posted, parent) {
	const text = h("textarea", {
		name: "content",
		rows: 2,
		dir: "auto",
		"aria-label": parent ? "Your reply" : "Your note",
		placeholder: parent ? "Write a reply" : place.room ? "Write a message" : "Write a note",
	});
	// A private draft must not appear in a later public topic with the same name.
	const draft = JSON.stringify(["draft", place.topic, place.isPrivate, parent?.id]);
	text.value = load(draft);
	text.oninput = () => save(draft, text.value);
	const files = attachments(place, draft);
	const mode = h(
		"select",
		{ "aria-label": "Post as" },
		choices([
			["chat", "Chat"],
			["note", "Note"],
		]),
	);
	let isChosen = false;
	let hasFollowed = false;
	const noteWarning = h("span", { hidden: true }, " Group-chat clients show no notes.");
	const showMode = () => (noteWarning.hidden = !place.room || mode.value === "chat");
	mode.onchange = () => {
		isChosen = true;
		showMode();
	};

	/** @param {NostrEvent} [newest] */
	function follow(newest) {
		if (isChosen || (hasFollowed && text.value)) return;
		hasFollowed = true;
		const isChat = !newest || newest.kind === CHAT || (newest.kind !== NOTE && groupTags(place, newest).length > 0);
		mode.value = isChat ? "chat" : "note";
		showMode();
	}

	/** @returns {Destination} */
	function destination() {
		if (parent)
			return { kind: [NOTE, CHAT].includes(parent.kind) ? parent.kind : COMMENT, group: groupTags(place, parent) };
		return place.room && mode.value === "chat" ? { kind: CHAT, group: [["h", place.room]] } : { kind: NOTE, group: [] };
	}
	const hint = muted();
	const missingSigner = notice(
		"warn",
		"To write here, you need a browser extension that signs, such as nos2x or Alby.",
	);
	let shownAudience = "";

	/** Settings change, and an extension can appear after the page has loaded. */
	function update() {
		missingSigner.hidden = !!window.nostr;
		const audience = h("span", {}, audienceOf(place));
		if (audience.textContent !== shownAudience) fill(hint, audience, noteWarning);
		shownAudience = audience.textContent ?? "";
	}
	update();

	const element = form(
		[missingSigner, text, files.element, hint, files.control, place.room && !parent && mode],
		parent ? "Send reply" : "Post",
		async ({ content }) => {
			const { kind, group } = destination();
			const event = await files.send((urls, tags) => {
				if (!content && urls.length === 0) throw new Error("The note is empty.");
				return publish(
					place,
					kind,
					[...group, ...tagsFor(content, parent), ...hashtagsIn(content).map((tag) => ["t", tag]), ...tags],
					[content, ...urls].join("\n").trim(),
				);
			});
			// The user may have gone on typing while the extension asked.
			if (text.value.trim() === content) text.value = "";
			if (load(draft).trim() === content) save(draft, "");
			await posted(event);
		},
	);
	element.classList.add("composer");
	/** @type {(event: Event, data: DataTransfer | null) => void} */
	function attach(event, data) {
		if (!data?.files.length) return;
		event.preventDefault();
		files.add([...data.files]);
	}
	// Office programs copy a picture of the text along with it.
	element.onpaste = (event) => event.clipboardData?.types.includes("text/rtf") || attach(event, event.clipboardData);
	element.ondrop = (event) => attach(event, event.dataTransfer);
	element.ondragover = (event) => (event.dataTransfer?.types.includes("Files") ? event.preventDefault() : undefined);
	text.onkeydown = ({ key, ctrlKey, metaKey }) =>
		key === "Enter" && (ctrlKey || metaKey) ? element.requestSubmit() : undefined;
	text.onfocus = update;
	return { element, follow, update };
}
