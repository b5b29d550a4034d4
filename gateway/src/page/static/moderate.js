// What the operator can do about a note or an author: hide, mute or ban here, and report as a moderator.
import { command, ownerCommand } from "./api.js";
import { publish } from "./compose.js";
import { excerpt } from "./content.js";
import { h } from "./dom.js";
import { rereadEvents } from "./events.js";
import { publicKey } from "./keys.js";
import { openText } from "./notes.js";
import { person, shortKey } from "./people.js";
import { preview } from "./preview.js";
import { signer } from "./relay.js";
import { aside, checkbox, confirm, field, muted, p, select, stack, toast } from "./widgets.js";

/** The shipped plugin that keeps the muted authors. */
const BLOCKLIST = "blocklist";
/** NIP-56. */
const REPORT = 1984;
const REPORT_TYPES = ["spam", "profanity", "nudity", "impersonation", "illegal", "malware", "other"];

/** @type {() => Promise<string[] | undefined>} As they are written in the plugin's settings; nothing if it is not installed. */
async function blocklistAuthors() {
	const { plugins } = await command("plugin_shipped");
	if (!plugins.some(({ id, installed }) => id === BLOCKLIST && installed)) return undefined;
	const { authors } = (await command("plugin_settings", { id: BLOCKLIST })).values;
	return Array.isArray(authors) ? authors : [];
}

/** @type {() => Promise<string[]>} */
export const mutedAuthors = async () => (await blocklistAuthors())?.map(publicKey) ?? [];

/** @type {(plugins: Reply.PluginSummary[]) => boolean} */
export const areMutesInEffect = (plugins) =>
	plugins.some(({ id, state, dry_run }) => id === BLOCKLIST && "ready" in state && !dry_run);

/** @type {(key: string, isMuted: boolean) => Promise<void>} */
async function setMuted(key, isMuted) {
	const before = await blocklistAuthors();
	if (!before) await command("plugin_install", { id: BLOCKLIST });
	const authors = [...(before ?? []).filter((other) => publicKey(other) !== key), ...(isMuted ? [key] : [])];
	const { state } = await command("plugin_configure", { id: BLOCKLIST, set: { authors } });
	const isRunning = state !== null && "ready" in state;
	if (!isRunning && isMuted)
		throw new Error(
			"The author is on the list, but the plugin blocklist does not run. Turn it on under Moderation → Plugins.",
		);
	if (isRunning)
		await command("plugin_apply", { id: BLOCKLIST }).catch((error) => {
			throw new Error(
				`The list is changed, but stored events were not checked (${error.message}). Run: nostr-gateway plugin apply blocklist`,
			);
		});
	rereadEvents();
}

/**
 * Whether a mute has had its effect is read from the relay, because the plugin may check only other topics, kinds or
 * sources, or be in shadow mode.
 * @type {(place: Place, note: NostrEvent) => Promise<void>}
 */
async function mute(place, { id, pubkey }) {
	await setMuted(pubkey, true);
	if ((await place.relay.query([{ ids: [id] }])).length > 0)
		throw new Error(
			"The author is on the list, but the plugin blocklist does not hide this note. See its scope and mode under Moderation → Plugins.",
		);
	toast("Muted. You can undo it under Moderation.");
}

/** @type {(key: string, refresh: Refresh) => void} */
export function askToUnmute(key, refresh) {
	const effect = "Their stored notes are shown again, and bridges can then send them to relays.";
	confirm(`Unmute ${shortKey(key)}?`, effect, "Unmute", async () => {
		await setMuted(key, false);
		toast(`Unmuted ${shortKey(key)}.`);
		await refresh();
	});
}

/** @type {(key: string, refresh?: Refresh) => Promise<void>} */
export async function askToBan(key, refresh) {
	const text = stack(
		p(person(key)),
		p(
			"This gateway will refuse their events, and deletes those that it has stored. Other gateways keep theirs. A ban removes no member from a private topic.",
		),
		await preview("ban", { key }),
	);
	confirm(
		`Ban ${shortKey(key)}?`,
		text,
		"Ban and delete",
		async (values) => {
			await command("ban", { key, reason: values.reason });
			toast(`Banned ${shortKey(key)}. You can undo the ban under Moderation.`);
			rereadEvents();
			await refresh?.();
		},
		[field("Reason (optional)", "reason")],
	);
}

