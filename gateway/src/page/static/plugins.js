// The view of plugins, with their verdicts and logs; install and update the shipped ones, change settings, turn them on and off.
import { command } from "./api.js";
import { h, region } from "./dom.js";
import { cut, number } from "./format.js";
import { editPlugin } from "./plugin-settings.js";
import { afterPreview } from "./preview.js";
import {
	badge,
	button,
	card,
	checkbox,
	code,
	confirm,
	copyable,
	dialog,
	messageOf,
	muted,
	notice,
	p,
	row,
	signInNotice,
	spread,
	stack,
	table,
	time,
	toast,
} from "./widgets.js";

/** @type {Record<string, [string, string]>} */
const STATES = { ready: ["on", "good"], disabled: ["off", "muted"] };
/** @type {Strings} */
const GRANTS = {
	lookup: "read stored events",
	kv: "keep its own data",
	hiding: "hide stored events, and read those of private topics",
	"known-authors": "have events of its authors fetched and kept",
	queries: "see, refuse and narrow the queries of clients",
	downloads: "read files from the URLs that you set",
	http: "send requests to any public address",
	"private-data": "get private and local data",
};
/** @type {Strings} */
const ACTIONS = {
	"reject-query": "reject a query",
	"narrow-query": "narrow a query",
	"reject-visit": "reject a visit",
};
const MAX_LOG_ENTRIES = 200;

/** @type {(counts: Record<string, number>) => string} */
const tally = (counts) =>
	Object.entries(counts)
		.filter(([, count]) => count > 0)
		.map(([name, count]) => `${ACTIONS[name] ?? name}: ${number(count)}`)
		.join(", ") || "none yet";

/** @type {(grants: string[]) => string} */
const mayDo = (grants) => grants.map((grant) => GRANTS[grant] ?? `use “${grant}”`).join("; ");

/** @type {(entry: PluginLogEntry) => Child} */
const logEntry = ({ at, action, shadow, text, case: input }) =>
	h(
		"div",
		{},
		row(
			time(at),
			badge(
				(shadow && !["failed", "output"].includes(action) ? "would " : "") + (ACTIONS[action] ?? action),
				action === "failed" ? "bad" : "muted",
			),
		),
		h("p", { class: "content" }, text),
		input?.event &&
			h(
				"details",
				{},
				h(
					"summary",
					{ class: "content" },
					`Kind ${input.event.kind}: ${cut(input.event.content.replace(/\s+/g, " "), 140)}`,
				),
				copyable(JSON.stringify(input), "event"),
			),
	);

/** @type {(id: string) => Promise<void>} */
async function showLog(id) {
	const log = region((/** @type {PluginLog} */ { totals, entries }) => [
		p(`Since the start: ${tally(totals)}.`),
		entries.map(logEntry).reverse(),
	]);
	const load = async (failed = false) => log.show(await command("plugin_log", { id, failed, limit: MAX_LOG_ENTRIES }));
	await load();
	dialog(
		`Log of ${id}`,
		stack(
			muted(
				`The latest ${MAX_LOG_ENTRIES} entries, without direct messages and personal events. A copied event is a line for `,
				code("plugin test --events"),
				".",
			),
			row(
				button("All", load),
				button("Only failures", () => load(true)),
			),
			log.element,
		),
	);
}

/** @type {(plugin: Reply.ShippedPlugin, refresh: Refresh) => void} */
function askToInstall({ id, description, grants, optional_grants, notices }, refresh) {
	const text = `${messageOf(description).replace(/\.$/, "")}. It runs in a sandbox${grants.length ? `, and may ${mayDo(grants)}` : ""}.`;
	confirm(
		`Install ${id}?`,
		text,
		"Install",
		async (values) => {
			await command("plugin_install", { id, optional_grants: "optional" in values, shadow: "shadow" in values });
			toast(`Installed ${id}.`);
			await refresh();
		},
		[
			notices.length > 0 &&
				notice(
					"warn",
					notices.map((line) => `${messageOf(line)}. `),
				),
			optional_grants.length > 0 &&
				checkbox(`For some settings, it must also ${mayDo(optional_grants)}`, "optional", { checked: true }),
			checkbox("Shadow mode: only log what it would do", "shadow"),
		],
	);
}

