// The first view of a gateway that is set up: what is connected, what flows, and what needs attention.
import { clientUrl, command, request } from "./api.js";
import { drawing, textForm } from "./diagram.js";
import { h, region } from "./dom.js";
import { flowsOf } from "./flows.js";
import { duration, number, plural, sum } from "./format.js";
import { peerNames } from "./people.js";
import { chart } from "./pictures.js";
import { isSetUp } from "./routes.js";
import { load, save } from "./storage.js";
import {
	button,
	card,
	choices,
	columns,
	copyable,
	disclosure,
	facts,
	link,
	muted,
	notice,
	p,
	signInNotice,
	spread,
} from "./widgets.js";

const DAY_S = 86_400;
/** The places in the counts of a series. */
const [FROM_CLIENTS, REFUSED] = [0, 3];

/** Shows the drawing or its text form, as this browser last chose. */
function diagramCard() {
	/** @type {Flows | undefined} */
	let latest;
	const isText = () => load("overview") === "text";
	const diagram = region((/** @type {[Flows, boolean]} */ [flows, asText]) => (asText ? textForm : drawing)(flows));

	function show(flows = latest) {
		latest = flows;
		toggle.textContent = isText() ? "Show as drawing" : "Show as text";
		if (flows) diagram.show([flows, isText()]);
	}
	const toggle = button("", () => {
		save("overview", isText() ? "" : "text");
		show();
	});
	show();

	const heading = spread(h("h2", {}, "What is connected"), toggle);
	return { element: h("section", { class: "card" }, heading, diagram.element), show };
}

/** @type {ViewFactory} */
export function view({ overview, problems, refresh }) {
	const isOperator = overview.role === "operator";
	const diagram = diagramCard();
	const toReview = region(
		(/** @type {number} */ count) =>
			count > 0 && notice("", link("moderation", `${plural(count, "event waits", "events wait")} for your review`)),
	);

	const periods = [
		["day", "Last 24 hours"],
		["recent", "Last 15 minutes"],
	];
	const period = h("select", { "aria-label": "Period", onchange: refresh }, choices(periods));
	const rates = region(chart);
	const remarks = region((/** @type {[number, string]} */ [refused, start]) => [
		start && muted(`New events are counted since the gateway's start, ${start}.`),
		p(link("moderation/refused", `${number(refused)} refused in 24 hours`)),
	]);
	const details = region(facts);

	return {
		content: [
			!isSetUp(overview) && notice("", "Nothing is set up yet. ", link("start", "Get started")),
			diagram.element,
			toReview.element,
			problems,
			columns(
				h("section", { class: "card" }, spread(h("h2", {}, "New events"), period), rates.element, remarks.element),
				card(
					"Your relay",
					copyable(clientUrl(), "relay URL"),
					p(link("settings/apps", "Connect a client or a phone")),
					p(link("start", "Set up a timeline, a topic or a bridge")),
					disclosure("Details", details.element),
				),
			),
			!isOperator && signInNotice("see owners and held events, or change anything"),
		],
		isCostly: true,
		async update(latest) {
			const { status } = latest;
			if (!status) return;
			details.show([
				["Version", status.version],
				["Running for", duration(status.uptime_s)],
				["Settings", status.config.file ?? "defaults"],
				["Folder", status.data_dir],
				["Endpoint id", status.endpoint],
			]);

			const [series, names] = await Promise.all([request("rates"), peerNames(latest)]);
			const total = (/** @type {number} */ place) => sum(series.day.counts.map((counts) => counts[place]));
			diagram.show(flowsOf(latest, status, total(FROM_CLIENTS), names));
			rates.show(series[period.value]);
			remarks.show([total(REFUSED), status.uptime_s < DAY_S ? `${duration(status.uptime_s)} ago` : ""]);

			if (isOperator) toReview.show((await command("review_list")).total);
		},
	};
}
