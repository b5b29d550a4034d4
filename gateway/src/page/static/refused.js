// The view that answers "why was this refused?".
import { command } from "./api.js";
import { h, region } from "./dom.js";
import { number, plural } from "./format.js";
import { kindName } from "./kinds.js";
import { person } from "./people.js";
import { badge, bdi, card, field, form, identifier, muted, p, select, table, time } from "./widgets.js";

const SHOWN = 100;
const PERIODS = [
	["86400", "Last 24 hours"],
	["3600", "Last hour"],
	["604800", "Last 7 days"],
	["", "All that are kept"],
];
/** @type {Strings} */
const CAUSES = {
	plugin: "rejected by a plugin",
	review: "held for review",
	ban: "banned",
	limit: "beyond a limit",
	access: "not allowed here",
	retention: "too old to keep",
	deleted: "deleted before",
	replaced: "outdated version",
	invalid: "malformed or forged",
	routing: "nowhere to deliver",
	error: "gateway failure",
};

/** @type {(refusal: Pick<Reply.SavedRefusal, "cause" | "plugin" | "reason">) => Child} */
function why({ cause, plugin, reason }) {
	// The prefix is for programs (NIP-01).
	const text = reason.replace(/^(blocked|invalid|restricted|error): /, "");
	return [
		p(badge(CAUSES[cause] ?? cause, "warn")),
		bdi(plugin && `${plugin}: `, text),
		cause === "limit" &&
			text.startsWith("created_at") &&
			muted("The clock of the author's device or of this machine may be wrong."),
	];
}

/** @type {ViewFactory} */
export function view({ overview }) {
	/** @type {Strings} */
	let search = { period: PERIODS[0][0] };
	let now = overview.now;
	const summary = region((/** @type {Child} */ sentences) => sentences, h("p", { class: "muted", role: "status" }));
	const list = region(
		(/** @type {Reply.SavedRefusal[]} */ all) =>
			all.length > 0 &&
			table(
				["Time", "Why", "Author", "Event", "From"],
				all.map(({ at, id, author, kind, verified, source, ...rest }) => [
					time(at),
					why(rest),
					author
						? verified
							? person(author)
							: [identifier("npub", author), muted("signature not checked")]
						: "unknown",
					[id && identifier("note", id), kind !== null && muted(kindName(kind))],
					bdi(source),
				]),
				"",
			),
	);

	/** @type {(values: Strings) => Promise<void>} */
	async function load(values) {
		const { period, author, id, cause } = values;
		const since = period ? now - Number(period) : undefined;
		const { refusals, max_refusals, dropped } = await command("refused", {
			since,
			author: author || undefined,
			id: id || undefined,
			cause: cause || undefined,
			limit: SHOWN,
		});
		// The user has searched for something else in the meantime.
		if (values !== search) return;
		summary.show([
			refusals.length === SHOWN
				? `The newest ${SHOWN} refusals. Narrow the search to see older ones.`
				: `${plural(refusals.length, "refusal")}.`,
			max_refusals === 0 && " Recording is off (storage.max_refusals).",
			dropped > 0 && ` ${number(dropped)} could not be recorded.`,
		]);
		list.show(refusals);
	}

	const fields = [
		select("When", "period", PERIODS),
		select("Cause", "cause", [["", "Any"], ...Object.entries(CAUSES)]),
		field("Author", "author", { placeholder: "npub1…" }),
		field("Event", "id", { placeholder: "note1…" }),
	];
	/** @type {(values: Strings) => Promise<void>} */
	function find(values) {
		const before = search;
		search = values;
		return load(values).catch((error) => {
			search = before;
			throw error;
		});
	}
	return {
		content: [
			p(
				"Why an event was not stored. The gateway keeps who sent it and the reason, but not its text. If it was refused before its signature was checked, the author is only what the sender claimed.",
			),
			card("Search", form(fields, "Search", find), summary.element, list.element),
		],
		update(latest) {
			now = latest.now;
			return load(search);
		},
	};
}
