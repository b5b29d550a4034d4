// The settings' tab for the disk: its limit, backups, and the commands that need the terminal.
import { command, request } from "./api.js";
import { fill, h, region } from "./dom.js";
import { amount, plural, size } from "./format.js";
import { preview } from "./preview.js";
import { saveSetting } from "./setting.js";
import { budgetTables } from "./usage.js";
import {
	button,
	card,
	code,
	columns,
	confirm,
	copyable,
	disclosure,
	facts,
	field,
	form,
	muted,
	notice,
	p,
	select,
	stack,
} from "./widgets.js";

const OFFERED_DAYS = [0, 3, 7, 30];
/** They name files or show secrets, which a browser may not. */
const COMMANDS = [
	["Back up everything, with the key", "backup --with-key FILE"],
	["Restore a backup", "restore FILE"],
	["Export events", "export --output FILE"],
	["Import events", "import FILE"],
	["Save a room's admin key", "topic export-admin NAME"],
];

/** @type {(title: string, key: string, value: string, receipt: string, refresh: Refresh) => Promise<void>} */
async function askToSet(title, key, value, receipt, refresh) {
	const effects = await preview("config_set", { key, value });
	if (!effects.hasChildNodes()) throw new Error("That is the present setting.");
	confirm(title, effects, "Save", () => saveSetting(key, value, receipt).then(refresh));
}

/** @type {(limits: number[], refresh: Refresh) => Child} */
function limitForm([inEffect, next], refresh) {
	const describe = (/** @type {number} */ bytes) => (bytes > 0 ? size(bytes) : "none");

	/** @param {Strings} values */
	function save({ limit }) {
		// Without a unit, a limit would be bytes.
		if (/^[\d.,\s]+$/.test(limit) && Number(limit) !== 0) throw new Error("Add a unit, like 500 MB or 5 GB.");
		const title = Number(limit) === 0 ? "Remove the disk limit?" : "Change the disk limit?";
		return askToSet(title, "storage.max_bytes", limit || "0", "Saved the limit.", refresh);
	}
	return [
		p(`Limit: ${describe(next)}.`),
		next !== inEffect &&
			notice("warn", `That applies from the gateway's next start. Until then: ${describe(inEffect)}.`),
		form([field("New limit, or empty for none", "limit", { placeholder: "5 GB" })], "Set limit", save, ""),
		muted(
			"Beyond it, the oldest events of strangers go first, and those of owners never. Backups and files are extra.",
		),
	];
}

/** @type {(keyFile: string | null, secrets: string) => Child} */
function keyAdvice(keyFile, secrets) {
	if (keyFile)
		return [
			notice("warn", "These backups lack the key, and cannot start without it. Keep a copy of this file elsewhere:"),
			copyable(keyFile, "path of the key"),
		];
	return (
		secrets === "keyring" &&
		notice(
			"warn",
			"These backups lack the gateway's secrets, which are in the system's keyring. To start on another machine, you need one made with ",
			code("--with-key"),
			".",
		)
	);
}

/** @type {(state: [number, boolean], refresh: Refresh) => Child} */
function dailyForm([days, hasFiles], refresh) {
	const options = [...new Set([...OFFERED_DAYS, days])].map((count) => [
		String(count),
		count > 0 ? `On; keep ${count}` : "Off",
	]);

	/** @param {Strings} values */
	function save({ days: chosen }) {
		const key = "storage.daily_backups";
		const receipt = `Daily backups are ${chosen === "0" ? "off" : "on"}.`;
		const question = `Keep ${plural(Number(chosen), "daily backup")}?`;
		if (hasFiles && chosen !== "0") return askToSet(question, key, chosen, receipt, refresh);
		return saveSetting(key, chosen, receipt).then(refresh);
	}
	return form([select("Daily backups", "days", options, String(days))], "Save", save, "");
}

function backupButton() {
	const result = h("div", { class: "stack", "aria-live": "polite" });
	async function backUp() {
		fill(result, muted("Writing the backup. Keep this page open."));
		const { done } = await request("backup").finally(() => fill(result));
		fill(
			result,
			notice("good", `Saved ${amount(done.events, done.bytes)}, on the gateway's machine:`),
			copyable(done.file, "path of the backup"),
			done.secrets_fault && notice("bad", `Its secrets cannot be opened: ${done.secrets_fault}`),
			done.damaged_files.length > 0 && notice("bad", `It lacks ${plural(done.damaged_files.length, "damaged file")}.`),
		);
	}
	return [button("Back up now", backUp, { style: "primary" }), result];
}

/** @type {ViewFactory} */
export function view({ refresh }) {
	const used = region((/** @type {string} */ text) => p(text));
	const limit = region((/** @type {number[]} */ limits) => limitForm(limits, refresh));
	const budgets = region(budgetTables);
	const daily = region((/** @type {[number, boolean]} */ state) => dailyForm(state, refresh));
	const files = region((/** @type {[string, string[]]} */ [folder, names]) => [
		names.length > 0 && p(`${plural(names.length, "daily backup")}; the newest is `, code(names[0]), "."),
		muted(
			"Backups go to ",
			code(folder),
			". Copy them to another disk, and keep them private. They lack the settings.",
		),
	]);
	const key = region((/** @type {[string | null, string]} */ [file, secrets]) => keyAdvice(file, secrets));

	const commands = facts(COMMANDS.map(([task, words]) => [task, code(`nostr-gateway ${words}`)]));
	commands.classList.add("stacked");
	return {
		content: [
			columns(
				card("Backups", backupButton(), daily.element, files.element, key.element),
				stack(card("Disk", used.element, limit.element), card("In the terminal", commands)),
			),
			disclosure("Details: budgets", card("Budgets", budgets.element)),
		],
		async update({ status }) {
			if (!status) return;
			used.show(`Stored: ${amount(status.store.events, status.store.bytes)}.`);
			budgets.show(status.budgets);

			const settings = await command("settings");
			limit.show([settings.max_bytes, settings.next_max_bytes]);
			daily.show([settings.daily_backups, settings.daily_files.length > 0]);
			files.show([settings.backup_folder, settings.daily_files]);
			key.show([settings.key_file, status.secrets]);
		},
	};
}
