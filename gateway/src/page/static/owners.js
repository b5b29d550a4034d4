// The view of owners: where their notes went, their inboxes, and previous versions of their lists.
import { clientUrl, command, ownerCommand } from "./api.js";
import { addOwnerForm, offerToBring } from "./bring.js";
import { fill, h, region } from "./dom.js";
import { moment, number, plural, short } from "./format.js";
import { person, shortKey } from "./people.js";
import { preview } from "./preview.js";
import { Relay, allowAuthentication } from "./relay.js";
import {
	badge,
	button,
	card,
	checkbox,
	code,
	columns,
	confirm,
	copyable,
	dialog,
	link,
	messageOf,
	muted,
	notice,
	p,
	row,
	stack,
	table,
	time,
	toast,
} from "./widgets.js";
import { writersCard } from "./writers.js";

/**
 * Shows a command that signs and publishes the event, and says when it has arrived.
 * @type {(owner: Owner, event: UnsignedEvent, relays: string[]) => void}
 */
function askForOtherSigner({ pubkey }, event, relays) {
	/** @type {(text: string) => string} */
	const quoted = (text) => `'${text.replaceAll("'", "'\\''")}'`;
	const line = `printf %s ${quoted(JSON.stringify(event))} | nak event --prompt-sec ${[clientUrl(), ...relays].map(quoted).join(" ")}`;
	const state = h(
		"div",
		{ class: "stack", "aria-live": "polite" },
		p(
			"The gateway does not have your secret key, and this browser has no extension that signs (NIP-07), such as nos2x or Alby. Install one and try again.",
		),
		p(
			"Or paste this into a terminal. It needs ",
			h("a", { href: "https://github.com/fiatjaf/nak", target: "_blank" }, "nak"),
			", a Nostr tool, which asks for your key:",
		),
		copyable(line, "command"),
		muted("Waiting for the signed event…"),
	);
	const connection = new AbortController();
	dialog("One more step: sign it", state).addEventListener("close", () => connection.abort());
	new Relay(undefined, connection.signal).subscribe(
		{ authors: [pubkey], kinds: [event.kind], since: event.created_at },
		{
			event: () =>
				fill(state, notice("good", "The signed event has arrived. Reload your clients now, so that they use it.")),
		},
	);
}

/**
 * Has the owner's extension sign an event, and publishes it. Without an extension, shows it for another signer.
 * @type {(owner: Owner, event: UnsignedEvent, relays?: string[]) => Promise<NostrEvent | undefined>}
 */
async function signAndPublish(owner, event, relays = []) {
	if (!window.nostr) {
		askForOtherSigner(owner, event, relays);
		return undefined;
	}
	const key = await window.nostr.getPublicKey();
	if (key !== owner.pubkey)
		throw new Error(`Your extension has the key ${shortKey(key)}. Switch it to ${short(owner.npub)}.`);
	const signed = await window.nostr.signEvent(event);
	const connection = new AbortController();
	allowAuthentication();
	await new Relay(undefined, connection.signal).publish(signed).finally(() => connection.abort());
	return signed;
}

/** @type {(owner: Owner, list: Reply.ListHistory, version: Reply.ListVersion, refresh: Refresh) => void} */
function askToRestore(owner, { name }, { version, created_at, entries }, refresh) {
	const text = `This brings back the ${plural(entries, "entry", "entries")} of the previous version (${moment(created_at)}), here and at your write relays. People you have followed or muted since then stay in the list.`;
	confirm(
		`Restore ${name}?`,
		text,
		"Sign and restore",
		async (values) => {
			const { event, write_relays, relays_checked } = await ownerCommand("restore_list", {
				owner: owner.pubkey,
				name,
				version,
				exact: "exact" in values,
			});
			const restore = () => publishList(owner, name, event, write_relays).then(refresh);
			if (relays_checked || write_relays.length === 0) return restore();
			confirm(
				"Your relays did not answer",
				"If they have a newer version of this list, its changes will be lost.",
				"Restore anyway",
				restore,
			);
		},
		[checkbox("Drop what I added since", "exact")],
	);
}

/** @type {(owner: Owner, name: string, event: UnsignedEvent, writeRelays: string[]) => Promise<void>} */
async function publishList(owner, name, event, writeRelays) {
	const signed = await signAndPublish(owner, event, writeRelays);
	if (!signed) return;
	const filter = JSON.stringify({ ids: [signed.id], authors: [signed.pubkey] });
	const relays = writeRelays.map((url) => {
		const line = p(`${url}: sending…`);
		command("sync", { url, filter, up: true, down: false }).then(
			({ done }) => fill(line, `${url}: ${outcomeOf(done)}`),
			(error) => fill(line, `${url}: ${messageOf(error)}`),
		);
		return line;
	});
	dialog(`Restored ${name}`, [
		p("Reload your clients now, or they may overwrite the list again."),
		h(
			"div",
			{ "aria-live": "polite" },
			relays.length ? relays : p("The gateway does not know your write relays, so they do not have it yet."),
		),
	]);
}

/** @type {(result: Reply.SyncCounts) => string} */
function outcomeOf({ here, sent, missing_there, reasons_there }) {
	if (sent > 0 || (here > 0 && missing_there === 0)) return "has it.";
	return `did not get it (${Object.keys(reasons_there).join("; ") || "not sent, or no answer"}).`;
}

