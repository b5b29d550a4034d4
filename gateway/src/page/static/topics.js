// The view of all topics: join, create and discover them.
import { command } from "./api.js";
import { fill, h, region, svg } from "./dom.js";
import { number, plural } from "./format.js";
import { offerModerators } from "./moderators.js";
import { unreadBadges } from "./unread.js";
import {
	aside,
	badge,
	bdi,
	button,
	card,
	checkbox,
	columns,
	confirm,
	field,
	form,
	muted,
	row,
	signInNotice,
	stack,
	table,
	time,
	toast,
	topicLink,
} from "./widgets.js";

/** @type {Record<string, [string, string]>} */
const STATES = {
	syncing: ["syncing", "good"],
	rotating: ["changing its secret", "good"],
	alone: ["no neighbors yet", "warn"],
	disconnected: ["lost its neighbors", "warn"],
	failed: ["failed", "bad"],
};

/** @type {(topic: Topic) => Child} */
export function topicState({ state, reason, neighbors, paused }) {
	const [text, tone] = paused
		? ["sending paused", "warn"]
		: state === "joined"
			? [plural(neighbors.length, "neighbor"), "good"]
			: (STATES[state] ?? ["searching", "warn"]);
	return [badge(text, tone), reason && ` ${reason}`];
}

/** @type {(text: string) => HTMLElement} */
export const privateBadge = (text) =>
	h(
		"span",
		{ class: "badge locked" },
		svg(
			"svg",
			{ viewBox: "0 0 12 12", "aria-hidden": "true" },
			svg("path", { d: "M2 5h1V4a3 3 0 0 1 6 0v1h1v6H2zm2.3 0h3.4V4a1.7 1.7 0 0 0-3.4 0z" }),
		),
		text,
	);

/** @type {(title: string, effect: string) => HTMLElement} */
const kindChoice = (title, effect) =>
	checkbox([h("strong", {}, title), aside(effect)], "kind", { type: "radio", value: title, required: true });

/** @type {ViewFactory} */
export function topics({ overview, refresh, signal }) {
	const unread = unreadBadges(signal);
	const list = region((/** @type {Topic[]} */ all) =>
		table(
			["Topic", "State"],
			all.map((topic) => [
				row(topicLink(topic.name), topic.private && privateBadge("private"), unread(all).get(topic.name)),
				topicState(topic),
			]),
			"This gateway is in no topic.",
		),
	);
	list.show(overview.status?.topics ?? []);

	/** @type {(name: "topic_create" | "topic_join", fields: object) => Promise<void>} */
	async function enter(name, fields) {
		const reply = await command(name, fields);
		const isLink = "topic" in fields && /^ngwlink/i.test(String(fields.topic));
		toast(
			isLink
				? `Connecting to the link's gateway in ${reply.name}.`
				: reply.already
					? `Already in ${reply.name}.`
					: `${"private" in fields && fields.private ? "Created" : "Joined"} ${reply.name}.`,
		);
		await refresh();
		// Going to a view closes all dialogs.
		const suggested = reply.suggested_moderators;
		if (suggested)
			addEventListener("hashchange", () => offerModerators(reply.name, suggested, refresh), {
				once: true,
			});
		location.hash = `#/topics/${encodeURIComponent(reply.name)}`;
	}

	/** @param {string} topic */
	async function join(topic) {
		// Without its beginning, a link or an invite would be the name of a new public topic.
		if (!/^ngw/i.test(topic) && /^[a-z\d]{0,8}[ac-hj-np-z02-9]{60,}$/i.test(topic)) {
			throw new Error("This looks like an incomplete link or invite. Copy all of it; it starts with “ngw”.");
		}
		await enter("topic_join", { topic }).catch((error) => {
			if (!error.message.includes("--as")) throw error;
			confirm(
				"That name is taken",
				"You have another topic with this name. The two stay apart.",
				"Join",
				(values) => enter("topic_join", { topic, ...values }),
				[field("Name on this gateway", "as", { required: true })],
			);
		});
	}

	const found = h("div", { class: "stack", "aria-live": "polite" });
	async function discover() {
		const { neighbors, answered, topics: listed } = await command("topic_discover");
		fill(
			found,
			table(
				["Topic", "Members", "Last event", ""],
				listed.map(({ name, members, last_event, joined }) => [
					bdi(name),
					`${number(members)} or more`,
					last_event ? time(last_event) : "none",
					joined ? "joined" : button("Join", () => enter("topic_create", { name }), { about: name }),
				]),
				neighbors
					? `No topics are listed; ${answered} of ${plural(neighbors, "neighbor")} answered.`
					: "There are no neighbors to ask yet.",
			),
		);
	}

	const actions =
		overview.role !== "operator"
			? signInNotice("join, create and discover topics")
			: stack(
					columns(
						card(
							"Join a topic",
							form([field("Name, link or invite", "topic", { required: true })], "Join", ({ topic }) => join(topic)),
							muted("Members of a topic see each other's IP addresses."),
						),
						card(
							"Create a topic",
							form(
								[
									field("Name of the new topic", "name", { required: true }),
									h(
										"fieldset",
										{ class: "stack kinds" },
										h("legend", {}, "Who can read it?"),
										kindChoice("Private", "Only those you invite. You can share pictures."),
										kindChoice("Public", "Anyone who knows or guesses the name."),
									),
								],
								"Create",
								({ name, kind }) => enter("topic_create", { name, private: kind === "Private" }),
							),
						),
					),
				);
	return {
		title: "Topics",
		content: [
			card("Joined", list.element),
			actions,
			overview.role === "operator" &&
				card(
					"Discover",
					muted("Other gateways can list their public topics."),
					found,
					button("Ask the neighbors", discover),
				),
		],
		update: ({ status }) => list.show(status?.topics ?? []),
	};
}
