// The view of bridges: a card for each, with what it selects, its progress and what waits.
import { command } from "./api.js";
import { addBridge, editBridge, requireUnchanged } from "./bridge-form.js";
import { h, region } from "./dom.js";
import { problemsAt } from "./flows.js";
import { duration, hostOf, moment, number, plural, sum } from "./format.js";
import { kindName } from "./kinds.js";
import { mention } from "./people.js";
import { afterPreview, preview } from "./preview.js";
import {
	badge,
	bdi,
	button,
	card,
	code,
	columns,
	confirm,
	facts,
	link,
	messageOf,
	muted,
	notice,
	p,
	row,
	signInNotice,
	stack,
	toast,
	topicLink,
	withCode,
} from "./widgets.js";

const MAX_LISTED = 5;
const ARROWS = {
	down: ["→", "into"],
	up: ["←", "gets events from"],
	both: ["⇄", "exchanges events with"],
};

/** @type {(items: Child[]) => Child} */
const listed = (items) => [
	items.slice(0, MAX_LISTED).map((item, index) => [index > 0 && ", ", item]),
	items.length > MAX_LISTED && ` and ${number(items.length - MAX_LISTED)} more`,
];

/** @type {(bridge: StreamSettings) => Child} */
function titleOf({ relays, topics, direction }) {
	const [arrow, words] = ARROWS[direction];
	return [
		relays.length > 0 ? listed(relays.map(hostOf)) : "The relays of followed people",
		" ",
		h("span", { role: "img", "aria-label": words, class: "arrow" }, arrow),
		" ",
		topics.length > 0 ? listed(topics.map(topicLink)) : "this gateway",
	];
}

/** @type {(filter: SimpleFilter) => Child} */
function selectionOf({ "#t": hashtags, authors, kinds, ...others }) {
	const conditions = [
		hashtags && ["With ", listed(hashtags.map((tag) => bdi(`#${tag}`)))],
		authors && ["By ", listed(authors.map(mention))],
		kinds && ["Kinds: ", listed(kinds.map(kindName))],
		Object.keys(others).length > 0 && ["Matching ", code(JSON.stringify(others))],
	].filter(Boolean);
	return conditions.length > 0 ? conditions.map((condition) => h("div", {}, condition)) : "All events";
}

/** @type {(report: Stream, hasProblem: boolean) => Child} */
function progressOf({ state, reason, relays, fetching }, hasProblem) {
	if (state !== "running") return [badge(state, "warn"), state === "waiting" && [" ", withCode(reason ?? "")]];

	const connected = relays.filter((relay) => relay.connected_since !== null).length;
	const tone = connected > 0 && !hasProblem ? "good" : "warn";
	const remaining = fetching?.remaining_s ? `, ${duration(fetching.remaining_s)} left` : "";
	return [
		badge(`${connected} of ${relays.length} connected`, tone),
		fetching && [
			muted(`Fetching earlier events: ${fetching.percent} %${remaining}`),
			h("progress", { value: fetching.percent, max: 100, "aria-hidden": "true" }),
		],
	];
}

/** @type {(report: Stream) => Child} A pause and a restart set the counters back. */
function countsOf({ direction, new: added, sent, refused, relays, since, state }) {
	if (state === "paused") return "Not counted while it is paused";
	const refusals = [refused, ...relays.map(({ up }) => up?.refused ?? {})].flatMap(Object.values);
	const counts = [
		direction !== "up" && `${number(added)} new`,
		direction !== "down" && `${number(sent)} sent`,
		`${number(sum(refusals))} refused`,
	];
	return `${counts.filter(Boolean).join(", ")}, since ${moment(since)}`;
}

/** @type {(report: Stream) => string} One that does not run has not read the log, so it may select only some of these. */
function waitingOf({ waiting, state }) {
	if (waiting === 0) return "Nothing";
	return `${state === "running" ? "" : "At most "}${plural(waiting, "event")}`;
}

/** @type {(bridge: StreamSettings, report: Stream, refresh: Refresh) => Child} */
function controlsOf(bridge, { state }, refresh) {
	const { name, is_editable } = bridge;
	const pause = () => command("upstream_pause", { name }).then(refresh);
	const resume = () =>
		afterPreview("Resume", "upstream_resume", { name }, async () => {
			await requireUnchanged(bridge);
			await command("upstream_resume", { name });
			await refresh();
		});

	async function remove() {
		const effects = stack(p("The events that it has brought stay."), await preview("upstream_remove", { name }));
		confirm(`Remove the bridge ${name}?`, effects, "Remove", async () => {
			await command("upstream_remove", { name });
			toast(`Removed the bridge ${name}.`);
			await refresh();
		});
	}

	const options = { about: name };
	return [
		row(
			is_editable && button("Edit", () => editBridge(bridge, refresh), options),
			state === "paused" ? button("Resume", resume, options) : button("Pause", pause, options),
			button("Remove", remove, options),
		),
		!is_editable && muted("The form cannot show all its settings. Use ", code("nostr-gateway upstream edit"), "."),
	];
}

/** @type {ViewFactory} */
export function view({ overview, refresh }) {
	const isOperator = overview.role === "operator";
	let latest = overview;

	/** @type {(shown: ShownBridge) => HTMLElement} */
	const bridgeCard = ({ bridge, report, problems }) =>
		card(
			titleOf(bridge),
			facts([
				["Selects", bridge.filter ? selectionOf(bridge.filter) : "Sign in to see it"],
				["Progress", progressOf(report, problems.length > 0)],
				["Events", countsOf(report)],
				["Waiting", waitingOf(report)],
			]),
			problems.map(({ effect, severity }) =>
				notice(
					severity === "serious" ? "bad" : "warn",
					withCode(messageOf(effect)),
					". ",
					link("overview", "What to do"),
				),
			),
			isOperator && controlsOf(bridge, report, refresh),
		);
	const cards = region((/** @type {ShownBridge[]} */ all) =>
		all.length > 0
			? columns(all.map(bridgeCard))
			: card(
					"No relay is bridged",
					muted("A bridge copies a public relay's notes into a topic, or yours to the relay."),
				),
	);

	return {
		controls: isOperator && button("Add a bridge", () => addBridge(latest, refresh), { style: "primary" }),
		content: [cards.element, !isOperator && signInNotice("add and change bridges")],
		update(now) {
			latest = now;
			const { streams = [], status } = now;
			const shown = streams.flatMap((bridge) => {
				const report = status?.upstreams.find(({ name }) => name === bridge.name);
				if (!status || !report || bridge.is_timeline) return [];
				return { bridge, report, problems: problemsAt(status.problems, "stream", [bridge.name]) };
			});
			cards.show(shown);
		},
	};
}
