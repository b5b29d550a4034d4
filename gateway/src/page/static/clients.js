// The steps for each Nostr client. They come from clients.json, like those in the manual.
import { base, clientUrl } from "./api.js";
import { fill, h } from "./dom.js";
import { card, copyable, disclosure, muted, notice, stack } from "./widgets.js";

/** @type {(client: ClientRecipe) => HTMLElement} */
const recipe = ({ name, is_tested, steps }) =>
	disclosure(
		name,
		h(
			"ol",
			{},
			steps.map((step) => h("li", {}, step)),
		),
		!is_tested && muted("From its source code; not tried."),
	);

/** @type {(isOnPhone: boolean) => HTMLElement} */
export function recipes(isOnPhone) {
	const element = stack();

	/** @param {ClientRecipe[]} all */
	const show = (all) => fill(element, all.filter((client) => client.is_on_phone === isOnPhone).map(recipe));
	fetch(new URL("page/clients.json", base))
		.then((response) => response.json())
		.then(show, () => fill(element, muted("The steps for each client could not be loaded.")));
	return element;
}

export const clientsCard = () =>
	card(
		"In a client on this computer",
		copyable(clientUrl(), "relay URL"),
		muted("Keep the client's public relays. If this URL is a local one, leave it out of your published relay list."),
		recipes(false),
		disclosure(
			"If it does not connect",
			muted(
				"Coracle, Gossip and Primal cannot publish to a local relay. Chrome, Edge and Firefox may ask whether a web client may reach this device: allow it. In Brave, turn Shields off for the site. Safari blocks it: use another browser, an app, or a wss:// address.",
			),
		),
	);

export const localhostNotice = () =>
	base.hostname === "localhost" &&
	notice(
		"",
		"Use ",
		h("a", { href: clientUrl().replace("ws", "http") }, "127.0.0.1"),
		" instead of localhost, here and in your client. Clients take localhost for a cache, so the gateway does not share what they write there.",
	);
