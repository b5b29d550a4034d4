// The form for a plugin: its own settings, shadow mode, and behind "Advanced" where it applies and its limits.
import { command } from "./api.js";
import { fieldsOf } from "./schema.js";
import { checkbox, code, confirm, disclosure, muted, stack, toast } from "./widgets.js";

/** @type {(title: string, type: string, description: string) => Schema} */
const listOf = (title, type, description) => ({ title, type: "array", items: { type }, description });
/** @type {(title: string) => Schema} */
const integer = (title) => ({ title, type: "integer" });

/** @type {Record<string, Schema>} The keys of `plugin set`. */
const ADVANCED = {
	topics: listOf("Only in these topics", "string", "Empty for all"),
	kinds: listOf("Only these kinds", "integer", "Empty for all"),
	origins: listOf("Only from", "string", "Any of client, gossip, fetch, import and upstream; empty for all"),
	directions: listOf("Directions", "string", "Any of in, to-topics and to-upstream"),
	order: integer("Order; the lowest decides first"),
	on_failure: { title: "If it fails on an event", enum: ["stop", "pass"] },
	time_ms: integer("Time for an event, in milliseconds"),
	memory_mib: integer("Memory, in MiB"),
	output_bytes: integer("Longest verdict or log line, in bytes"),
	kv_bytes: integer("Its own data, in bytes"),
	kv_keys: integer("Its own data, in entries"),
	timer_s: integer("Seconds between runs of its timer"),
	download_interval_s: integer("Seconds between downloads"),
};

/** @type {(details: Reply.PluginDetails) => SchemaFields} */
function advancedFields({ applies_to, limits, order, on_failure, timer_s, download_interval_s }) {
	/** @type {Values} */
	const values = { ...applies_to, ...limits, order, on_failure, timer_s, download_interval_s };

	// A program has fewer limits, and few plugins have intervals.
	const properties = Object.fromEntries(Object.entries(ADVANCED).filter(([key]) => values[key] !== undefined));
	return fieldsOf({ properties }, values, []);
}

/** @type {(id: string, refresh: Refresh) => Promise<void>} */
export async function editPlugin(id, refresh) {
	const details = await command("plugin_show", { id });
	if (!details.applies_to) throw new Error(`the manifest of ${id} cannot be read`);
	const { schema, values, hidden, editable } = await command("plugin_settings", { id });
	const own = editable && schema ? fieldsOf(schema, values, hidden) : undefined;
	const advanced = advancedFields(details);

	/** @param {Strings} form */
	async function save(form) {
		// Both are read first, so that a wrong value changes nothing.
		const settings = own?.changes() ?? {};
		const options = advanced.changes();
		for (const [key, value] of Object.entries(options))
			if (value === undefined) throw new Error(`Check “${ADVANCED[key].title}”: it needs a value`);
		const isShadow = "shadow" in form;
		if (isShadow !== !!details.dry_run) options.shadow = isShadow;

		// New rules that are meant for shadow mode must not refuse anything in between.
		const unset = Object.keys(settings).filter((key) => settings[key] === undefined);
		const configure = async () =>
			Object.keys(settings).length > 0 ? command("plugin_configure", { id, set: settings, unset }) : undefined;
		const setOptions = async () =>
			Object.keys(options).length > 0 ? command("plugin_set", { id, set: options }) : undefined;
		const replies = isShadow ? [await setOptions(), await configure()] : [await configure(), await setOptions()];
		const { state } = replies[1] ?? replies[0] ?? {};

		await refresh();
		const cause = state && "broken" in state && state.broken.cause;
		toast(cause ? `Saved, but ${id} does not run: ${cause}` : `Saved the settings of ${id}.`);
	}

	confirm(`Settings of ${id}`, muted("They apply at once, to new events."), "Save", save, [
		own?.elements ?? muted("For its own settings, use ", code(`nostr-gateway plugin config ${id}`), "."),
		checkbox("Shadow mode: only log what it would do", "shadow", { checked: !!details.dry_run }),
		disclosure("Advanced", stack(advanced.elements)),
	]);
}
