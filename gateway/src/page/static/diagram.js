// Draws the gateway with what is connected to it, as boxes and arrows or as a list of sentences.
import { h } from "./dom.js";
import { cut } from "./format.js";
import { bdi, link, messageOf, withCode } from "./widgets.js";

const MAX_PROBLEMS = 2;
const MAX_PROBLEM_CHARS = 90;

/** @type {(box: Box) => Child} */
const nameOf = ({ name, target }) => (target ? link(target, bdi(name)) : bdi(name));

/** @type {(problem: Reply.Problem) => string} */
const toneOf = ({ severity }) => (severity === "serious" ? "bad" : "warn");

/** @type {(problem: Reply.Problem) => string} The effect without its cause, which follows after a colon or in brackets. */
const gistOf = ({ effect }) => cut(messageOf(effect.split(/(?<=.{30})(?:[:;] | \()/)[0]), MAX_PROBLEM_CHARS);

/** @type {(box: Box, style?: string) => HTMLElement} The list below the drawing has each problem in full. */
function drawBox(box, style = "") {
	const { detail, problems, isPrivate } = box;
	const more = problems.length - MAX_PROBLEMS;
	const tone = problems.length > 0 ? `has-${toneOf(problems[0])}` : "";
	return h(
		"div",
		{ class: `box ${style} ${tone} ${isPrivate ? "is-private" : ""}` },
		h("strong", {}, nameOf(box)),
		detail && h("span", { class: "muted" }, bdi(detail)),
		problems.slice(0, MAX_PROBLEMS).map((problem) => h("span", { class: toneOf(problem) }, bdi(gistOf(problem)))),
		more > 0 && h("span", { class: "muted" }, `and ${more} more`),
	);
}

/** @type {(flow: Flow) => HTMLElement} */
function drawFlow({ isInward, isOutward, isIdle, label }) {
	const styles = ["line", isInward && "inward", isOutward && "outward", isIdle && "idle"];
	return h("div", { class: "flow" }, h("span", {}, label), h("i", { class: styles.filter(Boolean).join(" ") }));
}

/** @type {(branch: Branch) => HTMLElement} */
const drawBranch = ({ box, flow, beyond }) =>
	h(
		"div",
		{ class: "branch" },
		drawFlow(flow),
		drawBox(box),
		beyond && [drawFlow(beyond.flow), drawBox(beyond.box, beyond.flow.isIdle ? "far idle" : "far")],
	);

/** @type {(flows: Flows) => HTMLElement} */
export const drawing = ({ sources, gateway, topics }) =>
	h(
		"div",
		{ class: "diagram" },
		drawBox(gateway, "center"),
		h("div", { class: "side sources" }, sources.map(drawBranch)),
		h("div", { class: "side topics" }, topics.map(drawBranch)),
	);

/** @type {(flow: Flow) => string} */
function describeFlow({ isInward, isOutward, isIdle, label }) {
	const counts = label && ` (${label})`;
	if (isIdle) return `Nothing flows now${counts}.`;
	if (isInward && isOutward) return `The gateway receives and sends${counts}.`;
	return `The gateway only ${isInward ? "receives" : "sends"}${counts}.`;
}

/** @type {(box: Box, ...rest: Child[]) => HTMLElement} */
const sentence = (box, ...rest) =>
	h(
		"li",
		{},
		h("strong", {}, nameOf(box)),
		box.detail && [": ", bdi(box.detail)],
		". ",
		rest,
		box.problems.map((problem) => h("p", { class: toneOf(problem) }, bdi(withCode(messageOf(problem.effect))))),
	);

/** @type {(branch: Branch) => HTMLElement} */
const describeBranch = ({ box, flow, beyond }) =>
	sentence(
		box,
		beyond && ["It has ", beyond.box.name, beyond.box.detail && [" (", bdi(beyond.box.detail), ")"], ". "],
		describeFlow(beyond?.flow ?? flow),
	);

/** @type {(flows: Flows) => HTMLElement} */
export const textForm = ({ sources, gateway, topics }) =>
	h("ul", { class: "stack" }, sentence(gateway), [...sources, ...topics].map(describeBranch));
