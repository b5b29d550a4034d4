// The view for the first minute: the timeline, the URL, where it goes, a test note, the owner, a phone.
import { base, clientUrl, ownerCommand, request } from "./api.js";
import { addOwnerForm } from "./bring.js";
import { fill, h, region } from "./dom.js";
import { eventsOf } from "./events.js";
import { feed } from "./feed.js";
import { whereabouts } from "./notes.js";
import { unfetched } from "./owners.js";
import { person } from "./people.js";
import { phone } from "./phone.js";
import { Relay, allowAuthentication } from "./relay.js";
import { timelineCard } from "./timeline.js";
import {
	card,
	choices,
	columns,
	copyable,
	facts,
	form,
	link,
	muted,
	notice,
	p,
	signInNotice,
	stack,
	topicLink,
} from "./widgets.js";

/** @type {[string, string][]} */
const RECIPES = [
	[
		"Jumble",
		"Settings → Relays → Read & Write Relays → Add, then Save. Turn on Settings → System → “Allow insecure connections”. Leave “Protected” off, except in private topics.",
	],
	["noStrudel", "Settings → Mailboxes → add it to the outbox and the inbox relays."],
	["Snort", "Settings → Relays → Add, then Save. “Use Local Relay” is only a cache."],
	["Notedeck", "Settings → Configure relays → Add relay."],
	["Amethyst", "Menu → Relays → Local Relays → Add, then Save."],
	["Damus", "Menu → Relays → Add relay. Type the ws:// too."],
];
const LOOPBACK = /^(localhost|127\.[\d.]+|\[::1\])$/;

/** @type {ViewFactory} */
export function start(context) {
	const { overview, description } = context;
	const isLoopback = LOOPBACK.test(base.hostname);
	const owners = region((/** @type {Owner[]} */ all) =>
		all.length
			? [
					all.map(({ pubkey }) => p(person(pubkey))),
					all.filter((owner) => owner.unfetched_messages > 0).map(unfetched),
					p(link("owners", "See where your notes went")),
				]
			: [
					p(
						"You can also become an owner without a timeline. An owner's notes are shared at once and kept forever, and so are old versions of their follow list.",
					),
					addOwnerForm(context),
				],
	);
	const timeline = overview.role === "operator" ? timelineCard(context) : undefined;
	const test = testNote(context);
	const phones = phone(overview, isLoopback);
	const phoneCard = card("On your phone", phones.content);
	const connect = card(
		"Add this relay to your client",
		copyable(clientUrl(), "relay URL"),
		h(
			"details",
			{ open: true },
			h("summary", {}, "Where it goes"),
			facts(RECIPES),
			muted(
				"Coracle, Gossip and Primal cannot publish to a local relay. Chrome, Edge and Firefox may ask whether a web client may reach this device: allow it. In Brave, turn Shields off for the site. Safari blocks it: use another browser, an app, or a wss:// address.",
			),
		),
	);
	return {
		title: "Get started",
		content: [
			base.hostname === "localhost"
				? notice(
						"",
						"Use ",
						h("a", { href: clientUrl().replace("ws", "http") }, "127.0.0.1"),
						" instead of localhost, here and in your client. Clients take localhost for a cache, so the gateway does not share what they write there.",
					)
				: description && p(description),
			overview.role === "local" && signInNotice("turn on your timeline, or choose the owner"),
			timeline
				? columns(stack(timeline.element, card("Owner", owners.element)), stack(connect, test.element))
				: columns(connect, stack(test.element, overview.role === "visitor" && phoneCard)),
			overview.role !== "visitor" &&
				columns(
					stack(
						card(
							"A second machine",
							p(
								"Start a gateway there. Gateways in the same topic find each other, and then exchange notes. If they do not, open the topic under ",
								link("topics", "Topics"),
								", and give the other gateway its link.",
							),
						),
						card(
							"A private conversation",
							p(
								"Create a private topic under ",
								link("topics", "Topics"),
								", and give your friend an invite. You can both write on this page, with a browser extension that signs.",
							),
						),
					),
					phoneCard,
				),
			overview.role === "visitor" && [
				card("Latest notes", feed(eventsOf(undefined, context.signal), context.signal, { hasSearch: true }).element),
				signInNotice("manage this gateway"),
			],
		],
		async update({ status }) {
			test.offer(status?.topics.map((topic) => topic.name) ?? []);
			if (overview.role === "operator") owners.show((await ownerCommand("list")).owners);
			await timeline?.update();
			await phones.update();
		},
	};
}

/**
 * Publishes a note, and reads it back over another connection.
 * @type {(context: Context) => TopicOffer}
 */
function testNote({ overview, signal }) {
	const steps = h("ol", { "aria-live": "polite" });
	const select = h("select", { name: "topic" });
	const label = h("label", { hidden: true }, "Topic", select);
	const topics = region((/** @type {string[]} */ names) => choices(names.map((name) => [name, name])), select);
	/** @type {(...text: Child[]) => HTMLElement} */
	const step = (...text) => steps.appendChild(h("li", {}, text));

	/** @type {(topic: string | undefined, connections: AbortSignal) => Promise<void>} */
	async function run(topic, connections) {
		const { event } = await request("test-note");
		const began = performance.now();
		/** @type {Promise<string>} */
		const arrived = new Promise((resolve) => {
			new Relay(topic, connections).subscribe({ ids: [event.id] }, { event: () => resolve(""), closed: resolve });
			setTimeout(resolve, 15_000, "no answer");
		});
		const remark = await new Relay(topic, connections).publish(event);
		step("Stored", topic !== undefined && [" in ", topicLink(topic)], remark ? ` (${remark}).` : ".");
		const problem = await arrived;
		step(
			problem
				? `It could not be read back: ${problem}.${problem.startsWith("auth") ? " This needs a browser extension that signs." : ""}`
				: `Read back, as your client would, after ${Math.ceil(performance.now() - began)} ms.`,
		);
		if (overview.role !== "operator") return;
		const places = step("Asking the neighbors…");
		for (let attempt = 0; attempt < 5 && !signal.aborted; attempt++) {
			const { lines, isComplete } = await whereabouts(event.id);
			fill(places, lines);
			if (isComplete) break;
			await new Promise((resolve) => setTimeout(resolve, 1000));
		}
	}

	const publish = form([label], "Publish a test note", ({ topic }) => {
		const connections = new AbortController();
		fill(steps);
		allowAuthentication();
		return run(topic, connections.signal).finally(() => connections.abort());
	});
	return {
		element: card(
			"Try it",
			publish,
			steps,
			muted("The note is signed with a throwaway key. Everyone in the topic can read it for ten minutes."),
		),
		offer(names) {
			const chosen = select.value || "global";
			topics.show(names);
			if (names.includes(chosen) && select.value !== chosen) select.value = chosen;
			label.hidden = names.length === 0;
		},
	};
}
