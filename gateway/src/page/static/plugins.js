// The view of plugins, with their verdicts; install the shipped ones, change settings, turn them on and off.
import { command } from "./api.js";
import { h, region } from "./dom.js";
import { number } from "./format.js";
import { badge, button, card, checkbox, code, confirm, dialog, link, messageOf, muted, p, row, signInNotice, spread, table, toast } from "./widgets.js";

/** @type {Record<string, [string, string]>} */
const STATES = { ready: ["on", "good"], disabled: ["off", "muted"] };
/** @type {Record<string, string>} */
const GRANTS = {
    lookup: "read stored events",
    kv: "keep its own data",
    hiding: "hide stored events, and read those of private topics",
    "known-authors": "have events of its authors fetched and kept",
};

/** @type {(grants: string[]) => string} */
const mayDo = (grants) => grants.map((grant) => GRANTS[grant] ?? `use “${grant}”`).join("; ");

/** @type {(id: string, refresh: () => Promise<void>) => Promise<void>} */
async function editSettings(id, refresh) {
    /** @type {{schema: Schema | null, values: Record<string, unknown>, hidden: string[], editable: boolean}} */
    const { schema, values, hidden, editable } = await command("plugin_settings", { id });
    if (!editable || !schema) {
        dialog(`Settings of ${id}`, p("The page cannot change a program, or a plugin without a schema. Use ", code(`nostr-gateway plugin config ${id}`), "."));
        return;
    }
    // Loaded on demand, to keep a first visit small.
    const { fieldsOf } = await import("./schema.js");
    const { elements, changes } = fieldsOf(schema, values, hidden);
    confirm(`Settings of ${id}`, muted("They apply at once, to new events."), "Save", async () => {
        const changed = changes();
        const unset = Object.keys(changed).filter((key) => changed[key] === undefined);
        const { state } = await command("plugin_configure", { id, set: changed, unset });
        await refresh();
        toast(state?.broken ? `Saved, but ${id} does not run: ${state.broken.cause}` : `Saved the settings of ${id}.`);
    }, elements);
}

/** @type {(plugin: Shipped, refresh: () => Promise<void>) => void} */
function askToInstall({ id, description, grants, optional_grants }, refresh) {
    const text = `${messageOf(description).replace(/\.$/, "")}. It runs in a sandbox${grants.length ? `, and may ${mayDo(grants)}` : ""}.`;
    confirm(`Install ${id}?`, text, "Install", async (values) => {
        await command("plugin_install", { id, optional_grants: "optional" in values });
        toast(`Installed ${id}.`);
        await refresh();
    }, [optional_grants.length > 0 && checkbox(`For some settings, it must also ${mayDo(optional_grants)}`, "optional", { checked: true })]);
}

/** @type {(context: Context) => View} */
export function plugins({ overview, refresh }) {
    const isOperator = overview.role === "operator";

    /** @type {(plugin: PluginSummary & {calls: Record<string, number>}) => Child[]} */
    function cells({ id, version, state, dry_run, update, passes_all, calls }) {
        const [[name, { cause }]] = Object.entries(state);
        const [text, tone] = STATES[name] ?? [name, "bad"];
        const isOff = name === "disabled";
        const verdicts = Object.entries(calls).filter(([, count]) => count > 0).map(([verdict, count]) => `${verdict}: ${number(count)}`);
        const toggle = button(isOff ? "Turn on" : "Turn off", async () => {
            await command(isOff ? "plugin_enable" : "plugin_disable", { id });
            toast(isOff ? `${id} is on.` : `${id} is off. Events pass it unchecked.`);
            await refresh();
        }, { about: id });
        return [
            [id, muted(version)],
            [badge(text, tone), dry_run && [" ", badge("dry run", "warn")], cause && muted(cause), passes_all && h("p", { class: "warn" }, `${messageOf(passes_all)}.`), update && muted(`The new version does not run: ${update}`)],
            verdicts.join(", ") || "none yet",
            isOperator && row(button("Settings", () => editSettings(id, refresh), { about: id }), toggle),
        ];
    }
    const list = region((/** @type {Parameters<typeof cells>[0][]} */ all) =>
        table(["Plugin", "State", "Verdicts since the start", ""], all.map(cells), "No plugin is installed, so all valid events pass."));
    const shipped = region((/** @type {Shipped[]} */ all) => [
        all.map((plugin) => spread(h("div", {}, h("strong", {}, plugin.id), muted(messageOf(plugin.description))), button("Install", () => askToInstall(plugin, refresh), { about: plugin.id }))),
        muted(all.length === 0 && "All are installed. ", "Others are installed on the command line, with ", code("nostr-gateway plugin add"), "."),
    ]);
    return {
        title: "Plugins",
        content: [
            card("In the order in which they decide", list.element, isOperator && muted("What they reject is under ", link("refused", "Refused"), ", what they hold or hide under ", link("moderation", "Moderation"), ".")),
            isOperator && card("Shipped with the gateway", shipped.element),
            !isOperator && signInNotice("install and change plugins"),
        ],
        async update({ status }) {
            // A plugin may have been removed since the status was read.
            const shown = (status?.plugins ?? []).map(async (plugin) =>
                ({ ...plugin, calls: (await command("plugin_show", { id: plugin.id }).catch(() => ({}))).calls ?? {} }));
            list.show(await Promise.all(shown));
            if (isOperator) shipped.show((await command("plugin_shipped")).plugins.filter((/** @type {Shipped} */ plugin) => !plugin.installed));
        },
    };
}
