// The mailbox of a private topic: turns it on and off, and says where the mail for each member is.
import { command } from "./api.js";
import { region } from "./dom.js";
import { plural } from "./format.js";
import { preview } from "./preview.js";
import { bdi, button, card, code, confirm, field, messageOf, muted, notice, p, row, time, toast } from "./widgets.js";

const DISCLOSURE = [
	"Your relays and those of the other members cannot read the mail. They learn IP addresses, times, sizes, and who exchanges mail with whom.",
	"Anyone who records it, and later steals the identity of one of the two members, can read it, with deleted notes.",
	"Joining still needs a direct connection. So does telling one member that this mailbox is on.",
];

/** @param {Reply.IncomingMail} incoming */
const completeness = ({ complete_until, is_partial }) => [
	is_partial && "more is to come when it runs again; ",
	complete_until ? ["complete up to ", time(complete_until)] : "not known to be complete yet",
];

/** @type {(name: string, refresh: Refresh) => Region<Reply.MailboxStatus> & { offer: HTMLElement }} */
export function mailboxCard(name, refresh) {
	const run = (/** @type {object} */ fields) => command("topic_mailbox", { name, ...fields }).finally(refresh);

	/** @param {string[]} relays */
	const choose = (relays) =>
		confirm(
			"Let notes wait at relays?",
			DISCLOSURE.map((text) => p(text)),
			"Try them and turn on",
			(values) => run({ relays: values.relays.split(/[\s,]+/).filter(Boolean) }),
			[
				field("Relays, best two", "relays", {
					required: true,
					pattern: ".*[^\\s,].*",
					placeholder: "wss://one.example wss://two.example",
					value: relays.join(" "),
				}),
			],
		);
	const turnOff = async () =>
		confirm(
			"Turn the mailbox off?",
			[
				p("Mail that waits at relays is deleted. Members get those notes by a direct connection."),
				await preview("topic_mailbox", { name, off: true }),
			],
			"Turn off",
			async () => {
				const left = (await run({ off: true })).not_emptied.map(({ relay }) => relay);
				if (left.length > 0) toast(`Mail may be left at ${left.join(", ")} for up to 30 days.`);
			},
		);

	const view = region((/** @type {Reply.MailboxStatus} */ status) => {
		const { relays, failures, members, members_without, is_safe_to_stop, summary } = status;
		if (relays.length === 0)
			return [
				status.was_turned_off_elsewhere && notice("warn", messageOf(summary), "."),
				muted("For members who are never online together: sealed notes wait at ordinary relays."),
				row(button("Turn on", () => choose([]), { about: "the mailbox" })),
			];
		return [
			notice(is_safe_to_stop ? "" : "warn", messageOf(summary), "."),
			members.map((reach) => [
				p(bdi(reach.name), ": ", reach.text),
				muted("Mail from ", bdi(reach.name), ": ", completeness(reach.incoming)),
			]),
			members.length > 0 &&
				members_without > 0 &&
				muted(`${plural(members_without, "member has", "members have")} no mailbox.`),
			relays.map((relay) => p(code(relay))),
			failures.map(({ relay, error }) => notice("warn", `Cannot read ${relay}: ${error}`)),
			muted("Pictures and other files wait for a direct connection."),
			row(
				button("Check now", () => run({})),
				button("Change relays", () => choose(relays)),
				button("Turn off", turnOff, { about: "the mailbox" }),
			),
		];
	});

	// It stands above the messages, where a new member sees it.
	const offer = region(
		(/** @type {boolean} */ isOffered) =>
			isOffered &&
			notice(
				"",
				"Other members have a mailbox. With one, you also get their notes when you are never online together. ",
				button("Get a mailbox", () => choose([]), { style: "link" }),
			),
	);

	/** @param {Reply.MailboxStatus} status */
	function show(status) {
		view.show(status);
		offer.show(status.relays.length === 0 && status.members_with > 0);
	}
	return { element: card("Mailbox", view.element), offer: offer.element, show };
}
