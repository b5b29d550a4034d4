// The controls of the user's own notes: their fate, and deletion.
import { groupTags, publish } from "./compose.js";
import { h } from "./dom.js";
import { rereadEvents } from "./events.js";
import { fateOf } from "./fate.js";
import { DELETION } from "./kinds.js";
import { labelOf } from "./notes.js";
import { signer } from "./relay.js";
import { load } from "./storage.js";
import { button, confirm } from "./widgets.js";

/** @type {(place: Place, event: NostrEvent) => void} */
function askToDelete(place, event) {
	const effect = place.isPrivate
		? "The members' gateways delete it too, with the files that no other note links."
		: "Other gateways are asked to delete it too.";

	confirm("Delete this note?", `${effect} Copies that people saved remain.`, "Delete", async () => {
		if ((await signer().getPublicKey()) !== event.pubkey)
			throw new Error("Your extension does not have the key that signed this note.");

		const tags = [["e", event.id], ["k", String(event.kind)], ...groupTags(place, event)];
		const deletion = await publish(place, DELETION, tags, "");
		place.deleted?.(deletion);
		rereadEvents();
	});
}

/**
 * Empty unless the author is an owner, or has signed on this page: asking the extension would open a prompt on every visit.
 * @type {(place: Place, event: NostrEvent, mayDelete?: boolean) => HTMLElement}
 */
export function ownControls(place, event, mayDelete = event.kind !== DELETION) {
	function show() {
		if (element.hasChildNodes()) return;
		const about = labelOf(event);
		if (mayDelete) element.append(button("Delete", () => askToDelete(place, event), { about, style: "quiet" }));
		if (place.isOperator) element.append(fateOf(event.id));
	}

	/** @type {HTMLElement} */
	const element = h("div", { class: "own", "data-author": event.pubkey, onsigned: show });
	if (event.pubkey === load("author")) show();
	else place.owners?.then((owners) => owners.some(({ pubkey }) => pubkey === event.pubkey) && show());
	return element;
}
