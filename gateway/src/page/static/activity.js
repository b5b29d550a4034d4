// The view of rates, streams, budgets and storage, with backups.
import { request } from "./api.js";
import { fill, h, region } from "./dom.js";
import { amount, duration, number, plural, size } from "./format.js";
import { chart } from "./pictures.js";
import { streamsCard } from "./streams.js";
import {
	bdi,
	button,
	card,
	choices,
	code,
	columns,
	copyable,
	facts,
	muted,
	notice,
	p,
	row,
	signInNotice,
	table,
} from "./widgets.js";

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
export const budgetName = ({ pool, topic }) => [POOLS[pool] ?? pool, topic !== null && [" in ", bdi(topic)]];

/**
 * A budget without a limit and without events says nothing.
 * @type {(used: Reply.BudgetReport["pools"][number]) => boolean}
 */
export const isRelevant = (used) => used.max_bytes !== null || used.bytes > 0;

/** @type {(budgets: Reply.BudgetReport) => Child} */
const budgetTables = ({ pools, topics, kept_events, known_authors, low_disk }) => [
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

/** @type {ViewFactory} */
export function activity(context) {
	const { overview, refresh } = context;
	const isOperator = overview.role === "operator";
	const period = h(
		"select",
		{ "aria-label": "Period", onchange: refresh },
		choices([
			["day", "Last 24 hours"],
			["recent", "Last 15 minutes"],
		]),
	);
	const rates = region(chart);
	const budgets = region(budgetTables);
	const streams = streamsCard(context);

	const [storage, gateway] = [region(facts), region(facts)];
	const result = h("div", { class: "stack", "aria-live": "polite" });
	async function backUp() {
		fill(result, muted("Writing the backup. Keep this page open."));
		const { done } = await request("backup").finally(() => fill(result));
		fill(
			result,
			p(`Saved ${plural(done.events, "event")} (${size(done.bytes)}) on the gateway's machine:`),
			copyable(done.file, "path of the backup"),
			muted(
				`Move it to another disk, and keep it private. Secrets: ${done.secrets}. `,
				code("nostr-gateway restore"),
				" brings it back.",
			),
		);
	}
	return {
		title: "Activity",
		content: [
			card("New events", row(period), rates.element, muted("Stored events are counted from the gateway's last start.")),
			streams.element,
			card("Budgets", budgets.element),
			columns(
				card(
					"Storage",
					storage.element,
					isOperator ? [button("Back up now", backUp), result] : signInNotice("make a backup"),
				),
				card("Gateway", gateway.element),
			),
		],
		async update({ status }) {
			if (!status) return;
			streams.show(status);
			budgets.show(status.budgets);
			storage.show([
				["Events", number(status.store.events)],
				["On disk", size(status.store.bytes)],
				["Folder", status.data_dir],
			]);
			gateway.show([
				["Version", status.version],
				["Running for", duration(status.uptime_s)],
				["Settings", status.config.file ?? "defaults"],
				["Endpoint id", status.endpoint],
			]);
			rates.show((await request("rates"))[period.value]);
		},
	};
}
