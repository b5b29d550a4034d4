// Shows what has become of the user's own note or deletion, and offers to send it to the relays that lack it.
import { ownerCommand } from "./api.js";
import { h, region } from "./dom.js";
import { hostOf, plural } from "./format.js";
import { DELETION } from "./kinds.js";
import { savedIds, writtenHere } from "./storage.js";
import { button, confirm, dialog, messageOf, muted, p, toast, topicLink } from "./widgets.js";

const CHECK_DELAYS_MS = [300, 1000, 3000, 10_000, 30_000, 60_000, 300_000];
const MAX_NAMED_RELAYS = 2;
/** Saved, because only connected gateways can confirm. */
const confirmed = savedIds("confirmed", 1000);
/** Each check asks all neighbors, so they run one at a time. */
let queue = Promise.resolve();

/** Starts the checks of the unsettled notes again. */
export function checkDeliveries() {
	for (const element of document.querySelectorAll(".fate")) element.dispatchEvent(new Event("check"));
}

/** @type {(topic: Reply.TopicReach) => boolean} */
const hasArrived = ({ received, files_lacking, mail = [] }) =>
	received > 0 && !files_lacking && mail.every((reach) => reach.state === "collected");

/** @type {(found: Reply.EventLocation) => string} Empty if it has nothing to do with relays. */
function atRelays({ fate, local, kind, can_send_to: lacking }) {
	const { delivered = [], pending = [], failed = [] } = fate ?? {};
	if (local?.reason === "fetched") return `fetched from ${delivered.map(hostOf).join(", ") || "elsewhere"}`;

	// A deletion is complete only when it is wherever its note may be.
	const tried = [...delivered, ...pending, ...failed];
	const all = new Set([...tried, ...(kind === DELETION && tried.length > 0 ? lacking : [])]).size;
	return all > 0 ? `at ${delivered.length} of ${plural(all, "relay")}` : "";
}

/** @type {(topic: Reply.TopicReach) => string} Where it is in a topic whose members may lack it. */
function inTopic({ private: isPrivate, received, neighbors, paused, files_lacking, mail = [] }) {
	// The rest of these texts is for the terminal.
	if (mail.length > 0) {
		const places = mail.map((reach) => `${reach.name}: ${reach.text.split(/[,;]/)[0]}`);
		return [...places, ...(files_lacking ? ["files wait for a direct connection"] : [])].join(" · ");
	}
	if (received > 0) return "no member has its files yet";
	return paused?.split(/[;:]/)[0] ?? (neighbors === 0 ? `no ${isPrivate ? "member" : "gateway"} online` : "");
}

/** @type {(found: Reply.EventLocation, isConfirmed: boolean) => Summary} */
function summaryOf(found, isConfirmed) {
	const { fate, topics } = found;
	const relays = atRelays(found);
	const isAtRelays = relays !== "" && (found.local !== null || !!fate?.delivered.length);
	const isIncomplete = found.kind === DELETION && found.can_send_to.length > 0;
	const lacksRelays = isIncomplete || (!!fate && fate.pending.length + fate.failed.length > 0);
	const mail = topics.filter((topic) => topic.mail?.length).map(inTopic);

	if (isConfirmed || isAtRelays) {
		const members = isConfirmed && `another ${topics.some((topic) => topic.private) ? "member" : "gateway"} has it`;
		const text = messageOf([relays, members].filter(Boolean).join(" · "));
		return lacksRelays ? { text, tone: "warn" } : { text: `✓ ${text}`, tone: "good" };
	}
	if (mail.length > 0) return { text: mail.join(" · "), tone: "warn" };

	// Clients also publish at relays themselves, which the gateway cannot know.
	const cause = relays || topics.map(inTopic).find(Boolean);
	const onlyHere = writtenHere.has(found.id) ? "Only here" : "Only here, unless your client sent it";
	const state = fate?.is_only_here ? onlyHere : "Unconfirmed";
	return { text: cause ? `${state}: ${cause}` : state, tone: "warn" };
}

/** @type {(found: Reply.EventLocation, isConfirmed: boolean) => boolean} Whether waiting may change the answer. */
const isMoving = ({ topics, deliveries, fate, local }, isConfirmed) =>
	local?.reason === "held" ||
	!!fate?.pending.length ||
	deliveries.some(({ state }) => state === "pending") ||
	(!isConfirmed && topics.some(({ neighbors, mail }) => neighbors > 0 || mail?.length));

/** @param {Reply.StreamVerdict} verdict */
function verdictText({ not_sent, pending_since, is_unknown }) {
	if (not_sent === null) return is_unknown ? "not recorded" : "sent";

	// A pending one may have been sent, and refused or not answered.
	return pending_since === null ? `not sent (${not_sent})` : not_sent;
}

