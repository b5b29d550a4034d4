// The form that adds or changes a bridge. Nothing is sent before the user has seen the preview.
import { command, request } from "./api.js";
import { h } from "./dom.js";
import { bech32, publicKey } from "./keys.js";
import { kindName } from "./kinds.js";
import { preview } from "./preview.js";
import {
	STAY_OPEN,
	checkbox,
	confirm,
	dialog,
	disclosure,
	field,
	messageOf,
	muted,
	notice,
	row,
	select,
	toast,
	withCode,
} from "./widgets.js";

const DIRECTIONS = [
	["down", "From the relay into the topic"],
	["up", "From the topic to the relay"],
	["both", "Both ways"],
];
const HISTORIES = [
	["none", "None: only new events"],
	["1d", "The last day"],
	["30d", "The last 30 days"],
	["all", "All"],
];
const OFFERED_KINDS = [1, 1111, 6, 7, 20, 30023, 0];
const MAX_KIND = 65_535;

/** @type {(text: string, what: string) => string[]} */
function entriesOf(text, what) {
	const entries = text.split(/[\s,#]+/).filter(Boolean);
	// An empty list would select everything.
	if (text && entries.length === 0) throw new Error(`Check the ${what}, or leave the field empty.`);
	return [...new Set(entries)];
}

/** @type {(text: string) => number} */
function kindOf(text) {
	if (!/^\d+$/.test(text) || Number(text) > MAX_KIND) throw new Error("Other kinds are numbers, like 9802, 1068.");
	return Number(text);
}

/** @type {(filter: SimpleFilter) => { elements: Child, read: (values: Strings) => SimpleFilter }} */
function selectionFields(filter) {
	const { "#t": hashtags = [], authors = [], kinds = [] } = filter;
	const typed = {
		hashtags: hashtags.map((tag) => `#${tag}`).join(" "),
		people: authors.map((key) => bech32("npub", key)).join(" "),
		others: kinds.filter((kind) => !OFFERED_KINDS.includes(kind)).join(", "),
	};
	const boxes = OFFERED_KINDS.map((kind) =>
		checkbox(messageOf(`${kindName(kind)}s`), `kind ${kind}`, { checked: kinds.includes(kind) }),
	);
	const kindChoice = disclosure(
		"Only some kinds",
		h("div", { class: "checks" }, boxes),
		field("Other kinds", "others", { value: typed.others, placeholder: "9802, 1068" }),
	);
	kindChoice.open = kinds.length > 0;

	/** @param {Strings} values A condition that the user has not touched stays exactly as it is. */
	function read(values) {
		/** @type {<T>(list: T[]) => T[] | undefined} */
		const unlessEmpty = (list) => (list.length > 0 ? list : undefined);
		const chosen = { ...filter };
		if (values.hashtags !== typed.hashtags) {
			const tags = entriesOf(values.hashtags, "hashtags");
			chosen["#t"] = unlessEmpty(tags.map((tag) => (hashtags.includes(tag) ? tag : tag.toLowerCase())));
		}
		if (values.people !== typed.people) chosen.authors = unlessEmpty(entriesOf(values.people, "people").map(publicKey));

		const ticked = OFFERED_KINDS.filter((kind) => `kind ${kind}` in values);
		const all = [...new Set([...ticked, ...entriesOf(values.others, "kinds").map(kindOf)])];
		if (all.length !== kinds.length || all.some((kind) => !kinds.includes(kind))) chosen.kinds = unlessEmpty(all);
		return chosen;
	}

	const elements = [
		field("Only these hashtags (optional)", "hashtags", { value: typed.hashtags, placeholder: "#cats #kittens" }),
		field("Only these people (optional)", "people", { value: typed.people, placeholder: "npub1… npub1…" }),
		kindChoice,
	];
	return { elements, read };
}

/**
 * The fields of a new bridge. The first one needs a topic and some history, so that its notes can be seen to arrive.
 * @type {(overview: Overview, options?: { isFirst?: boolean }) => BridgeFields}
 */
export function bridgeFields({ status }, { isFirst = false } = {}) {
	const joined = (status?.topics ?? []).filter((topic) => !topic.private);
	const selection = selectionFields({});
	const elements = [
		field("Relay", "url", { required: true, placeholder: "wss://relay.example.org" }),
		field("Topic", "topic", { list: "joined-topics", required: isFirst, placeholder: "cats" }),
		h(
			"datalist",
			{ id: "joined-topics" },
			joined.map(({ name }) => h("option", { value: name })),
		),
		muted(
			"A new name makes a public topic.",
			!isFirst && " Without one, what arrives enters no topic, and all public events are sent.",
		),
		row(
			select("Direction", "direction", DIRECTIONS),
			select("Earlier events", "history", HISTORIES, isFirst ? "1d" : "none"),
		),
		selection.elements,
		checkbox("With their authors' profiles, and replies", "context", { checked: true }),
	];

	/** @param {Strings} values */
	const read = (values) => ({
		url: values.url,
		direction: values.direction,
		topics: values.topic ? [values.topic] : [],
		history: values.history,
		context: !!values.context,
		filter: JSON.stringify(selection.read(values)),
	});
	return { elements, read };
}

/** @type {(title: string, warnings: string[]) => void} */
function showReceipt(title, warnings) {
	if (warnings.length === 0) return toast(`${title}.`);
	dialog(
		title,
		warnings.map((text) => notice("warn", withCode(messageOf(text)))),
	);
}

/** @type {(bridge: object, added: () => unknown, prepare?: () => unknown) => Promise<void>} */
export async function askToAdd(bridge, added, prepare) {
	/** @param {object} fields */
	async function add(fields) {
		await prepare?.();
		const { name, warnings } = await command("upstream_add", fields);
		await added();
		showReceipt(`Added the bridge ${name}`, warnings);
	}

	const addOrAsk = () =>
		add(bridge).catch((error) => {
			if (!error.message.startsWith("cannot connect")) throw error;
			const why = `${messageOf(error).replace(/; check the URL.*/, "")}.`;
			confirm("The relay does not answer", why, "Add it anyway", () => add({ ...bridge, force: true }));
		});

	const effects = [await preview("upstream_add", bridge), muted("The relay learns your IP address.")];
	confirm("Add this bridge?", effects, "Add the bridge", addOrAsk, [], "Back");
}

/**
 * Opens a form whose button leads to a preview. The form stays behind that, so that "Back" keeps what was typed.
 * @type {(title: string, fields: Child, ask: (values: Strings, close: () => void) => Promise<void>) => void}
 */
function openForm(title, fields, ask) {
	const element = confirm(title, "", "Preview", (values) => ask(values, () => element.close()).then(() => STAY_OPEN), [
		fields,
	]);
}

/** @type {(overview: Overview, refresh: Refresh) => void} */
export function addBridge(overview, refresh) {
	const { elements, read } = bridgeFields(overview);
	openForm("Add a bridge", elements, (values, close) =>
		askToAdd(read(values), () => {
			close();
			return refresh();
		}),
	);
}

/** @param {StreamSettings} bridge As a dialog shows it. Another tab or the terminal may have changed it since. */
export async function requireUnchanged(bridge) {
	const { streams = [] } = await request("overview");
	const latest = streams.find(({ name }) => name === bridge.name);
	if (JSON.stringify(latest) !== JSON.stringify(bridge))
		throw new Error("This bridge was changed elsewhere. Close this, look at its card, and try again.");
}

/** @type {(bridge: StreamSettings, refresh: Refresh) => void} */
export function editBridge(bridge, refresh) {
	const { name, direction, history, filter } = bridge;
	const [relay] = bridge.relays;
	const selection = selectionFields(filter ?? {});
	const histories = [["", `As it is${history ? ` (${history})` : ""}`], ...HISTORIES];
	const fields = [
		field("Relay", "url", { required: true, value: relay }),
		row(select("Direction", "direction", DIRECTIONS, direction), select("Earlier events", "history", histories)),
		selection.elements,
	];

	openForm(`Edit ${name}`, fields, async (values, close) => {
		await requireUnchanged(bridge);
		const edit = {
			name,
			urls: values.url === relay ? [] : [values.url],
			direction: values.direction,
			history: values.history || undefined,
			filter: JSON.stringify(selection.read(values)),
		};
		const effects = await preview("upstream_edit", edit);
		if (!effects.hasChildNodes()) throw new Error("The bridge has these settings already.");

		async function save() {
			await requireUnchanged(bridge);
			const { warnings } = await command("upstream_edit", edit);
			close();
			await refresh();
			showReceipt(`Changed the bridge ${name}`, warnings);
		}
		confirm("Change this bridge?", effects, "Change the bridge", save, [], "Back");
	});
}