/** @type {(owner: Owner) => HTMLElement} */
const unfetched = ({ npub, unfetched_messages: count }) =>
	notice(
		"warn",
		`No client has fetched ${plural(count, "direct message")} for ${short(npub)} yet. Add `,
		code(`${clientUrl()}/`),
		" to the DM relays in your client. Jumble also needs Settings → System → “Allow insecure connections”.",
	);

/** @type {(owner: Owner, refresh: Refresh) => Child} */
function inboxOf(owner, refresh) {
	const { inbox, pubkey: key, npub } = owner;
	/** @type {(action: "inbox_on" | "inbox_off", done: string) => Promise<void>} */
	async function change(action, done) {
		const { event } = await ownerCommand(action, { key });
		if (await signAndPublish(owner, event).finally(refresh)) toast(done);
	}
	const turnOn = () =>
		confirm(
			"Turn the inbox on?",
			[
				"Other gateways can then deliver direct messages to this one. Everyone can see that you have an inbox, and when it is online. Afterwards, add ",
				code(`${clientUrl()}/`),
				" to the DM relays in your client. In Jumble, do that under Messages, which also publishes the key that senders need (kind 10044), and turn on Settings → System → “Allow insecure connections”.",
			],
			"Sign and turn on",
			() => change("inbox_on", "The inbox is on."),
		);
	const turnOff = async () =>
		confirm(
			"Turn the inbox off?",
			[
				p("Other gateways can no longer deliver direct messages to this one."),
				await preview("owner", { request: { action: "inbox_off", key } }),
			],
			"Sign and turn off",
			() => change("inbox_off", "The inbox is off."),
		);
	const about = short(npub);
	if (!inbox) return row("Inbox for direct messages:", badge("off", "muted"), button("Turn on", turnOn, { about }));
	return [
		row(
			"Inbox for direct messages:",
			inbox.problem ? badge("closed", "warn") : badge("open", "good"),
			button(inbox.expires_at ? "Renew" : "Sign its card", turnOn, { about }),
			button("Turn off", turnOff, { about }),
		),
		muted(
			inbox.expires_at
				? [inbox.problem && `${messageOf(inbox.problem)}. `, "Its card expires on ", time(inbox.expires_at), "."]
				: "It opens when its card is signed.",
		),
	];
}

/** @type {(owner: Owner, lists: Reply.ListHistory[], refresh: Refresh) => Child} */
function listsOf(owner, lists, refresh) {
	/** @type {(list: Reply.ListHistory, version: Reply.ListVersion, text: string) => Child} */
	const restore = (list, version, text) =>
		button(text, () => askToRestore(owner, list, version, refresh), {
			about: `${list.name}, version ${version.version}`,
		});
	if (lists.length === 0)
		return muted(
			"When you change your follow list, profile or another list, the previous version is kept, and can be restored here.",
		);
	return lists.map((list) => [
		list.shrunk_from &&
			notice(
				"warn",
				list.replaced_entries
					? `The list “${list.name}” had ${list.replaced_entries} of its ${list.shrunk_from.entries} entries replaced. `
					: `The list “${list.name}” shrank from ${list.shrunk_from.entries} to ${list.entries} entries. `,
				restore(list, list.shrunk_from, "Bring them back"),
			),
		h(
			"details",
			{},
			h("summary", {}, `${list.name}: ${list.entries === null ? "deleted" : `${number(list.entries)} entries now`}`),
			table(
				["Previous version", "Entries", ""],
				list.versions.map((version) => [
					time(version.created_at),
					number(version.entries),
					restore(list, version, "Restore"),
				]),
				"",
			),
		),
	]);
}

/** @type {ViewFactory} */
export function view(context) {
	const { refresh } = context;
	/** @type {(owner: Owner) => Promise<unknown>} */
	const remove = async ({ npub, pubkey }) =>
		confirm(
			`Remove ${short(npub)}?`,
			await preview("owner", { request: { action: "remove", key: pubkey } }),
			"Remove",
			() => ownerCommand("remove", { key: pubkey }).then(refresh),
		);
	const cards = region((/** @type {OwnerLists[]} */ all) =>
		all.map(({ owner, lists }) =>
			card(
				person(owner.pubkey),
				inboxOf(owner, refresh),
				owner.unfetched_messages > 0 && unfetched(owner),
				h("h3", {}, "Lists"),
				listsOf(owner, lists, refresh),
				row(
					button("Bring from relays", () => offerToBring(owner.pubkey, refresh), { about: short(owner.npub) }),
					owner.configured
						? muted("Set in relay.owners.")
						: button("Remove owner", () => remove(owner), { about: short(owner.npub) }),
				),
			),
		),
	);
	const writers = writersCard(refresh);
	return {
		content: [
			p(
				"An owner's events are shared at once and kept forever, and plugins do not reject them. The gateway never gets your secret key. ",
				link("timeline/mine", "See where your notes went"),
			),
			columns(stack(cards.element, card("Add an owner", addOwnerForm(context))), writers.element),
		],
		isCostly: true,
		async update() {
			/** @type {Owner[]} */
			const all = (await ownerCommand("list")).owners;
			await writers.update();
			cards.show(
				await Promise.all(
					all.map(async (owner) => ({ owner, lists: (await ownerCommand("lists", { owner: owner.pubkey })).lists })),
				),
			);
		},
	};
}
