// The first view of a gateway that is set up: what needs attention, topics, people and budgets.
import { budgetName, isRelevant } from "./activity.js";
import { clientUrl, command, ownerCommand, request } from "./api.js";
import { h, region } from "./dom.js";
import { number, plural, size, sum } from "./format.js";
import { mention, peerLabel, peerNames, person } from "./people.js";
import { chart } from "./pictures.js";
import { Relay } from "./relay.js";
import { streamProblem } from "./streams.js";
import { topicState } from "./topics.js";
import {
	aside,
	badge,
	bdi,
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

/** @type {(overview: Overview, status: Status, personal: Personal) => Concern[]} */
function concernsOf({ has_owner }, { topics, upstreams, plugins, budgets }, { held, owners }) {
	/** @type {(view: string, text: unknown, key?: string) => Concern[]} */
	const concern = (view, text, key) => (text ? [{ view, text: String(text), key }] : []);
	return [
		concern("activity", budgets.low_disk && "The disk is nearly full, so events of peers are refused."),
		concern("moderation", held && `${plural(held, "event waits", "events wait")} for your review.`),
		topics.map(({ name, state, reason, paused }) =>
			concern(
				`topics/${encodeURIComponent(name)}`,
				state === "failed"
					? `The topic ${name} has failed: ${reason}`
					: paused
						? `Sending in ${name} is paused.`
						: state === "disconnected" && `The topic ${name} has lost its neighbors.`,
			),
		),
		upstreams.map((stream) =>
			concern("activity", streamProblem(stream) && `Stream ${stream.name}: ${streamProblem(stream)}`),
		),
		plugins.map(({ id, state, passes_all }) => {
			const [[name, { cause }]] = Object.entries(state);
			return concern(
				"plugins",
				name === "ready"
					? passes_all && `Plugin ${id}: ${passes_all}.`
					: name !== "disabled" && `Plugin ${id} does not run: ${cause ?? name}`,
			);
		}),
		owners.map(({ pubkey, unfetched_messages: count, inbox, shrunk }) => [
			concern("owners", count && `No client has fetched ${plural(count, "direct message")} for`, pubkey),
			concern("owners", inbox?.problem && "The inbox is closed for", pubkey),
			concern("owners", shrunk?.length && "A list has lost many entries for", pubkey),
		]),
		concern("owners", !has_owner && "This gateway has no owner, so your notes are not kept for good."),
	].flat(3);
}

/** @type {ViewFactory} */
export function overviewView({ overview, signal }) {
	const isOperator = overview.role === "operator";
	const relay = new Relay(undefined, signal);
	const attention = region((/** @type {Concern[]} */ all) =>
		all.length === 0
			? p(badge("Nothing needs your attention", "good"))
			: card(
					"Needs attention",
					h(
						"ul",
						{ class: "concerns" },
						all.map(({ text, view, key }) =>
							h("li", {}, spread(h("span", {}, bdi(text), key && [" ", mention(key)]), link(view, "Open"))),
						),
					),
				),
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
	const people = region((/** @type {People} */ { owners, authors, peers }) => [
		owners.map((key) => spread(person(key), badge("owner", "muted"))),
		h("h3", {}, "Wrote lately"),
		authors.length ? authors.map((key) => p(person(key))) : muted("Nobody else yet."),
		peers.length > 0 && [
			h("h3", {}, "Neighbors"),
			peers.slice(0, SHOWN).map((peer) => p(peerLabel(peer))),
			peers.length > SHOWN && muted(`and ${peers.length - SHOWN} more`),
		],
	]);
	const budgets = region((/** @type {Budgets["pools"]} */ pools) => [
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

	/** @type {() => Promise<Personal>} */
	async function readPersonal() {
		if (!isOperator) return { held: 0, owners: [] };
		const [{ total }, { owners }] = await Promise.all([command("review_list"), ownerCommand("list")]);
		return { held: total, owners };
	}
	return {
		title: "Overview",
		content: [
			attention.element,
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
			/** @type {{day: Series}} */
			const { day } = await request("rates");
			const neighbors = [...new Set(status.topics.flatMap((topic) => topic.neighbors.map(({ id }) => id)))];
			rates.show(day);
			totals.show([
				[status.store.events, "events stored", "activity"],
				[neighbors.length, neighbors.length === 1 ? "neighbor" : "neighbors", "topics"],
				[status.budgets.known_authors, "known authors", "activity"],
				[sum(day.counts.map((counts) => counts[3])), "refused in 24 hours", "refused"],
			]);
			// The access rules may keep notes from the page.
			const [personal, names, notes] = await Promise.all([
				readPersonal(),
				peerNames(latest),
				relay.query({ kinds: [1], limit: RECENT_NOTES }).catch(() => []),
			]);
			attention.show(concernsOf(latest, status, personal));
			const owners = personal.owners.map(({ pubkey }) => pubkey);
			const authors = [...new Set(notes.map(({ pubkey }) => pubkey))]
				.filter((key) => !owners.includes(key))
				.slice(0, SHOWN);
			people.show({ owners, authors, peers: neighbors.map((id) => ({ id, name: names[id] })) });
		},
	};
}
