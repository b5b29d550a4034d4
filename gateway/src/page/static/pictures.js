// Draws QR codes, the neighbors of a topic, and rates over time.
import { request } from "./api.js";
import { h, svg } from "./dom.js";
import { cut, moment, number, plural, sum } from "./format.js";

/** The white border that QR readers need, in modules. */
const QUIET_ZONE = 4;
/** Style class and name of each count in a series. */
const COUNTS = [
	["clients", "from clients"],
	["neighbors", "from neighbors"],
	["relays", "from relays and files"],
	["refused", "refused"],
];

/** @type {(text: string, what: string) => Promise<SVGElement>} */
export async function qrCode(text, what) {
	const { rows } = await request("qr", { text });
	const runs = rows.flatMap((row, y) =>
		[...row.matchAll(/1+/g)].map((run) => `M${run.index} ${y}h${run[0].length}v1h-${run[0].length}z`),
	);
	const width = rows.length + 2 * QUIET_ZONE;
	const viewBox = `${-QUIET_ZONE} ${-QUIET_ZONE} ${width} ${width}`;
	const attributes = {
		class: rows.length > 40 ? "qr large" : "qr",
		viewBox,
		role: "img",
		"aria-label": `QR code of ${what}`,
	};
	return svg("svg", attributes, svg("path", { d: runs.join("") }));
}

/**
 * This gateway, with its neighbors in a circle.
 * @type {(peers: (Named & Pick<Reply.Neighbor, "path">)[]) => SVGElement}
 */
export function network(peers) {
	const placed = peers.map((peer, index) => {
		const angle = (2 * Math.PI * index) / peers.length - Math.PI / 6;
		return { peer, x: Math.round(130 * Math.cos(angle)), y: Math.round(80 * Math.sin(angle)) };
	});
	const label = `This gateway and ${plural(peers.length, "neighbor")}`;
	const heights = placed.map(({ y }) => y);
	const [top, bottom] = [Math.min(0, ...heights) - 35, Math.max(10, ...heights) + 35];
	const columns = placed.map(({ x }) => x);
	const middle = (Math.min(0, ...columns) + Math.max(0, ...columns)) / 2;
	return svg(
		"svg",
		{ class: "network", viewBox: `${middle - 190} ${top} 380 ${bottom - top}`, role: "img", "aria-label": label },
		placed.map(({ peer, x, y }) => [
			svg("line", { x2: x, y2: y, class: peer.path }),
			svg("circle", { cx: x, cy: y, r: 10 }),
			svg("text", { x, y: y < 0 ? y - 16 : y + 25 }, cut(peer.name ?? peer.id.slice(0, 8), 14)),
		]),
		svg("circle", { class: "self", r: 15 }),
		svg("text", { y: 32 }, "this gateway"),
	);
}

/**
 * Stacked bars, one for each interval. The legend has the totals as text.
 * @type {(series: Series) => Child}
 */
export function chart({ counts, step_s, start }) {
	const highest = Math.max(...counts.map(sum));
	const layers = COUNTS.map(([style], layer) => {
		const bars = counts.map((count, x) =>
			count[layer] ? `M${x} -${sum(count.slice(0, layer))}h.8v-${count[layer]}h-.8z` : "",
		);
		return svg("path", { class: style, d: bars.join("") });
	});
	const step = step_s < 60 ? `${step_s} seconds` : `${step_s / 60} minutes`;
	const peak = highest ? `At most ${plural(highest, "event")} in ${step}` : "No events in this time";
	const viewBox = `0 -${highest || 1} ${counts.length} ${highest || 1}`;
	return [
		h(
			"figure",
			{},
			h("p", { class: "muted" }, peak),
			svg("svg", { class: "chart", viewBox, preserveAspectRatio: "none", "aria-hidden": "true" }, layers),
			h(
				"p",
				{ class: "muted axis" },
				h("span", {}, moment(start - (counts.length - 1) * step_s)),
				h("span", {}, "now"),
			),
		),
		h(
			"ul",
			{ class: "legend" },
			COUNTS.map(([style, name], layer) =>
				h("li", { class: style }, h("strong", {}, number(sum(counts.map((count) => count[layer])))), ` ${name}`),
			),
		),
	];
}
