// The view of one topic: its notes, neighbors and moderators; invite others, or leave.
import { clientUrl, command } from "./api.js";
import { conversation } from "./conversation.js";
import { h, region } from "./dom.js";
import { checkDeliveries } from "./fate.js";
import { amount, number, plural } from "./format.js";
import { managedTopics } from "./join.js";
import { moderatorsCard } from "./moderators.js";
import { peerLabel, peerNames, person, renameButton } from "./people.js";
import { network, qrCode } from "./pictures.js";
import { preview } from "./preview.js";
import { allowedSites } from "./sites.js";
import { privateBadge, topicState } from "./topic-state.js";
import {
	badge,
	bdi,
	button,
	card,
	code,
	confirm,
	copyable,
	dialog,
	disclosure,
	facts,
	field,
	link,
	muted,
	notice,
	p,
	row,
	signInNotice,
	spread,
	stack,
	table,
	toast,
} from "./widgets.js";

/** @type {Strings} */
const FOUND_BY = {
	dht: "found in the DHT",
	mdns: "on the local network",
	configured: "from a link or setting",
	remembered: "known before",
	incoming: "it found us",
	invite: "from the invite",
	members: "a known member",
};
/** @type {Strings} */
const METHODS = {
	dht_lookup: "DHT search",
	dht_publish: "DHT record",
	mdns: "Local network",
	configured: "Links, settings",
	remembered: "Known peers",
	invite: "Invite",
	members: "Members",
};

/** @type {(title: string, text: string, what: string, moderators: string[] | undefined, advice: Child) => Promise<void>} */
async function share(title, text, what, moderators, advice) {
	const suggestion = moderators && [muted("It suggests these moderators:"), moderators.map((key) => p(person(key)))];
	// Capitals have a denser encoding.
	dialog(title, [
		advice,
		copyable(text, what),
		await qrCode(text.toUpperCase(), `the ${what}`),
		suggestion,
		muted(
			"On the other gateway, paste it under Topics → Join a topic, or give it to ",
			code("nostr-gateway topic join"),
			".",
		),
	]);
}

/** @type {(name: string, parts: HTMLElement[]) => HTMLElement} Shows and hides a topic's administration. */
function manageButton(name, parts) {
	function show() {
		const isOpen = managedTopics.has(name);
		for (const part of parts) part.hidden = !isOpen;
		element.setAttribute("aria-expanded", String(isOpen));
	}
	const element = button("Invite and manage", () => {
		if (!managedTopics.delete(name)) managedTopics.add(name);
		show();
	});
	show();
	return element;
}