/** @type {(id: string, refresh: Refresh) => Promise<unknown>} */
const askToRemove = (id, refresh) =>
	afterPreview(`Remove ${id}`, "plugin_remove", { id }, async () => {
		await command("plugin_remove", { id });
		toast(`Removed ${id}.`);
		await refresh();
	});

/** @type {ViewFactory} */
export function view({ overview, refresh }) {
	const isOperator = overview.role === "operator";

	/** @type {(plugin: PluginWithCalls) => Child[]} */
	function cells({ id, version, state, sandboxed, dry_run, outdated, previous, update, passes_all, calls, isShipped }) {
		const [name] = Object.keys(state);
		/** @type {{cause?: string}[]} */
		const [{ cause }] = Object.values(state);
		const [text, tone] = STATES[name] ?? [name, "bad"];
		const isOff = name === "disabled";
		/** @type {(verb: string, request: "plugin_update" | "plugin_rollback", target?: string | null) => Child} */
		const switchTo = (verb, request, target) =>
			target &&
			sandboxed !== false &&
			button(
				verb,
				async () => {
					await command(request, { id });
					toast(`${id} is now at version ${target}.`);
					await refresh();
				},
				{ about: id },
			);
		const toggle = button(
			isOff ? "Turn on" : "Turn off",
			async () => {
				await command(isOff ? "plugin_enable" : "plugin_disable", { id });
				toast(isOff ? `${id} is on.` : `${id} is off. Events pass it unchecked.`);
				await refresh();
			},
			{ about: id },
		);
		return [
			[id, muted(version), outdated && badge("outdated", "warn")],
			[
				badge(text, tone),
				dry_run && [" ", badge("shadow mode", "warn")],
				cause && muted(cause),
				passes_all && h("p", { class: "warn" }, `${messageOf(passes_all)}.`),
				update && muted(`The new version does not run: ${update}`),
			],
			tally(calls),
			isOperator &&
				row(
					button("Settings", () => editPlugin(id, refresh), { about: id }),
					button("Log", () => showLog(id), { about: id }),
					switchTo("Update", "plugin_update", outdated),
					switchTo("Roll back", "plugin_rollback", previous),
					toggle,
					isShipped && sandboxed && button("Remove", () => askToRemove(id, refresh), { about: id }),
				),
		];
	}
	const list = region((/** @type {Parameters<typeof cells>[0][]} */ all) =>
		table(["Plugin", "State", "Verdicts since the start", ""], all.map(cells), "No plugin is installed."),
	);
	const shipped = region((/** @type {Reply.ShippedPlugin[]} */ all) => [
		all.map((plugin) =>
			spread(
				h("div", {}, h("strong", {}, plugin.id), muted(messageOf(plugin.description))),
				button("Install", () => askToInstall(plugin, refresh), { about: plugin.id }),
			),
		),
		muted(
			all.length === 0 && "All are installed. ",
			"Others are installed on the command line, with ",
			code("nostr-gateway plugin add"),
			". To write your own: ",
			code("nostr-gateway plugin new"),
			", and then ",
			code("nostr-gateway plugin build"),
			".",
		),
	]);
	return {
		content: [
			card("In the order in which they decide", list.element),
			isOperator && card("Shipped with the gateway", shipped.element),
			!isOperator && signInNotice("install and change plugins"),
		],
		async update({ status }) {
			const offered = isOperator ? (await command("plugin_shipped")).plugins : [];

			// A plugin may have been removed since the status was read.
			const shown = (status?.plugins ?? []).map(async (plugin) => ({
				...plugin,
				isShipped: offered.some(({ id }) => id === plugin.id),
				calls: (await command("plugin_show", { id: plugin.id }).catch(() => undefined))?.calls ?? {},
			}));
			list.show(await Promise.all(shown));
			shipped.show(offered.filter((plugin) => !plugin.installed));
		},
	};
}
