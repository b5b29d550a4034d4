// Shows the gateway's list of problems. The page judges nothing itself.
import { command } from "./api.js";
import { h } from "./dom.js";
import { plural } from "./format.js";
import { afterPreview } from "./preview.js";
import { badge, bdi, button, card, code, link, muted, p, row, time, withCode } from "./widgets.js";

/** @type {[RegExp, string][]} The view that has the details, by code. */
const VIEWS = [
	[/^(stream_|relay_lost)/, "bridges"],
	[/^(disk|size|backup)_/, "settings/disk"],
	[/^(plugin|job|download)_/, "moderation/plugins"],
	[/^(review|queue)_/, "moderation"],
	[/^(inbox|list)_/, "settings/owners"],
	[/^(outbox|delivery)_/, "timeline/mine"],
	[/^follow_/, "timeline"],
];

/** @type {(problem: Reply.Problem) => string | undefined} */
function viewOf({ code: name, subject }) {
	if (name.startsWith("stream_") && subject === "timeline") return "timeline";
	if (/^(topic|answers|mailbox)_/.test(name)) return `topics/${encodeURIComponent(subject)}`;
	return VIEWS.find(([pattern]) => pattern.test(name))?.[1];
}

/** @type {(problems: Reply.Problem[]) => string[]} The tone and the text of the badge in the header. */
export function healthOf(problems) {
	if (problems.length === 0) return ["good", "running"];
	const isSerious = problems.some(({ severity }) => severity === "serious");
	return isSerious ? ["bad", plural(problems.length, "problem")] : ["warn", plural(problems.length, "warning")];
}

/** @type {(problem: Reply.Problem, role: Role, refresh: Refresh) => HTMLElement} */
function item(problem, role, refresh) {
	const { severity, since, effect, remedy, subject } = problem;
	const view = viewOf(problem);
	const fields = { code: problem.code, subject };
	const canResolve = problem.is_dismissible && role === "operator";
	/** @type {(text: string, name: "problem_retry" | "problem_dismiss") => HTMLElement} */
	const control = (text, name) =>
		button(text, () => afterPreview(text, name, fields, () => command(name, fields).then(refresh)), { about: subject });
	return h(
		"li",
		{ class: severity },
		p(bdi(withCode(effect.charAt(0).toUpperCase() + effect.slice(1)))),
		muted("Since ", time(since), ". To do: ", withCode(remedy), ": ", code(problem.command)),
		row(
			badge(problem.code, severity === "serious" ? "bad" : "warn"),
			view && link(view, problem.code === "list_shrunk" ? "Restore it" : "Open"),
			canResolve && problem.code === "delivery_failed" && control("Retry", "problem_retry"),
			canResolve && control("Dismiss", "problem_dismiss"),
		),
	);
}

/** @type {(problems: Reply.Problem[], role: Role, refresh: Refresh) => Child} */
export function problemCard(problems, role, refresh) {
	if (problems.length === 0) return p(badge("Nothing needs your attention", "good"));
	const items = problems.map((problem) => item(problem, role, refresh));
	return card("Needs attention", h("ul", { class: "problems" }, items));
}
