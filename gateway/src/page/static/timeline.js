// The timeline: turns it on and off, and shows its progress and notes.
import { command, ownerCommand } from "./api.js";
import { NOTE_KINDS, REPOST_KINDS } from "./compose.js";
import { conversation } from "./conversation.js";
import { h, region } from "./dom.js";
import { eventsOf } from "./events.js";
import { number, plural } from "./format.js";
import { isHex, publicKey } from "./keys.js";
import { MUTE_LIST, mutesOf } from "./mutes.js";
import { person } from "./people.js";
import { signer } from "./relay.js";
import {
	badge,
	button,
	card,
	checkbox,
	confirm,
	field,
	form,
	keyField,
	muted,
	notice,
	p,
	row,
	stack,
	withCode,
} from "./widgets.js";

/** By default, a connection from another machine may have 20,000 values in all its filters. */
const MAX_AUTHORS = 15_000;
const FOLLOW_LIST = 3;
const MAX_NAMED_PEOPLE = 20;

/** @type {(topics: string[]) => string} */
const sharingNotice = (topics) =>
	`What you write here also goes to the public ${topics.length === 1 ? "topic" : "topics"} ${topics.join(", ")}, whose members see your IP address.`;

/** @type {(summary: string, people: Reply.NamedAuthors) => Child} */
function namedPeople(summary, { count, keys }) {
	const shown = keys.slice(0, MAX_NAMED_PEOPLE);
	const more = count > shown.length && muted(`and ${number(count - shown.length)} more`);
	const title = h("summary", {}, `${summary}: ${plural(count, "person", "people")}`);
	return count > 0 && h("details", {}, title, stack(shown.map(person), more));
}

/** @type {(now: Reply.Timeline, done: () => unknown) => Child} */
function turnOnForm({ index_relays: indexRelays, outbox: hasOutbox, default_topics: topics }, done) {
	const element = form(
		[
			keyField("Your npub"),
			button("Use my extension's key", async () => (element.key.value = await signer().getPublicKey()), {
				style: "link",
			}),
			muted("This key becomes an owner, who uses all private topics while the port for phones is open."),
			field("A relay that you use (optional)", "relay", { placeholder: "wss://relay.example.org" }),
			muted(
				`Without one, the gateway asks ${indexRelays.join(", ")}. These, and all relays that the people you follow list, learn your key and IP address.`,
			),
			hasOutbox
				? muted("The outbox is on.")
				: checkbox("Outbox: also send my public notes to my relays, and to the people they mention", "outbox"),
			topics.length > 0 && [muted(sharingNotice(topics)), checkbox("Leave the default topics", "leave")],
		],
		"Turn on my timeline",
		({ key, relay, outbox, leave }) =>
			command("timeline_on", {
				key: publicKey(key),
				relays: relay ? [relay] : [],
				outbox: !!outbox,
				leave_default_topics: !!leave,
			}).then(done),
	);
	element.children[0].className = "stack";
	return [
		p(
			"Keep a searchable copy of your notes, your mentions, and the last 30 days of the people you follow. The copies stay here. You become an owner.",
		),
		element,
	];
}

