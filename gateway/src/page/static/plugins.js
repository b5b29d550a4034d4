// The view of plugins, with their verdicts; turn them on and off.
import { command } from "./api.js";
import { region } from "./dom.js";
import { number } from "./format.js";
import { badge, button, card, code, link, muted, signInNotice, table, toast } from "./widgets.js";

/** @type {Record<string, [string, string]>} */
const STATES = { ready: ["on", "good"], disabled: ["off", "muted"] };

/** @type {(context: Context) => View} */
export function plugins({ overview, refresh }) {
    const isOperator = overview.role === "operator";

    /** @type {(plugin: PluginSummary & {calls: Record<string, number>}) => Child[]} */
    function cells({ id, version, state, dry_run, update, calls }) {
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
            [badge(text, tone), dry_run && [" ", badge("dry run", "warn")], cause && muted(cause), update && muted(`The new version does not run: ${update}`)],
            verdicts.join(", ") || "none yet",
            isOperator && toggle,
        ];
    }
    const list = region((/** @type {Parameters<typeof cells>[0][]} */ all) =>
        table(["Plugin", "State", "Verdicts since the start", ""], all.map(cells), "No plugin is installed, so all valid events pass."));
    return {
        title: "Plugins",
        content: [
            card("In the order in which they decide", list.element,
                muted("Install one with ", code("nostr-gateway plugin add blocklist"), ", or write your own with ", code("nostr-gateway plugin new"), ". ",
                    isOperator && ["What they reject is under ", link("refused", "Refused"), "."])),
            !isOperator && signInNotice("turn plugins on and off"),
        ],
        async update({ status }) {
            // A plugin may have been removed since the status was read.
            const shown = (status?.plugins ?? []).map(async (plugin) =>
                ({ ...plugin, calls: (await command("plugin_show", { id: plugin.id }).catch(() => ({}))).calls ?? {} }));
            list.show(await Promise.all(shown));
        },
    };
}
