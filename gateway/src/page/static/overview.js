// The first view of a gateway that is set up: what needs attention, topics, people and budgets.
import { budgetName, isRelevant } from "./activity.js";
import { clientUrl, command, ownerCommand, request } from "./api.js";
import { h, region } from "./dom.js";
import { eventsOf } from "./events.js";
import { number, plural, size, sum } from "./format.js";
import { peerLabel, peerNames, person } from "./people.js";
import { chart } from "./pictures.js";
import { topicState } from "./topics.js";
import {
	aside,
	badge,
	card,
	columns,
	copyable,
	link,
	muted,
	p,
	signInNotice,
	spread,
	stack,
	topicLink,
} from "./widgets.js";

const SHOWN = 6;
const RECENT_NOTES = 50;

/** @type {(overview: Overview) => boolean} Someone has chosen an owner, a topic or a stream. Neighbors come by themselves. */
export const isSetUp = ({ status, has_owner }) =>
	!!status &&
	(!!has_owner ||
		status.upstreams.length > 0 ||
		status.topics.some((topic) => topic.private || topic.how !== "config"));

/** @type {ViewFactory} */
export function overviewView({ overview, problems, signal }) {
	const isOperator = overview.role === "operator";
	const toReview = region(
		(/** @type {number} */ count) =>
			count > 0 && p(link("moderation", `${plural(count, "event waits", "events wait")} for your review`)),
	);
	const totals = region(
		(/** @type {[number, string, string][]} */ all) =>
			all.map(([count, text, view]) => link(view, [h("strong", {}, number(count)), ` ${text}`])),
		h("div", { class: "totals" }),
	);
	const topics = region((/** @type {Topic[]} */ all) => [
		all
			.slice(0, SHOWN)
			.map((topic) =>
				spread(
					h("span", {}, topicLink(topic.name), topic.private && [" ", badge("private", "muted")]),
					h("span", {}, topicState(topic)),
				),
			),
		p(link("topics", all.length > SHOWN ? `All ${all.length} topics` : "Join or create a topic")),
	]);
	const people = region((/** @type {People} */ { hasOwner, owners, authors, peers }) => [
		!hasOwner && muted(link("owners", "Add your key as an owner"), ", so that your notes are kept for good."),
		owners.map(({ pubkey, unfetched_messages: count }) => [
			spread(person(pubkey), badge("owner", "muted")),
			count > 0 && muted(`No client has fetched ${plural(count, "direct message")} yet.`),
		]),
		h("h3", {}, "Wrote lately"),
		authors.length ? authors.map((key) => p(person(key))) : muted("Nobody else yet."),
		peers.length > 0 && [
			h("h3", {}, "Neighbors"),
			peers.slice(0, SHOWN).map((peer) => p(peerLabel(peer))),
			peers.length > SHOWN && muted(`and ${peers.length - SHOWN} more`),
		],
	]);
	const budgets = region((/** @type {Reply.BudgetReport["pools"]} */ pools) => [
		pools
			.filter(isRelevant)
			.map((used) =>
				h(
					"div",
					{},
					spread(
						h("span", {}, budgetName(used)),
						aside(size(used.bytes), used.max_bytes !== null && ` of ${size(used.max_bytes)}`),
					),
					used.max_bytes !== null &&
						h("progress", { value: used.bytes, max: used.max_bytes || 1, "aria-hidden": "true" }),
				),
			),
		muted("A full budget removes some of its events. What owners write is always kept."),
	]);
	const rates = region(chart);
	/** @type {Omit<People, "authors"> | undefined} */
	let known;

	function showPeople() {
		const newest = notes.events().sort((a, b) => b.created_at - a.created_at);
		notes.drop(newest.splice(RECENT_NOTES).map(({ id }) => id));
		if (!known) return;
		const owners = known.owners.map(({ pubkey }) => pubkey);
		const authors = [...new Set(newest.map(({ pubkey }) => pubkey))].filter((key) => !owners.includes(key));
		people.show({ ...known, authors: authors.slice(0, SHOWN) });
	}
	// New notes show with the next update, so that the list holds still in a busy topic.
	const arrived = () => notes.ids.size > 2 * RECENT_NOTES && notes.stop();
	const filters = () => [{ kinds: [1], limit: RECENT_NOTES }];
	const notes = eventsOf(undefined, signal).query({ filters, changed: showPeople, arrived }, signal);

	/** @type {() => Promise<Personal>} */
	async function readPersonal() {
		if (!isOperator) return { held: 0, owners: [] };
		const [{ total }, { owners }] = await Promise.all([command("review_list"), ownerCommand("list")]);
		return { held: total, owners };
	}
	return {
		title: "Overview",
		content: [
			problems,
			toReview.element,
			totals.element,
			columns(
				stack(
					card("Topics", topics.element),
					card("Last 24 hours", rates.element),
					card("Your relay", copyable(clientUrl(), "relay URL"), p(link("start", "Connect a client or a phone"))),
				),
				stack(card("People", people.element), card("Budgets", budgets.element)),
			),
			!isOperator && signInNotice("see owners and held events, or change anything"),
		],
		isCostly: true,
		async update(latest) {
			const { status } = latest;
			if (!status) return;
			topics.show(status.topics);
			budgets.show(status.budgets.pools);
			const { day } = await request("rates");
			const neighbors = [...new Set(status.topics.flatMap((topic) => topic.neighbors.map(({ id }) => id)))];
			rates.show(day);
			totals.show([
				[status.store.events, "events stored", "activity"],
				[neighbors.length, neighbors.length === 1 ? "neighbor" : "neighbors", "topics"],
				[status.budgets.known_authors, "known authors", "activity"],
				[sum(day.counts.map((counts) => counts[3])), "refused in 24 hours", "refused"],
			]);
			const [{ held, owners }, names] = await Promise.all([readPersonal(), peerNames(latest)]);
			toReview.show(held);
			known = { hasOwner: !!latest.has_owner, owners, peers: neighbors.map((id) => ({ id, name: names[id] })) };
			if (notes.ids.size > 2 * RECENT_NOTES) notes.read();
			showPeople();
		},
	};
}