/** @type {(context: Context) => Card} */
export function timelineCard({ refresh }) {
	const open = () => (location.hash === "#/timeline" ? refresh() : (location.hash = "#/timeline"));
	const turnOff = () =>
		confirm("Turn off the timeline?", "Its events, the owners and the outbox stay.", "Turn off", () =>
			command("timeline_off").then(refresh),
		);
	/** @param {string} key */
	async function leaveTopics(key) {
		const { default_topics: kept } = await command("timeline_on", { key, leave_default_topics: true });
		if (kept.length > 0) throw new Error(`A stream uses ${kept.join(", ")}. Remove that stream first.`);
		return refresh();
	}
	const { element, show } = region((/** @type {Reply.Timeline} */ now) =>
		now.state === "off"
			? turnOnForm(now, open)
			: [
					now.keys.map((key) => p(person(key))),
					row(
						badge(now.state, now.state === "live" ? "good" : "warn"),
						`${now.complete} of ${plural(now.relays, "relay")} complete`,
					),
					now.state === "searching" && muted(`Asking ${now.index_relays.join(", ")} for your lists.`),
					muted(
						`${plural(now.authors, "author")}, ${plural(now.new, "new event")}. The outbox is ${now.outbox ? "on" : "off"}.`,
					),
					now.visits.relays > 0 &&
						muted(`${plural(now.visits.relays, "more relay is", "more relays are")} visited daily.`),
					now.not_found && namedPeople("Nothing found", now.not_found),
					now.polled && namedPeople("Only polled", now.polled),
					now.default_topics.length > 0 && [
						muted(sharingNotice(now.default_topics)),
						button("Leave the default topics", () => leaveTopics(now.keys[0])),
					],
					now.problems.map((text) => notice("warn", withCode(text))),
					now.details.map((text) => muted(withCode(text))),
					button("Turn off", turnOff),
				],
	);
	return { element: card("Your timeline", element), update: () => command("timeline_status").then(show) };
}

/** @type {ViewFactory} */
export function timeline(context) {
	const status = timelineCard(context);
	/** @type {Map<string, NostrEvent>} The follow lists (NIP-02) and mute lists, by kind and owner. */
	let lists = new Map();
	let mutes = mutesOf([], []);
	/** @type {string[]} */
	let owners = [];
	/** @type {ReturnType<typeof ownersLists> | undefined} */
	let storedLists;
	const excess = region(
		(/** @type {boolean} */ isCut) =>
			isCut && notice("warn", `Only the first ${number(MAX_AUTHORS)} authors are shown.`),
	);

	function filters() {
		const follows = owners
			.flatMap((key) => lists.get(`${FOLLOW_LIST}:${key}`)?.tags ?? [])
			.filter(([name, key]) => name === "p" && isHex(key) && !mutes.people.has(key));
		const authors = [...new Set([...owners, ...follows.map(([, key]) => key)])];
		excess.show(authors.length > MAX_AUTHORS);
		return [{ kinds: [...NOTE_KINDS, ...REPOST_KINDS], authors: authors.slice(0, MAX_AUTHORS) }, { "#p": owners }];
	}
	/** @type {ReturnType<typeof conversation> | undefined} */
	let notes;

	function ownersLists() {
		/** @param {NostrEvent} list */
		const address = ({ kind, pubkey }) => `${kind}:${pubkey}`;

		function changed() {
			const versions = query.events().sort((a, b) => a.created_at - b.created_at);
			const before = [...lists.values()].map(({ id }) => id).join();
			lists = new Map(versions.map((event) => [address(event), event]));
			mutes = mutesOf(
				[...lists.values()].filter(({ kind }) => kind === MUTE_LIST),
				owners,
			);
			query.drop(versions.filter((event) => lists.get(address(event)) !== event).map(({ id }) => id));
			if ([...lists.values()].map(({ id }) => id).join() !== before) notes?.read();
		}
		const options = { filters: () => [{ kinds: [FOLLOW_LIST, MUTE_LIST], authors: owners }], changed };
		const query = eventsOf(undefined, context.signal).query(options, context.signal);
		return query;
	}
	const list = region((/** @type {string[]} */ keys) => {
		if (keys.length === 0) return muted("Turn on your timeline to see notes here.");
		owners = keys;
		if (storedLists) storedLists.read();
		else storedLists = ownersLists();
		return (notes ??= conversation(context, { private: false }, { filters, isMuted: (event) => mutes.isMuted(event) }))
			.element;
	});
	return {
		title: "Timeline",
		content: h("div", { class: "with-side" }, card("Notes", list.element), stack(status.element, excess.element)),
		async update() {
			await status.update();
			list.show((await ownerCommand("list")).owners.map((/** @type {Owner} */ { pubkey }) => pubkey));
		},
	};
}
