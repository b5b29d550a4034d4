// The room of a private topic: its links for group-chat clients, and the member through which each author writes.
import { command } from "./api.js";
import { h, region } from "./dom.js";
import { showVia } from "./people.js";
import { afterPreview } from "./preview.js";
import { button, card, code, copyable, muted, notice, p, spread } from "./widgets.js";

/** @type {(members: Reply.RoomMember[], names: Strings) => Map<string, string[]>} Any member can claim any key. */
function membersByKey(members, names) {
	/** @type {Map<string, string[]>} */
	const labels = new Map();
	for (const { id, label, keys } of members) {
		for (const key of keys) labels.set(key, [...(labels.get(key) ?? []), names[id] ?? label]);
	}
	return labels;
}

const jumbleAdvice = () =>
	h(
		"details",
		{},
		h("summary", {}, "Using it from Jumble"),
		p(
			"Jumble shows notes, but no chat. Turn on Settings → System → “Allow insecure connections”. Search for the topic's URL, choose “Go to relay”, allow the site here, and reload Jumble. Post with “Protected” on.",
		),
		notice(
			"warn",
			"Jumble sends replies, reactions, reposts and unprotected notes to public relays, too. So answer and react on this page.",
		),
	);

/** @type {(context: Context, side: HTMLElement) => (peerNames: Strings) => Promise<void>} */
export function showRoom({ overview, argument: name, refresh, signal }, side) {
	/** @param {Reply.RoomClient} client */
	async function allowAndOpen({ site, link }) {
		await command("topic_allow", { name, origin: site });
		// If the browser blocks this, the link that replaces the button remains.
		window.open(link, "_blank", "noopener,noreferrer");
		await refresh();
	}

	/** @type {(client: Reply.RoomClient) => Child} */
	function control(client) {
		if (client.is_allowed)
			return h("a", { href: client.link, target: "_blank", rel: "noopener noreferrer" }, `Open in ${client.name}`);
		if (overview.role !== "operator") return muted("Sign in to allow it");
		const allow = () =>
			afterPreview(`Allow ${client.name}`, "topic_allow", { name, origin: client.site }, () => allowAndOpen(client));
		return button("Allow and open", allow, { about: client.name });
	}

	const links = region((/** @type {Reply.RoomLinks} */ { address, clients }) => [
		p("An allowed site reads and writes the whole topic. Sign in there first, on the gateway's machine."),
		clients.map((client) =>
			h(
				"div",
				{},
				spread(h("strong", {}, client.name), control(client)),
				muted(code(new URL(client.site).host), ` reveals ${client.reveals}. ${client.caveat}`),
			),
		),
		p("The address for other clients (NIP-29):"),
		copyable(address, "room address"),
	]);
	side.append(card("In a group-chat client", links.element, jumbleAdvice()));
	return async (peerNames) => {
		const { room, members } = await command("topic_room", { name });
		if (signal.aborted) return;
		links.show(room);
		showVia(membersByKey(members, peerNames));
	};
}
