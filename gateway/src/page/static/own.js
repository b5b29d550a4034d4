// The controls of the user's own notes: whether another gateway has them, and deletion.
import { ownerCommand } from "./api.js";
import { groupTags, publish } from "./compose.js";
import { fill, h } from "./dom.js";
import { rereadEvents } from "./events.js";
import { cut } from "./format.js";
import { signer } from "./relay.js";
import { load, savedIds } from "./storage.js";
import { button, confirm } from "./widgets.js";

const CHECK_DELAYS_MS = [300, 1000, 3000, 10_000, 30_000, 60_000, 300_000];
/** Saved, because only connected gateways can confirm. */
const delivered = savedIds("confirmed", 1000);
/** Each check asks all neighbors, so they run one at a time. */
let queue = Promise.resolve();

/** Starts the checks of the unconfirmed notes again. */
export function checkDeliveries() {
	for (const control of document.querySelectorAll(/** @type {"button"} */ (".delivery button"))) control.click();
}

/** @type {(place: Place, id: string) => HTMLElement} */
function delivery({ topic, isPrivate }, id) {
	const peer = isPrivate ? "member" : "gateway";
	const control = button("Checking…", () => schedule(CHECK_DELAYS_MS), { style: "quiet" });
	control.title = "Check again";
	const element = h("span", { class: "delivery" }, control);
	const showDelivered = () => fill(element, h("span", { class: "good" }, `✓ Another ${peer} has it`));
	let timer = 0;

	/** @param {number[]} delays */
	function schedule([delay, ...later]) {
		clearTimeout(timer);
		if (delay) timer = window.setTimeout(() => (queue = queue.then(() => check(later))), delay);
	}

	/** @param {number[]} delays */
	async function check(delays) {
		if (!control.isConnected) return;
		const found = await ownerCommand("where", { id }).catch(() => {});
		const state = found?.topics.find(({ name }) => name === topic);
		const mail = state?.mail ?? [];
		if (state?.received && !state.files_lacking && mail.every((reach) => reach.state === "collected")) {
			delivered.add([id]);
			showDelivered();
		} else if (mail.length > 0) {
			const places = mail.map((reach) => `${reach.name}: ${reach.text.split(/[,;]/)[0]}`);
			if (state?.files_lacking) places.push("files wait for a direct connection");
			control.textContent = places.join(" · ");
			if (mail.some((reach) => reach.state !== "collected")) schedule(delays);
		} else {
			// The rest is for the terminal.
			let cause = state?.paused?.split(/[;:]/)[0] ?? (state?.neighbors === 0 && `no ${peer} online`);
			if (state?.received) cause = "no member has its files yet";
			control.textContent = cause ? `Unconfirmed: ${cause}` : "Not confirmed yet";
			if (state?.neighbors) schedule(delays);
		}
	}
	if (delivered.has(id)) showDelivered();
	else schedule(CHECK_DELAYS_MS);
	return element;
}

/** @type {(place: Place, event: NostrEvent) => void} */
const askToDelete = (place, event) =>
	confirm(
		"Delete this note?",
		`${place.isPrivate ? "The members' gateways delete it too, with the files that no other note links." : "Other gateways are asked to delete it too."} Copies that people saved remain.`,
		"Delete",
		async () => {
			if ((await signer().getPublicKey()) !== event.pubkey)
				throw new Error("Your extension does not have the key that signed this note.");
			await publish(place, 5, [["e", event.id], ["k", String(event.kind)], ...groupTags(place, event)], "");
			rereadEvents();
		},
	);

/**
 * Empty unless the author is an owner, or has signed on this page: asking the extension would open a prompt on every visit.
 * @type {(place: Place, event: NostrEvent) => HTMLElement}
 */
export function ownControls(place, event) {
	function show() {
		if (element.hasChildNodes()) return;
		const about = cut(event.content, 30);
		element.append(button("Delete", () => askToDelete(place, event), { about, style: "quiet" }));
		if (place.topic && place.isOperator) element.append(delivery(place, event.id));
	}
	/** @type {HTMLElement} */
	const element = h("div", { class: "own", "data-author": event.pubkey, onsigned: show });
	if (event.pubkey === load("author")) show();
	else place.owners?.then((owners) => owners.some(({ pubkey }) => pubkey === event.pubkey) && show());
	return element;
}
