// The streams from and to other relays: their state; add, pause and remove them.
import { command } from "./api.js";
import { h, region } from "./dom.js";
import { number, sum } from "./format.js";
import { afterPreview, preview } from "./preview.js";
import {
	badge,
	button,
	card,
	checkbox,
	confirm,
	dialog,
	field,
	messageOf,
	muted,
	notice,
	row,
	select,
	signInNotice,
	stack,
	table,
	toast,
} from "./widgets.js";

/** @type {Strings} */
const DIRECTIONS = { down: "receives", up: "sends", both: "receives and sends" };
const HISTORIES = [
	["none", "From now on"],
	["1d", "The last day"],
	["30d", "The last 30 days"],
	["all", "Everything"],
];

/** @type {(stream: Stream, problems: Reply.Problem[]) => Child} */
function stateOf(stream, problems) {
	const connected = stream.relays.filter((relay) => relay.connected_since !== null).length;
	const text = stream.state === "running" ? `${connected} of ${stream.relays.length} connected` : stream.state;
	const own = problems.filter(({ code, subject }) => /^(stream|follow)_/.test(code) && subject === stream.name);
	return [badge(text, connected && own.length === 0 ? "good" : "warn"), own.map(({ effect }) => muted(effect))];
}

/** @type {(topics: Topic[], refresh: Refresh) => void} */
function askToAdd(topics, refresh) {
	/** @param {object} request */
	async function add(request) {
		const { name, warnings } = await command("upstream_add", request);
		if (warnings.length)
			dialog(
				`Added ${name}`,
				warnings.map((text) => notice("warn", messageOf(text))),
			);
		else toast(`Added ${name}.`);
		await refresh();
	}

	/** @param {object} request */
	async function addOrAsk(request) {
		await add(request).catch((error) => {
			if (!error.message.startsWith("cannot connect")) throw error;
			confirm(
				"The relay does not answer",
				`${messageOf(error).replace(/; check the URL.*/, "")}.`,
				"Add it anyway",
				() => add({ ...request, force: true }),
			);
		});
	}

	confirm(
		"Add a stream",
		"A stream copies events between another relay and this gateway. That relay learns your IP address. Without a topic, received events enter none, and all public events are sent.",
		"Add",
		async ({ url, direction, topic, history, kinds, context }) => {
			if (!/^(\d[\d\s,]*)?$/.test(kinds)) throw new Error("Kinds are numbers, like 0, 1, 7.");
			const request = {
				url,
				direction,
				topics: topic ? [topic] : [],
				history,
				context: !!context,
				kinds: kinds.match(/\d+/g)?.map(Number),
			};
			if (direction === "down" && history === "none") return addOrAsk(request);
			confirm("Add this stream?", await preview("upstream_add", request), "Add the stream", () => addOrAsk(request));
		},
		[
			field("Relay", "url", { required: true, placeholder: "wss://relay.example.org" }),
			select("Direction", "direction", [
				["down", "Receive from it"],
				["up", "Send to it"],
				["both", "Receive and send"],
			]),
			select("Topic", "topic", [
				["", "None"],
				...topics.filter((topic) => !topic.private).map(({ name }) => [name, name]),
			]),
			select("Events", "history", HISTORIES),
			field("Kinds (optional)", "kinds", { placeholder: "all; or 0, 1, 7" }),
			checkbox("With profiles and replies", "context", { checked: true }),
		],
	);
}

/** @type {(context: Context) => StatusCard} */
export function streamsCard({ overview, refresh }) {
	const isOperator = overview.role === "operator";
	let topics = overview.status?.topics ?? [];

	/** @type {(stream: Stream) => Child} */
	function controls({ name, state }) {
		const verb = state === "paused" ? "Resume" : "Pause";
		const pause = () => command("upstream_pause", { name }).then(refresh);
		const resume = () =>
			afterPreview(verb, "upstream_resume", { name }, () => command("upstream_resume", { name }).then(refresh));
		const remove = async () =>
			confirm(
				`Remove ${name}?`,
				stack(
					"This takes the stream out of the configuration. The events that it has brought stay.",
					await preview("upstream_remove", { name }),
				),
				"Remove",
				() => command("upstream_remove", { name }).then(refresh),
			);
		return row(
			button(verb, state === "paused" ? resume : pause, {
				about: name,
			}),
			button("Remove", remove, { about: name }),
		);
	}
	const list = region((/** @type {ShownStreams} */ { all, problems }) =>
		table(
			["Stream", "State", "New", "Refused", "Sent", "Waiting", ""],
			all.map((stream) => [
				[stream.name, muted(DIRECTIONS[stream.direction] ?? stream.direction)],
				stateOf(stream, problems),
				...[stream.new, sum(Object.values(stream.refused)), stream.sent].map((count) =>
					h("span", { class: "unbroken" }, number(count)),
				),
				// A stream that does not run has not read the log, so it may select only some of these entries.
				[
					h("span", { class: "unbroken" }, number(stream.waiting)),
					stream.state !== "running" && stream.waiting > 0 && muted("at most"),
				],
				isOperator && controls(stream),
			]),
			"No relay is bridged. A stream copies a relay's events into your topics, or yours to a relay.",
		),
	);
	return {
		element: card(
			"Streams from and to other relays",
			list.element,
			isOperator ? button("Add a stream", () => askToAdd(topics, refresh)) : signInNotice("add streams"),
		),
		show(status) {
			topics = status.topics;
			list.show({ all: status.upstreams, problems: status.problems });
		},
	};
}
