// Says what is connected to the gateway, what flows there, and where each problem is. diagram.js draws it.
import { hostOf, number, plural, size, sum } from "./format.js";

/** More bridges or topics than this become one box. */
const MAX_BOXES = 4;
const MAX_NAMED_NEIGHBORS = 2;

/** @type {[RegExp, string][]} The place of a problem, by its code. Any other is at the gateway itself. */
const PLACES = [
	[/^(stream_|follow_|relay_lost)/, "stream"],
	[/^(topic|mailbox|answers|target|files)_/, "topic"],
	[/^(outbox|delivery)_/, "outbox"],
	[/^(tls|certificate|tunnel|address|drafts|access|inbox)_/, "clients"],
];

/** @type {(problems: Reply.Problem[], place: string, subjects?: string[]) => Reply.Problem[]} */
export const problemsAt = (problems, place, subjects) =>
	problems.filter(
		({ code, subject }) =>
			PLACES.find(([pattern]) => pattern.test(code))?.[1] === place && (!subjects || subjects.includes(subject)),
	);

/** @type {<T>(all: T[]) => T[][]} */
const grouped = (all) => (all.length > MAX_BOXES ? [all] : all.map((one) => [one]));

/** @type {(overview: Overview, status: Status, fromClients: number) => Branch} */
const clientsBranch = ({ clients = 0 }, { problems }, fromClients) => ({
	box: {
		name: "Your clients",
		target: "settings/apps",
		detail: clients > 0 ? plural(clients, "connection") : "none connected",
		problems: problemsAt(problems, "clients"),
	},
	flow: { isInward: true, isOutward: true, isIdle: clients === 0, label: `${number(fromClients)} new` },
});

/** @type {(overview: Overview, status: Status) => Branch} */
const outboxBranch = ({ has_outbox: isOn = false }, { problems }) => ({
	box: {
		name: "Your relays",
		target: "settings",
		detail: `the outbox is ${isOn ? "on" : "off"}`,
		problems: problemsAt(problems, "outbox"),
	},
	flow: { isInward: false, isOutward: isOn, isIdle: !isOn, label: isOn ? "your notes" : "" },
});

/** @type {(connected: number, all: number) => string} */
function connectionOf(connected, all) {
	if (connected === 0) return "not connected";
	return all === 1 ? "connected" : `${connected} of ${all} relays connected`;
}

/** @type {(streams: StreamSettings[], status: Status) => Branch} One timeline or bridge, or many bridges. */
function streamsBranch(streams, { upstreams, problems }) {
	const names = streams.map(({ name }) => name);
	const reports = upstreams.filter(({ name }) => names.includes(name));
	const relays = reports.flatMap((report) => report.relays);
	const connected = relays.filter((relay) => relay.connected_since !== null).length;
	const isPaused = reports.every(({ state }) => state === "paused");

	const isInward = streams.some(({ direction }) => direction !== "up");
	const isOutward = streams.some(({ direction }) => direction !== "down");
	const topics = [...new Set(streams.flatMap((stream) => stream.topics))];
	const counts = [
		isInward && `${number(sum(reports.map((report) => report.new)))}\u00a0new`,
		isOutward && `${number(sum(reports.map((report) => report.sent)))}\u00a0sent`,
	];

	const [first] = streams;
	const own = first.is_timeline ? "Timeline" : first.relays.map(hostOf).join(", ") || first.name;
	const state = isPaused ? "paused" : connectionOf(connected, relays.length);
	const bridged = topics.length > 2 ? plural(topics.length, "topic") : topics.join(", ");
	return {
		box: {
			name: streams.length > 1 ? plural(streams.length, "bridge") : own,
			target: first.is_timeline ? "timeline" : "bridges",
			detail: bridged ? `with ${bridged}; ${state}` : state,
			problems: problemsAt(problems, "stream", names),
		},
		flow: { isInward, isOutward, isIdle: connected === 0, label: counts.filter(Boolean).join(", ") },
	};
}

/** @type {(topics: Topic[], status: Status, peerNames: Strings) => Branch} */
function topicsBranch(topics, { problems }, peerNames) {
	const names = topics.map(({ name }) => name);
	const [first] = topics;
	const isPrivate = first.private;
	const kind = isPrivate ? "private" : "public";

	const neighbors = [...new Set(topics.flatMap((topic) => topic.neighbors.map(({ id }) => id)))];
	const named = neighbors.flatMap((id) => peerNames[id] ?? []).slice(0, MAX_NAMED_NEIGHBORS);
	const isSending = topics.some(({ paused }) => !paused);
	return {
		box: {
			name: topics.length > 1 ? plural(topics.length, `${kind} topic`) : first.name,
			target: topics.length > 1 ? "topics" : `topics/${encodeURIComponent(first.name)}`,
			detail: topics.length > 1 ? "" : `${kind} topic`,
			isPrivate,
			problems: problemsAt(problems, "topic", names),
		},
		flow: { isInward: true, isOutward: isSending, isIdle: false, label: "" },
		beyond: {
			box: {
				name: neighbors.length > 0 ? plural(neighbors.length, "neighbor") : "no neighbors",
				detail: named.join(", ") + (named.length > 0 && named.length < neighbors.length ? ", …" : ""),
				problems: [],
			},
			flow: { isInward: true, isOutward: isSending, isIdle: neighbors.length === 0, label: "" },
		},
	};
}

/** @type {(overview: Overview, status: Status, fromClients: number, peerNames: Strings) => Flows} */
export function flowsOf(overview, status, fromClients, peerNames) {
	const { streams = [], has_owner, has_outbox } = overview;
	const timelines = streams.filter((stream) => stream.is_timeline).map((stream) => [stream]);
	const bridges = grouped(streams.filter((stream) => !stream.is_timeline));
	const sources = [
		clientsBranch(overview, status, fromClients),
		...timelines.map((group) => streamsBranch(group, status)),
		...(has_owner || has_outbox ? [outboxBranch(overview, status)] : []),
		...bridges.map((group) => streamsBranch(group, status)),
	];
	const topics = [true, false]
		.flatMap((isPrivate) => grouped(status.topics.filter((topic) => topic.private === isPrivate)))
		.map((group) => topicsBranch(group, status, peerNames));

	const placed = new Set([...sources, ...topics].flatMap(({ box }) => box.problems));
	const { store, plugins } = status;
	const filters = plugins.length > 0 ? `, ${plural(plugins.length, "plugin").replace(" ", "\u00a0")}` : "";
	const gateway = {
		name: "This gateway",
		detail: `${plural(store.events, "event")}, ${size(store.bytes)}${filters}`,
		problems: status.problems.filter((problem) => !placed.has(problem)),
	};
	return { sources, gateway, topics };
}
