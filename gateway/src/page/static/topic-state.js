// The badges that say what state a topic is in.
import { h, svg } from "./dom.js";
import { plural } from "./format.js";
import { badge } from "./widgets.js";

/** @type {Record<string, [string, string]>} */
const STATES = {
	syncing: ["syncing", "good"],
	rotating: ["changing its secret", "good"],
	alone: ["no neighbors yet", "warn"],
	disconnected: ["lost its neighbors", "warn"],
	failed: ["failed", "bad"],
};

/** @type {(topic: Topic) => Child} */
export function topicState({ state, reason, neighbors, paused }) {
	const [text, tone] = paused
		? ["sending paused", "warn"]
		: state === "joined"
			? [plural(neighbors.length, "neighbor"), "good"]
			: (STATES[state] ?? ["searching", "warn"]);
	return [badge(text, tone), reason && ` ${reason}`];
}

/** @type {(text: string) => HTMLElement} */
export const privateBadge = (text) =>
	h(
		"span",
		{ class: "badge locked" },
		svg(
			"svg",
			{ viewBox: "0 0 12 12", "aria-hidden": "true" },
			svg("path", { d: "M2 5h1V4a3 3 0 0 1 6 0v1h1v6H2zm2.3 0h3.4V4a1.7 1.7 0 0 0-3.4 0z" }),
		),
		text,
	);