/** @type {(found: Reply.EventLocation) => Child[]} A line for each topic, relay and inbox. */
function linesOf({ local, topics, deliveries, streams, fate }) {
	/** @type {Strings} */
	const places = { inbox: "Inbox of", outbox: "Relays of" };
	const lines = [
		...(local ? [`The gateway does not pass it on: ${local.text}.`] : []),
		...topics.map(({ name, neighbors, received, unknown, mail }) => [
			"Topic ",
			topicLink(name),
			neighbors
				? `: at ${received} of ${plural(neighbors, "neighbor")}${unknown ? `; ${unknown} did not answer` : ""}.`
				: ": no neighbors now. They get it when they connect.",
			mail?.map((reach) => ` Mail for ${reach.name}: ${reach.text}.`),
		]),
		...deliveries.map(
			({ by, to, state, detail }) => `${places[by] ?? "Relay"} ${to}: ${state}${detail ? ` (${detail})` : ""}.`,
		),
		...streams.map((verdict) => `Bridge to ${verdict.url}: ${verdictText(verdict)}.`),
	];
	if (lines.length > 0) return lines;

	const relays = fate?.is_only_here ? "has sent it to no relay" : "has no record of sending it to a relay";
	return [`It is in no topic, and the gateway ${relays}.`];
}

/**
 * Asks the gateway, which asks its neighbors.
 * @type {(id: string) => Promise<Whereabouts>}
 */
export async function whereabouts(id) {
	const found = await ownerCommand("where", { id });
	return { lines: linesOf(found), isComplete: found.topics.every(({ neighbors, received }) => received === neighbors) };
}

/** @type {(relays: string[]) => string} */
function sendLabel(relays) {
	const more = relays.length - MAX_NAMED_RELAYS;
	return `Send to ${relays.slice(0, MAX_NAMED_RELAYS).map(hostOf).join(", ")}${more > 0 ? ` and ${more} more` : ""}`;
}

/** @type {(id: string) => HTMLElement} */
export function fateOf(id) {
	let timer = 0;
	let isSettled = false;

	const shown = region(
		(/** @type {Summary & { relays: string[] }} */ { text, tone, relays }) => [
			button(text, showDetails, { style: `quiet ${tone}` }),
			relays.length > 0 && button(sendLabel(relays), () => askToSend(relays)),
		],
		h("span", { class: "fate", oncheck: () => isSettled || schedule(CHECK_DELAYS_MS) }),
	);

	/** @type {(found: Reply.EventLocation, delays: number[]) => void} */
	function show(found, delays) {
		if (found.topics.some(hasArrived)) confirmed.add([id]);
		const isConfirmed = confirmed.has(id);
		shown.show({ ...summaryOf(found, isConfirmed), relays: found.can_send_to });

		const isDue = isMoving(found, isConfirmed);
		isSettled = isConfirmed && !isDue;
		if (isDue) schedule(delays);
	}

	/** @param {number[]} delays */
	function schedule([delay, ...later]) {
		clearTimeout(timer);
		if (delay) timer = window.setTimeout(() => (queue = queue.then(() => check(later))), delay);
	}

	/** @param {number[]} delays */
	async function check(delays) {
		if (!shown.element.isConnected) return;
		await ownerCommand("where", { id }).then(
			(found) => show(found, delays),
			() => schedule(delays),
		);
	}

	async function showDetails() {
		const found = await ownerCommand("where", { id });
		show(found, CHECK_DELAYS_MS);
		const lines = linesOf(found).map((line) => p(line));
		dialog("Where it is", [lines, muted("The gateway does not know what a client has sent to other relays itself.")]);
	}

	/** @param {string[]} relays The gateway sends it to these, and to no others. */
	function askToSend(relays) {
		const list = h(
			"ul",
			{},
			relays.map((url) => h("li", {}, url)),
		);
		const warning = p("Everyone can then read it at these relays, and they learn your IP address:");
		confirm("Send it?", [warning, list], "Send", async () => {
			const found = await ownerCommand("send", { id, relays }).catch((error) => {
				schedule(CHECK_DELAYS_MS);
				throw error;
			});
			show(found, CHECK_DELAYS_MS);
			toast(found.fate?.pending.length ? "It is being sent." : `It is ${atRelays(found) || "not sent"}.`);
		});
	}

	shown.show({ text: "Checking…", tone: "", relays: [] });
	schedule(CHECK_DELAYS_MS);
	return shown.element;
}
