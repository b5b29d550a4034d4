// The tables of what each budget has used.
import { amount, plural, size } from "./format.js";
import { bdi, muted, notice, table } from "./widgets.js";

/** @type {Strings} */
const POOLS = {
	strangers: "Strangers",
	known: "Known authors",
	messages: "Direct messages",
	clients: "Caches and web pages",
	remote: "Other machines",
	existing: "From version 0.1.0",
};

/** @type {(used: Reply.TopicUse | Reply.PoolUse) => Child} */
const budgetName = ({ pool, topic }) => [POOLS[pool] ?? pool, topic !== null && [" in ", bdi(topic)]];

/**
 * A budget without a limit and without events says nothing.
 * @type {(used: Reply.BudgetReport["pools"][number]) => boolean}
 */
const isRelevant = (used) => used.max_bytes !== null || used.bytes > 0;

/** @type {(budgets: Reply.BudgetReport) => Child} */
export const budgetTables = ({ pools, topics, kept_events, known_authors, low_disk }) => [
	low_disk &&
		notice("warn", "The disk is nearly full. Events of peers, caches and web pages are refused until there is room."),
	table(
		["Budget", "Stored", "Limit", "Burst used"],
		pools
			.filter(isRelevant)
			.map((used) => [
				budgetName(used),
				amount(used.events, used.bytes),
				used.max_bytes === null ? "none" : size(used.max_bytes),
				used.burst === null ? "–" : `${size(used.burst_used ?? 0)} of ${size(used.burst)}`,
			]),
		"",
	),
	table(
		["From peers", "Stored"],
		topics.filter((used) => used.events > 0).map((used) => [budgetName(used), amount(used.events, used.bytes)]),
		"No events of peers count against a budget yet.",
	),
	muted(`${plural(kept_events, "event")} kept outside the budgets; ${plural(known_authors, "known author")}.`),
];
