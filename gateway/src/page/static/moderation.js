// The view of held events and bans.
import { command } from "./api.js";
import { h, region } from "./dom.js";
import { bech32, cut, number, short, sum } from "./format.js";
import { button, card, code, confirm, field, form, identifier, muted, p, row, table, time, toast } from "./widgets.js";

/** @type {(key: string, refresh: () => Promise<void>) => void} */
export function askToBan(key, refresh) {
    const name = short(/^[\da-f]{64}$/i.test(key) ? bech32("npub", key) : key);
    const text = "This gateway will refuse their events, and deletes those that it has stored. Other gateways keep theirs.";
    confirm(`Ban ${name}?`, text, "Ban and delete", async (values) => {
        await command("ban", { key, reason: values.reason });
        toast(`Banned ${name}. You can undo the ban under Moderation.`);
        document.dispatchEvent(new Event("banned"));
        await refresh();
    }, [field("Reason (optional)", "reason")]);
}

/** @type {(context: Context) => View} */
export function moderation({ refresh }) {
    /** @type {(held: Held, verb: string) => Child} */
    const decide = ({ event }, verb) => button(verb, async () => {
        await command("review_decide", { id: event.id, approve: verb === "Approve" });
        toast(verb === "Approve" ? "Approved." : "Rejected.");
        await refresh();
    }, { about: short(event.id) });
    const held = region((/** @type {{lines: Held[], total: number}} */ { lines, total }) => [
        table(["Received", "Text", "Held by", ""],
            lines.map((entry) => [
                [p(time(entry.received_at)), identifier("npub", entry.event.pubkey)],
                [h("p", { class: "content", dir: "auto" }, cut(entry.event.content, 600)), entry.event.kind !== 1 && muted(`kind ${entry.event.kind}`)],
                h("bdi", {}, entry.reason),
                row(decide(entry, "Approve"), decide(entry, "Reject")),
            ]),
            "Nothing is waiting. Plugins can hold events for you to decide."),
        total > lines.length && muted(`${number(total - lines.length)} more are waiting.`),
    ]);

    /** @type {(ban: Ban) => Child[]} */
    function cells({ reason, ...target }) {
        const shown = target.key ? identifier("npub", target.key) : target.event ? identifier("note", target.event) : code(target.address ?? target.peer ?? "");
        const unban = button("Unban", async () => {
            await command("unban", target);
            toast("The ban is lifted. Deleted events can come back from neighbors.");
            await refresh();
        }, { about: shown.textContent ?? "" });
        return [shown, reason && h("bdi", {}, reason), unban];
    }
    const banned = region((/** @type {{lines: Ban[], total: number}[]} */ lists) => {
        const more = sum(lists.map(({ lines, total }) => total - lines.length));
        return [
            table(["Banned", "Reason", ""], lists.flatMap(({ lines }) => lines.map(cells)), "Nobody is banned."),
            more > 0 && muted(`${number(more)} more; `, code("nostr-gateway banned"), " lists all."),
        ];
    });
    const ban = form([field("Author to ban", "key", { required: true, placeholder: "npub1…" })], "Ban", ({ key }, element) =>
        askToBan(key, () => (element.reset(), refresh())));
    return {
        title: "Moderation",
        content: [card("Held for review", held.element), card("Bans", ban, banned.element)],
        isCostly: true,
        async update() {
            const [review, bans] = await Promise.all([command("review_list"), command("banned")]);
            held.show(review);
            banned.show([bans.banned, bans.banned_events, bans.banned_addresses, bans.banned_peers]);
        },
    };
}
