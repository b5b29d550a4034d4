// Lists of notes, live or with the places that they reached.
import { ownerCommand } from "./api.js";
import { fill, h, region } from "./dom.js";
import { bech32, cut, plural, short } from "./format.js";
import { askToBan } from "./moderation.js";
import { Relay } from "./relay.js";
import { button, identifier, muted, notice, row, stack, time, topicLink } from "./widgets.js";

const SHOWN_NOTES = 30;
const SHOWN_CHARS = 600;
/** A busy topic must not keep browser and gateway busy: after this many notes between two renderings, the page takes a break. */
const MAX_BURST = 100;
const BREAK_MS = 5000;
const RENDER_MS = 500;

/** @type {(event: NostrEvent, ...extras: Child[]) => HTMLElement} */
export function noteItem(event, ...extras) {
    return h("li", { class: "note" },
        row(identifier("npub", event.pubkey), h("span", { class: "muted" }, time(event.created_at), event.kind !== 1 && `, kind ${event.kind}`), extras),
        h("p", { class: "content", dir: "auto" }, cut(event.content, SHOWN_CHARS)));
}

/**
 * The newest notes, read over the websocket.
 * @param {Context} context
 * @param {{topic?: string, authors?: string[], item?: (event: NostrEvent) => HTMLElement}} options
 * @returns {HTMLElement}
 */
export function liveNotes({ overview, signal, refresh }, { topic, authors, item }) {
    const relay = new Relay(topic, signal);
    const list = h("ol", { class: "notes" });
    /** @type {Map<string, {event: NostrEvent, element?: HTMLElement}>} */
    const notes = new Map();
    const state = region((/** @type {string} */ text) => {
        if (!/^(auth-required|restricted):/.test(text)) return text && muted(text);
        return [notice("warn", `The relay refused to show notes (${text}).`), button("Authenticate with an extension", () => relay.authenticate())];
    });
    /** @type {string[]} They cannot be banned. */
    const owners = [];
    const toItem = item ?? ((event) => noteItem(event, overview.role === "operator" && !owners.includes(event.pubkey) &&
        button("Ban", () => askToBan(event.pubkey, refresh), { about: short(bech32("npub", event.pubkey)) })));
    let [burst, timer, isPaused, end] = [0, 0, false, () => {}];

    function render() {
        [burst, timer] = [0, 0];
        const newest = [...notes.values()].sort((a, b) => b.event.created_at - a.event.created_at);
        for (const { event } of newest.splice(SHOWN_NOTES)) notes.delete(event.id);
        fill(list, newest.map((note) => (note.element ??= toItem(note.event))));
        state.show(newest.length ? "" : "No notes yet. They appear here as they arrive.");
    }

    function follow() {
        end();
        if (isPaused || document.hidden || signal.aborted) return;
        // Notes that were deleted in the meantime must go.
        let stale = new Set(notes.keys());
        end = relay.subscribe({ kinds: [1], authors, limit: SHOWN_NOTES }, {
            event(event) {
                stale.delete(event.id);
                if (!notes.has(event.id)) notes.set(event.id, { event });
                timer ||= window.setTimeout(render, RENDER_MS);
                if (++burst < MAX_BURST) return;
                end();
                setTimeout(follow, BREAK_MS);
            },
            stored() {
                for (const id of stale) notes.delete(id);
                stale = new Set();
                render();
            },
            closed: state.show,
        });
    }

    const pause = button("Pause", () => {
        isPaused = !isPaused;
        pause.textContent = isPaused ? "Resume" : "Pause";
        follow();
    });
    document.addEventListener("visibilitychange", follow, { signal });
    document.addEventListener("banned", follow, { signal });
    if (item || overview.role !== "operator") follow();
    else ownerCommand("list").then((reply) => owners.push(...reply.owners.map((/** @type {Owner} */ owner) => owner.pubkey)), () => {}).then(follow);
    return stack(state.element, list, pause);
}

/**
 * Asks the gateway, which asks its neighbors.
 * @type {(id: string) => Promise<{lines: Child[], isComplete: boolean}>}
 */
export async function whereabouts(id) {
    /** @type {Whereabouts} */
    const { local, topics, deliveries } = await ownerCommand("where", { id });
    /** @type {Record<string, string>} */
    const places = { inbox: "Inbox of", outbox: "Relays of" };
    const lines = [
        ...(local ? [`Only on this gateway: ${local.text}.`] : []),
        ...topics.map(({ name, neighbors, received, unknown }) => ["Topic ", topicLink(name), neighbors
            ? `: at ${received} of ${plural(neighbors, "neighbor")}${unknown ? `; ${unknown} did not answer` : ""}.`
            : ": no neighbors now. They get it when they connect."]),
        ...deliveries.map(({ by, to, state, detail }) => `${places[by] ?? "Relay"} ${to}: ${state}${detail ? ` (${detail})` : ""}.`),
    ];
    const isComplete = topics.every(({ neighbors, received }) => received === neighbors);
    return { lines: lines.length ? lines : ["In no topic. Streams may send it, but no answer is recorded."], isComplete };
}
