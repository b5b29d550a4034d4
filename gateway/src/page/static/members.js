// The members of a private topic with their guests and readers, and its pause.
import { command } from "./api.js";
import { h, region } from "./dom.js";
import { bech32, publicKey } from "./keys.js";
import { mailboxCard } from "./mailbox.js";
import { person, renameButton, shortKey } from "./people.js";
import { address, unencrypted } from "./phone.js";
import { afterPreview, preview } from "./preview.js";
import {
	badge,
	bdi,
	button,
	card,
	checkbox,
	confirm,
	dialog,
	form,
	keyField,
	messageOf,
	muted,
	notice,
	p,
	row,
	spread,
	time,
} from "./widgets.js";

/** @type {(member: Reply.MemberStatus, all: Reply.MemberStatus[]) => string}  */
function label(member, all) {
	const plain = (/** @type {Reply.MemberStatus} */ one) =>
		one.is_self ? "This gateway" : (one.name ?? (one.is_admin ? "Admin" : "Unnamed"));
	return (
		plain(member) +
		(all.some((other) => other !== member && plain(other) === plain(member)) ? ` (${member.short_id})` : "")
	);
}

/** @type {(member: Reply.MemberStatus) => Child} Those who read at a member. This gateway's guests have their own card. */
function readersAt({ readers, is_self }) {
	if (!readers) return muted("Has not reported its guests and readers");
	return [
		!is_self && readers.guests.map((npub) => p("Guest: ", person(publicKey(npub)))),
		readers.readers.map((npub) => p("Reader: ", person(publicKey(npub)))),
		readers.unlisted > 0 && muted(`Further guests or readers: ${readers.unlisted}`),
		readers.is_open && p("All clients of its relay read this topic."),
	];
}

/** @type {(invites: Reply.OpenInvite[]) => Child} */
function endingInvites(invites) {
	const holders = invites.map(({ holder, once }) => holder ?? (once ? "one gateway" : "any number of gateways"));
	return (
		invites.length > 0 &&
		p("These invites end, even if their holders already take part: for ", bdi(holders.join(", for ")), ".")
	);
}

/** @param {Reply.MemberStatus} member */
function absence({ has_left, refuses, last_seen }) {
	if (has_left) return "Has left";
	if (refuses) return "Refuses this gateway";
	return last_seen ? ["Last seen ", time(last_seen)] : "Not seen yet";
}

/** @type {(context: Context, top: HTMLElement, side: HTMLElement) => Refresh} */
export function showMembers({ argument: name, refresh }, top, side) {
	/** @type {RunMemberCommand} */
	const run = (verb, fields) => command(`topic_${verb}`, { name, ...fields }).finally(refresh);

	/** @param {Reply.Members} state */
	async function goOn({ members, is_admin }) {
		const others = members.filter((member) => !member.is_self);
		confirm(
			"Go on with these members?",
			[
				p("They will get what you write, even if one was removed without your knowledge."),
				await preview("topic_confirm", { name }),
			],
			"Go on",
			(values) => {
				const remove = is_admin ? Object.keys(values) : [];
				return run("confirm", {
					remove,
					keep: others.filter(({ id, disputed }) => disputed && !remove.includes(id)).map(({ id }) => id),
				});
			},
			others.map((member) => {
				const { id, disputed } = member;
				const text = [bdi(label(member, members)), disputed && " (was removed before)"];
				if (is_admin)
					return checkbox(["Remove ", text, member.is_admin && ", if that machine is lost"], id, { checked: disputed });
				return disputed ? checkbox(["Keep ", text], id, { required: true }) : p(text);
			}),
		);
	}
	const share = async () =>
		confirm(
			"Stop waiting?",
			[
				p("Answers to unknown notes become public, even if those are private."),
				await preview("topic_confirm", { name, share_answers: true }),
			],
			"Share them",
			() => run("confirm", { share_answers: true }),
		);
	const pause = region((/** @type {Reply.Members} */ state) =>
		state.paused || state.members.some((member) => member.disputed)
			? [
					// The rest is for the terminal.
					notice(
						"warn",
						messageOf(state.paused?.split(";")[0] ?? "A member says that a removed one is listed again"),
						".",
					),
					state.is_outdated
						? muted("Sending goes on when a member that is up to date is online, or mails that list.")
						: button("Go on with these members", () => goOn(state)),
				]
			: state.catching_up && [
					notice("warn", "This topic is catching up. Answers to unknown notes wait."),
					button("Stop waiting", share),
				],
	);

	const refusal = region(
		(/** @type {string | null | undefined} */ why) => why && notice("warn", messageOf(why.split(";")[0]), "."),
	);

	const list = region((/** @type {Reply.Members} */ { members, removals, is_admin, open_invites }) => [
		members.map((member) => {
			const about = label(member, members);
			const remove = async () =>
				confirm(
					`Remove ${about}?`,
					[
						p("They keep what they have, and get nothing new from members that have heard of this."),
						await preview("topic_remove", { name, member: member.id }),
					],
					"Remove",
					() => run("remove", { member: member.id }),
					[endingInvites(open_invites)],
				);
			return h(
				"div",
				{ role: "group", "aria-label": about },
				spread(
					h("strong", {}, bdi(about)),
					!member.is_self && row(renameButton(member, refresh, about), is_admin && button("Remove", remove, { about })),
				),
				member.disputed && badge("was removed before", "bad"),
				!member.is_self &&
					muted(
						member.online ? "Online" : absence(member),
						` · ${member.has_secret ? "has" : "may lack"} the current secret`,
					),
				member.writers.map((npub) => p(person(publicKey(npub)))),
				readersAt(member),
			);
		}),
		removals.map((removal) =>
			notice(
				"warn",
				bdi(removal.name),
				" is removed. These have not heard of it, and may still send to them: ",
				bdi(removal.uninformed.join(", ")),
			),
		),
	]);

	/** @param {string} key */
	async function allow(key) {
		const { url } = await run("allow", { origin: bech32("npub", key) });
		dialog(`Guest in ${name}`, [
			p(person(key)),
			p("They add this relay to their app:"),
			url && address(url, "guest URL"),
			url?.startsWith("ws:") && unencrypted(),
		]);
	}
	const guests = region((/** @type {string[]} */ keys) =>
		keys.map((key) => {
			const about = `guest ${shortKey(key)}`;
			return spread(
				person(key),
				button("URL", () => allow(key), { about }),
				button("Remove", () => run("disallow", { origin: bech32("npub", key) }), { about }),
			);
		}),
	);
	const mailbox = mailboxCard(name, refresh);
	top.append(pause.element, refusal.element, mailbox.offer);
	side.append(
		card("Members", list.element),
		mailbox.element,
		card(
			"Guests",
			guests.element,
			muted("A guest needs only an app. They read and write this topic, with its past, and nothing else."),
			form(
				[keyField("Guest's public key", true)],
				"Add guest",
				({ key }, element) =>
					afterPreview("Add guest", "topic_allow", { name, origin: publicKey(key) }, () =>
						allow(publicKey(key)).then(() => element.reset()),
					),
				"",
			),
		),
	);
	return async () => {
		const state = await command("topic_members", { name });
		pause.show(state);
		refusal.show(state.not_accepted);
		list.show(state);
		mailbox.show(state.mailbox);
		guests.show(state.guests.map(publicKey));
	};
}
