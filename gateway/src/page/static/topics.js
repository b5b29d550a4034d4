// The view of all topics: join, create and discover them.
import { command } from "./api.js";
import { fill, h, region } from "./dom.js";
import { number, plural } from "./format.js";
import { createTopic, joinTopic } from "./join.js";
import { privateBadge, topicState } from "./topic-state.js";
import { unreadBadges } from "./unread.js";
import {
	bdi,
	button,
	card,
	columns,
	field,
	form,
	muted,
	radio,
	row,
	signInNotice,
	stack,
	table,
	time,
	topicLink,
} from "./widgets.js";

/** @type {ViewFactory} */
export function view({ overview, refresh, signal }) {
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
					joined ? "joined" : button("Join", () => createTopic(name, false, refresh), { about: name }),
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
							form([field("Name, link or invite", "topic", { required: true })], "Join", ({ topic }) =>
								joinTopic(topic, refresh),
							),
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
										radio("kind", "private", "Private", "A room for those you invite. You can share pictures."),
										radio("kind", "public", "Public", "Anyone who knows or guesses the name."),
									),
								],
								"Create",
								({ name, kind }) => createTopic(name, kind === "private", refresh),
							),
						),
					),
				);
	return {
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
