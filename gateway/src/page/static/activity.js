// The view of rates, streams and storage, with backups.
import { command, request } from "./api.js";
import { fill, h, region } from "./dom.js";
import { duration, number, plural, size, sum } from "./format.js";
import { chart } from "./pictures.js";
import { badge, button, card, choices, code, columns, copyable, facts, muted, p, row, signInNotice, table } from "./widgets.js";

/** @type {Record<string, string>} */
const DIRECTIONS = { down: "receives", up: "sends", both: "receives and sends" };

/** @type {(part: Problem | null) => string | undefined} */
const problemOf = (part) => part?.reason ?? part?.trouble ?? part?.error ?? undefined;

/** @type {(stream: Stream) => Child} */
function stateOf(stream) {
    const connected = stream.relays.filter((relay) => relay.connected_since !== null).length;
    const troubled = stream.relays.find((relay) => problemOf(relay) ?? problemOf(relay.up));
    const text = stream.state === "running" ? `${connected} of ${stream.relays.length} connected` : stream.state;
    const problem = problemOf(stream) ?? (troubled && `${troubled.url}: ${problemOf(troubled) ?? problemOf(troubled.up)}`);
    return [badge(text, connected && !problem ? "good" : "warn"), problem && muted(problem)];
}

/** @type {(context: Context) => View} */
export function activity({ overview, refresh }) {
    const isOperator = overview.role === "operator";
    const period = h("select", { "aria-label": "Period", onchange: refresh }, choices([["recent", "Last 15 minutes"], ["day", "Last 24 hours"]]));
    const rates = region(chart);

    /** @type {(stream: Stream) => Child} */
    function toggle({ name, state }) {
        const verb = state === "paused" ? "Resume" : "Pause";
        return button(verb, () => command(`upstream_${verb.toLowerCase()}`, { name }).then(refresh), { about: name });
    }
    const streams = region((/** @type {Stream[]} */ all) => table(
        ["Stream", "State", "New", "Refused", "Sent", "Waiting", ""],
        all.map((stream) => [
            [stream.name, muted(DIRECTIONS[stream.direction] ?? stream.direction)],
            stateOf(stream),
            ...[stream.new, sum(Object.values(stream.refused)), stream.sent, stream.waiting].map((count) => h("span", { class: "unbroken" }, number(count))),
            isOperator && toggle(stream),
        ]),
        ["No relay is bridged. To copy one into your topics, start with ", code("--upstream wss://…"), ", or add an ", code("[[upstream]]"), " to the configuration."]));

    const [storage, gateway] = [region(facts), region(facts)];
    const result = h("div", { class: "stack", "aria-live": "polite" });
    async function backUp() {
        fill(result, muted("Writing the backup. Keep this page open."));
        const { done } = await request("backup").finally(() => fill(result));
        fill(result,
            p(`Saved ${plural(done.events, "event")} (${size(done.bytes)}) on the gateway's machine:`),
            copyable(done.file, "path of the backup"),
            muted(`Move it to another disk, and keep it private. Secrets: ${done.secrets}. `, code("nostr-gateway restore"), " brings it back."));
    }
    return {
        title: "Activity",
        content: [
            card("New events", row(period), rates.element),
            card("Streams from and to other relays", streams.element),
            columns(
                card("Storage", storage.element, isOperator ? [button("Back up now", backUp), result] : signInNotice("make a backup")),
                card("Gateway", gateway.element)),
        ],
        async update({ status }) {
            if (!status) return;
            streams.show(status.upstreams);
            storage.show([["Events", number(status.store.events)], ["On disk", size(status.store.bytes)], ["Folder", status.data_dir]]);
            gateway.show([
                ["Version", status.version],
                ["Running for", duration(status.uptime_s)],
                ["Settings", status.config.file ?? "defaults"],
                ["Endpoint id", status.endpoint],
            ]);
            rates.show((await request("rates"))[period.value]);
        },
    };
}
