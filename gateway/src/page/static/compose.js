// Writes notes and replies. The browser's extension signs them (NIP-07), and they go to one topic, or to "/".
import { mentionedIn } from "./content.js";
import { h } from "./dom.js";
import { isHex } from "./keys.js";
import { allowAuthentication, signer } from "./relay.js";
import { form, muted } from "./widgets.js";

const MAX_NOTIFIED = 20;

/**
 * The notes that an event answers (NIP-10).
 * @type {(event: NostrEvent) => {root?: string, parent?: string}}
 */
export function threadOf({ tags }) {
    const notes = tags.filter(([name, id, , marker]) => name === "e" && isHex(id) && marker !== "mention");
    /** @type {(marker: string) => string | undefined} */
    const marked = (marker) => notes.find((tag) => tag[3] === marker)?.[1];
    const root = marked("root") ?? notes[0]?.[1];
    return { root, parent: marked("reply") ?? marked("root") ?? notes.at(-1)?.[1] };
}

/**
 * Signs an event, and publishes it in the topic. In a private one it is protected (NIP-70), so that relays refuse it
 * from the client of another member.
 * @type {(place: Place, kind: number, tags: string[][], content: string) => Promise<NostrEvent>}
 */
export async function publish({ relay, isPrivate }, kind, tags, content) {
    const event = await signer().signEvent({ kind, created_at: Math.floor(Date.now() / 1000), tags: isPrivate ? [...tags, ["-"]] : tags, content });
    allowAuthentication();
    // Without this, the first attempt would be refused, and would be listed under Refused.
    if (isPrivate) await relay.requestChallenge();
    await relay.publish(event);
    return event;
}

/** @type {(content: string, parent?: NostrEvent) => string[][]} */
function tagsFor(content, parent) {
    const others = parent ? [parent.pubkey, ...parent.tags.filter(([name]) => name === "p").map(([, key]) => key)] : [];
    const keys = [...new Set([...others.slice(0, 1), ...mentionedIn(content), ...others])].filter(isHex).slice(0, MAX_NOTIFIED).map((key) => ["p", key]);
    if (!parent) return keys;
    const { root } = threadOf(parent);
    return [["e", root ?? parent.id, "", "root"], ...(root ? [["e", parent.id, "", "reply"]] : []), ...keys];
}

/** @type {(place: Place, posted: (event: NostrEvent) => unknown, parent?: NostrEvent) => HTMLElement} */
export function composer(place, posted, parent) {
    const text = h("textarea", { name: "content", rows: 2, required: true, dir: "auto", "aria-label": parent ? "Your reply" : "Your note", placeholder: parent ? "Write a reply" : "Write a note" });
    const audience = !place.topic ? "Public, in your default topics. The outbox, if on, sends it to relays."
        : [place.isPrivate ? "Only the members of " : "Public, in ", h("bdi", {}, place.topic), place.isPrivate ? " get it." : "."];
    const hint = muted(audience, !window.nostr && " To sign it, you need a browser extension (NIP-07), such as nos2x or Alby.");
    const element = form([text, hint], parent ? "Send reply" : "Post", async ({ content }) => {
        if (!content) throw new Error("The note is empty.");
        const event = await publish(place, 1, tagsFor(content, parent), content);
        // The user may have gone on typing while the extension asked.
        if (text.value.trim() === content) text.value = "";
        await posted(event);
    });
    element.classList.add("composer");
    text.onkeydown = ({ key, ctrlKey, metaKey }) => key === "Enter" && (ctrlKey || metaKey) ? element.requestSubmit() : undefined;
    return element;
}
