// The view of held and hidden events, muted authors and bans.
import { command } from "./api.js";
import { excerpt, noteText } from "./content.js";
import { region } from "./dom.js";
import { number, plural, short, sum } from "./format.js";
import { publicKey } from "./keys.js";
import { areMutesInEffect, askToBan, askToUnmute, mutedAuthors, takeBack } from "./moderate.js";
import { mention, person, shortKey } from "./people.js";
import { afterPreview } from "./preview.js";
import { Relay } from "./relay.js";
import {
	aside,
	bdi,
	button,
	card,
	code,
	columns,
	form,
	identifier,
	keyField,
	link,
	muted,
	notice,
	p,
	row,
	spread,
	table,
	time,
	toast,
	topicLink,
} from "./widgets.js";

const SHOWN = 100;

/** @type {(hiding: Reply.Decision) => Child} */
const hiddenBy = ({ topic, plugin, by, reason }) =>
	p(
		by ? mention(by) : plugin ? `plugin ${plugin}` : "you",
		topic !== null && [" in ", topicLink(topic)],
		reason && aside(": ", bdi(reason)),
	);

/** @type {(context: Context) => Card} */
function hiddenCard({ overview, refresh }) {
	/** @type {number[]} Where the pages after the first one begin. */
	const pages = [];

	/** @type {(event: Reply.HiddenEvent, topic: string, moderator: string) => Promise<void>} */
	async function withdraw(event, topic, moderator) {
		const connection = new AbortController();
		const isPrivate = overview.status?.topics.some((joined) => joined.name === topic && joined.private) ?? false;
		await takeBack(
			{ relay: new Relay(topic, connection.signal), topic, isPrivate, isOperator: true },
			event,
			moderator,
		).finally(() => connection.abort());
		toast("Taken back, for everyone who has chosen you.");
		setTimeout(refresh, 500);
	}

	/** @type {(event: Reply.HiddenEvent) => Child[]} */
	function cells(event) {
		const about = short(event.id);
		const { topic, by } = event.hidden.find((hiding) => hiding.by && hiding.topic !== null) ?? {};
		const show = () =>
			command("unhide", { id: event.id }).then(() => (toast("It is shown again, on this gateway."), refresh()));
		return [
			person(event.pubkey),
			[excerpt(event.content), event.kind !== 1 && muted(`kind ${event.kind}`)],
			event.hidden.map(hiddenBy),
			row(
				button("Show", () => afterPreview("Show", "unhide", { id: event.id }, show), { about }),
				window.nostr && topic && by && button("Take back", () => withdraw(event, topic, by), { about }),
			),
		];
	}
	const list = region((/** @type {HiddenPage} */ { total, next, events, page }) => [
		table(
			["Author", "Text", "Hidden by", ""],
			events.map(cells),
			"Nothing is hidden. Each note in a topic has a button to moderate it.",
		),
		(page > 0 || next !== null) &&
			row(
				page > 0 && button("Newer", () => (pages.pop(), refresh())),
				next !== null && button("Older", () => (pages.push(next), refresh())),
				muted(`${plural(total, "event")} in all`),
			),
	]);
	const update = async () =>
		list.show({ ...(await command("hidden", { before: pages.at(-1), limit: 20 })), page: pages.length });
	return { element: card("Hidden", list.element), update };
}

/** @type {ViewFactory} */
export function view(context) {
	const { refresh } = context;
	/** @type {(held: Held, verb: string) => Child} */
	function decide({ event }, verb) {
		const fields = { id: event.id, approve: verb === "Approve" };
		async function run() {
			await command("review_decide", fields);
			toast(fields.approve ? "Approved." : "Rejected.");
			await refresh();
		}
		return button(verb, () => afterPreview(verb, "review_decide", fields, run), { about: short(event.id) });
	}
	const held = region((/** @type {HeldList} */ { lines, total }) => [
		table(
			["Author", "Text", "Held by", ""],
			lines.map((entry) => [
				[person(entry.event.pubkey), muted(time(entry.received_at))],
				// It may be meant for a private topic, so its pictures stay links.
				[
					noteText(entry.event.content, undefined, [], async () => true),
					entry.event.kind !== 1 && muted(`kind ${entry.event.kind}`),
				],
				bdi(entry.reason),
				row(decide(entry, "Approve"), decide(entry, "Reject")),
			]),
			"Nothing is waiting. Plugins can hold events for you to decide.",
		),
		total > lines.length && muted(`${number(total - lines.length)} more are waiting.`),
	]);

	/** @type {(ban: Ban) => Child[]} */
	function cells({ reason, ...target }) {
		const shown = target.key
			? person(target.key)
			: target.event
				? identifier("note", target.event)
				: code(target.address ?? target.peer ?? "");
		const unban = button(
			"Unban",
			async () => {
				await command("unban", target);
				toast("The ban is lifted. Deleted events can come back from neighbors.");
				await refresh();
			},
			{ about: shown.textContent ?? "" },
		);
		return [shown, reason && bdi(reason), unban];
	}
	const banned = region((/** @type {BanList[]} */ lists) => {
		const more = sum(lists.map(({ lines, total }) => total - lines.length));
		return [
			table(
				["Banned", "Reason", ""],
				lists.flatMap(({ lines }) => lines.map(cells)),
				"Nobody is banned.",
			),
			more > 0 && muted(`${number(more)} more; `, code("nostr-gateway banned"), " lists all."),
		];
	});
	const ban = form([keyField("Author to ban")], "Ban", ({ key }, element) =>
		askToBan(publicKey(key), () => (element.reset(), refresh())),
	);
	const hidden = hiddenCard(context);
	const mutes = region((/** @type {{ keys: string[], isInEffect: boolean }} */ { keys, isInEffect }) => [
		keys.length > 0 &&
			!isInEffect &&
			notice(
				"warn",
				"These mutes have no effect now. See blocklist under ",
				link("moderation/plugins", "Plugins"),
				".",
			),
		keys.slice(-SHOWN).map((key) =>
			spread(
				person(key),
				button("Unmute", () => askToUnmute(key, refresh), { about: shortKey(key) }),
			),
		),
		keys.length > SHOWN && muted(`${number(keys.length - SHOWN)} more are in the settings of the plugin blocklist.`),
		keys.length === 0 && muted("Nobody is muted."),
	]);
	return {
		content: [
			card("Held for review", held.element),
			hidden.element,
			columns(card("Muted here", mutes.element), card("Bans", ban, banned.element)),
		],
		isCostly: true,
		async update({ status }) {
			const [review, bans] = await Promise.all([command("review_list"), command("banned")]);
			held.show(review);
			banned.show([bans.banned, bans.banned_events, bans.banned_addresses, bans.banned_peers]);
			// The plugins' view says why the blocklist's settings cannot be read.
			const [keys] = await Promise.all([mutedAuthors().catch(() => []), hidden.update()]);
			mutes.show({ keys, isInEffect: areMutesInEffect(status?.plugins ?? []) });
		},
	};
}
