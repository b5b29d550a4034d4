// Chooses the moderators of a topic.
import { command } from "./api.js";
import { region } from "./dom.js";
import { publicKey } from "./keys.js";
import { rereadEvents } from "./events.js";
import { person, shortKey } from "./people.js";
import { button, card, checkbox, confirm, form, keyField, messageOf, muted, notice, spread, toast } from "./widgets.js";

/** @type {(name: string) => Card} */
export function moderatorsCard(name) {
	/** @type {(fields?: object) => Promise<void>} */
	const change = async (fields) => list.show(await command("topic_moderators", { name, ...fields }));
	const list = region((/** @type {Pick<Reply.Moderators, "moderators" | "problem">} */ { moderators, problem }) => [
		problem && notice("warn", `${messageOf(problem)}.`),
		moderators.map((key) =>
			spread(
				person(key),
				button("Remove", () => change({ remove: [key] }).then(rereadEvents), {
					about: `moderator ${shortKey(key)}`,
				}),
			),
		),
		muted(
			moderators.length
				? "What they report or mute in public is hidden here."
				: "None. What a moderator reports or mutes in public would be hidden here.",
			" Each member chooses their own.",
		),
	]);
	const add = form(
		[keyField("Moderator's public key", true)],
		"Add moderator",
		async ({ key }, element) => {
			await change({ add: [publicKey(key)] });
			element.reset();
			rereadEvents();
		},
		"",
	);
	return {
		element: card("Moderators", list.element, add),
		update: () => change().catch((error) => list.show({ moderators: [], problem: messageOf(error) })),
	};
}

/** @type {(name: string, suggested: string[], refresh: Refresh) => void} */
export function offerModerators(name, suggested, refresh) {
	const text =
		"You were invited with these moderators. What those that you choose report or mute is hidden in this topic, on this gateway. You can see what was hidden, and change your mind.";
	confirm(
		"Choose moderators?",
		text,
		"Choose them",
		async (values) => {
			const add = suggested.filter((key) => key in values);
			if (add.length === 0) return;
			await command("topic_moderators", { name, add });
			toast("The moderators are chosen.");
			await refresh();
		},
		suggested.map((key) => checkbox(person(key), key, { checked: true })),
		"No moderators",
	);
}