/**
 * Publishes a report, which hides its target wherever the signer is a moderator. Unlike a mute list, it replaces
 * nothing, and stays in a private topic.
 * @type {(place: Place, note: NostrEvent, isOfAuthor: boolean, type: string) => Promise<void>}
 */
async function report(place, { id, pubkey }, isOfAuthor, type) {
	const key = await signer().getPublicKey();
	if (key === pubkey) throw new Error("This is your own note.");
	const { problem } = await command("topic_moderators", { name: place.topic, add: [key] });
	await publish(
		place,
		REPORT,
		isOfAuthor
			? [["p", pubkey, type]]
			: [
					["e", id, type],
					["p", pubkey],
				],
		"",
	);
	toast(
		problem ? `Published, but it has no effect here: ${problem}.` : "Published. You can take it back under Moderation.",
	);
}

/**
 * Deletes the signer's reports of a note, and those of its author (NIP-09).
 * @type {(place: Place, target: ReportTarget, moderator: string) => Promise<void>}
 */
export async function takeBack(place, { id, pubkey }, moderator) {
	if ((await signer().getPublicKey()) !== moderator)
		throw new Error(`Only the moderator can take this back. Switch your extension to ${shortKey(moderator)}.`);
	const reports = await place.relay.query([
		{ kinds: [REPORT], authors: [moderator], "#e": [id] },
		{ kinds: [REPORT], authors: [moderator], "#p": [pubkey] },
	]);
	const causes = reports.filter(
		({ tags }) => tags.some(([name, value]) => name === "e" && value === id) || tags.every(([name]) => name !== "e"),
	);
	if (causes.length === 0)
		throw new Error(
			"No report in this topic hides it. Take it back in the client with which you have muted or reported it.",
		);
	await publish(place, 5, [...causes.map((cause) => ["e", cause.id]), ["k", String(REPORT)]], "");
}

/** @type {(place: Place, note: NostrEvent) => Promise<void>} */
export async function askToModerate(place, note) {
	const { owners } = await ownerCommand("list");
	if (owners.some(({ pubkey }) => pubkey === note.pubkey))
		throw new Error("This note is by an owner of this gateway. Their notes are never hidden.");
	/** @type {(value: string, title: string, effect: string) => HTMLElement} */
	const option = (value, title, effect) =>
		checkbox([h("strong", {}, title), aside(effect)], "action", {
			type: "radio",
			value,
			checked: value === "hide",
			onchange: adapt,
		});
	const publishing = h(
		"div",
		{ class: "stack" },
		checkbox(
			[
				h("strong", {}, "Publish this as a moderator"),
				h(
					"span",
					{ class: "muted" },
					`Your extension signs a report that ${place.isPrivate ? "the members" : "anyone"} can read. It applies in this topic, here and for everyone who has chosen you. You become one of its moderators on this gateway.`,
				),
			],
			"publish",
			{ onchange: adapt },
		),
	);
	const type = publishing.appendChild(
		select(
			"Reason",
			"type",
			REPORT_TYPES.map((name) => [name, name]),
		),
	);
	type.hidden = true;
	function adapt() {
		const values = new FormData(type.closest("form") ?? undefined);
		[publishing.hidden, type.hidden] = [values.get("action") === "ban", !values.has("publish")];
	}
	confirm(
		"Moderate",
		stack(p(person(note.pubkey)), muted(excerpt(openText(note)))),
		"Apply",
		async (values) => {
			if (values.action === "ban") return askToBan(note.pubkey);
			if (values.publish) await report(place, note, values.action === "mute", values.type);
			else if (values.action === "mute") await mute(place, note);
			else await command("hide", { id: note.id }).then(() => toast("Hidden. You can undo it under Moderation."));
			rereadEvents();
			// A plugin hides the targets of a report just after it is stored.
			if (values.publish) setTimeout(rereadEvents, 500);
		},
		[
			option("hide", "Hide this note", "It stays stored, but this gateway's clients do not see it."),
			option(
				"mute",
				"Mute the author",
				"Their notes are hidden. Unless you publish it, this uses the plugin blocklist, which also refuses their new events.",
			),
			place.isPrivate
				? muted("They can still read. To end that, remove the member or guest.")
				: option("ban", "Ban the author", "Their events are deleted here, and new ones are refused."),
			!!place.topic && publishing,
		],
	);
}