/** @type {ViewFactory} */
export function view(context) {
	const { overview, argument: name, refresh } = context;
	const isOperator = overview.role === "operator";
	const joined = overview.status?.topics.find((other) => other.name === name);
	if (!joined) return { title: name, content: p("This gateway is not in this topic. ", link("topics", "All topics")) };

	/** @type {(invitee?: string) => Promise<void>} */
	async function invite(invitee) {
		const reply = await command("topic_invite", { name, once: !!invitee, for: invitee });
		await share(
			`Invite to ${name}`,
			reply.invite,
			"invite",
			reply.moderators,
			notice(
				"warn",
				`An invite is a secret. ${invitee ? "The first gateway that uses it" : "Every gateway that has it"} can read this topic, with its past. It does not expire.`,
			),
		);
	}
	const inviteOne = async () =>
		confirm(
			"Invite a member",
			[await preview("topic_invite", { name }), p("All members will see this name.")],
			"Create invite",
			(values) => invite(values.name),
			[field("Their name", "name", { required: true, maxlength: 40, pattern: ".*\\S.*" })],
		);
	async function showLink() {
		const reply = await command("topic_link", { name });
		await share(
			`Link to ${name}`,
			reply.link,
			"link",
			reply.moderators,
			p("The link leads another gateway straight to this one. It can contain this machine's addresses."),
		);
	}

	/** @type {(isAdmin: boolean) => Promise<unknown>} */
	const leave = async (isAdmin) =>
		confirm(
			`Leave ${name}?`,
			isAdmin
				? [
						"This deletes the topic's admin key. Unless another gateway has it, nobody can invite or remove members again. To keep a copy, first run ",
						code("nostr-gateway topic export-admin"),
						".",
						await preview("topic_leave", { name, forget_admin_key: true }),
					]
				: joined.private
					? await preview("topic_leave", { name })
					: "You can join it again at any time.",
			isAdmin ? "Leave and delete the key" : "Leave",
			async () => {
				await command("topic_leave", { name, forget_admin_key: isAdmin });
				toast(`Left ${name}.`);
				location.hash = "#/topics";
				await refresh();
			},
		);

	const state = region(
		(/** @type {Topic} */ now) => [now.private ? privateBadge("Private") : badge("public", "muted"), topicState(now)],
		row(),
	);
	const membership = region(
		(/** @type {Reply.PrivateStatus | null} */ secret) =>
			secret &&
			(secret.is_admitted
				? `${plural(secret.members.length, "member")}. ${secret.is_admin ? "This gateway is an admin." : "Only an admin's gateway can invite."}`
				: "Waiting for a member to admit this gateway. One of them must be running."),
		muted(),
	);
	const actions = region(
		(/** @type {Membership} */ { isAdmin, isAlone }) => [
			!joined.private && button("Link and QR code", showLink),
			isAdmin && [
				button("Invite a member", inviteOne, { style: isAlone ? "primary" : undefined }),
				button("Invite several", () => invite()),
			],
			button("Leave", () => leave(isAdmin)),
		],
		row(),
	);
	const keyAdvice = region(
		(/** @type {boolean} */ isAdmin) =>
			isAdmin && muted("To keep a copy of the admin key, run ", code("nostr-gateway topic export-admin"), "."),
	);
	const sites = region((/** @type {Reply.SiteStatus[]} */ allowed) => allowedSites(allowed, overview.role, refresh));
	const picture = region((/** @type {Parameters<typeof network>[0]} */ all) => all.length > 0 && network(all));
	const peers = region((/** @type {Reply.Neighbor[]} */ all) =>
		all.length === 0
			? muted(
					joined.private
						? "No other member is connected."
						: "No other gateway has been found yet. Join this topic on another one, or give it the link.",
				)
			: all.map((peer) =>
					spread(
						h(
							"div",
							{},
							peerLabel(peer),
							muted(
								peer.path
									? `${peer.path === "relay" ? "by iroh relay" : "direct"}, ${peer.rtt_ms || "under 1"} ms`
									: "opening",
								` · ${FOUND_BY[peer.topics[name]] ?? peer.topics[name]}`,
							),
						),
						isOperator && renameButton(peer, refresh),
					),
				),
	);
	const agreement = region((/** @type {string[]} */ lines) => lines.map((line) => muted(line)));
	const synchronize = () => command("topic_sync", { name }).then(refresh);
	const moderators = isOperator ? moderatorsCard(name) : undefined;
	const deliveries = region((/** @type {Deliverer[]} */ all) =>
		table(
			["Peer", "Delivered since the start", "Refused", "Still stored"],
			all.map((peer) => [
				[
					peer.name && p(bdi(peer.name)),
					h("span", { class: "endpoint" }, peer.id),
					peer.isFormer && muted("former neighbor"),
				],
				amount(peer.delivered_events, peer.delivered_bytes),
				[
					number(peer.refused_events),
					peer.over_budget_events > 0 && muted(`${number(peer.over_budget_events)} over budget`),
				],
				joined.private ? "–" : amount(peer.stored_events, peer.stored_bytes),
			]),
			"No peer has delivered events yet.",
		),
	);
	const search = region(
		(/** @type {string[][]} */ attempts) =>
			attempts.length > 0 && [
				facts(attempts.map(([method, outcome]) => [METHODS[method] ?? method, outcome])),
				muted(code("nostr-gateway doctor"), " checks the network."),
			],
	);
	const [pause, people] = [stack(), stack()];
	// Loaded on demand, to keep the first visit small.
	const members =
		isOperator &&
		joined.private &&
		import("./members.js").then(({ showMembers }) => showMembers(context, pause, people));
	const clients = stack();
	const room =
		overview.rooms?.some((other) => other.topic === name) &&
		import("./room.js").then(({ showRoom }) => showRoom(context, clients));
	const connections = [
		card("Neighbors", picture.element, peers.element, search.element),
		isOperator && card("Synchronization", agreement.element, row(button("Synchronize and compare", synchronize))),
	];
	const delivered = card(
		isOperator ? "Deliveries" : "Deliveries of these neighbors, in all topics",
		deliveries.element,
	);
	const notes = conversation(context, joined);
	const administration = stack(
		isOperator
			? card("This topic", membership.element, actions.element, keyAdvice.element)
			: signInNotice("invite others, moderate or leave"),
		members ? people : connections,
		room && clients,
		moderators?.element,
		card(
			"In other clients",
			p("A client with this URL reads and writes only this topic:"),
			copyable(clientUrl(name), "topic URL"),
			joined.private && sites.element,
		),
	);
	const details = disclosure("Details", stack(members && connections, delivered));
	const manage = manageButton(name, [administration, details]);

	let neighbors = "";
	return {
		title: name,
		controls: [state.element, manage],
		content: [
			pause,
			h(
				"div",
				{ class: joined.private ? "with-side side-first private" : "with-side side-first" },
				administration,
				h("section", { class: "card", "aria-label": joined.private ? "Private notes" : "Public notes" }, notes.element),
			),
			details,
		],
		async update(latest) {
			const { status } = latest;
			notes.update(latest);
			state.show(status?.topics.find((other) => other.name === name) ?? joined);
			sites.show(status?.sites.filter((site) => site.topic === name && site.state === "allowed") ?? []);
			/** @type {Pick<Reply.PeerList, "peers" | "former_peers"> & Partial<Reply.TopicDetails>} */
			const reply = await (isOperator ? command("topic_show", { name }) : command("peers"));
			const names = await peerNames(overview);
			const here = reply.peers
				.filter((peer) => Object.hasOwn(peer.topics, name))
				.map((peer) => ({ ...peer, name: names[peer.id] }));
			const connected = here
				.map(({ id }) => id)
				.sort()
				.join();
			if (connected !== neighbors) checkDeliveries();
			neighbors = connected;
			const isAlone = reply.private?.members.length === 1;
			const attempts = Object.entries(here.length > 0 || isAlone ? {} : (reply.topic?.steps ?? {}));
			search.show(
				attempts.map(([method, { error, result }]) => [
					method,
					error ?? result?.replace("asked no peers", "none to ask") ?? "trying",
				]),
			);
			const former = isOperator
				? reply.former_peers.map((peer) => ({ ...peer, name: names[peer.id], isFormer: true }))
				: [];
			// Without the round trip time, which changes all the time and would end a selection.
			const current = here.map((peer) => ({ ...peer, rtt_ms: 0 }));
			deliveries.show([...current, ...former].filter((peer) => peer.delivered_events + peer.stored_events > 0));
			agreement.show(reply.agreement?.summary ?? []);
			keyAdvice.show(reply.private?.is_admin ?? false);
			membership.show(reply.private ?? null);
			actions.show({ isAdmin: reply.private?.is_admin ?? false, isAlone });
			picture.show(here.map((peer) => ({ id: peer.id, name: peer.name, path: peer.path })));
			peers.show(here.map((peer) => ({ ...peer, rtt_ms: Math.round(peer.rtt_ms ?? 0) })));
			await Promise.all([
				members && members.then((update) => update()),
				room && room.then((update) => update(names)),
				moderators?.update(),
			]);
		},
	};
}
