// Publishes a note with a throwaway key, to show that the relay and a topic work.
import { request } from "./api.js";
import { fill, h, region } from "./dom.js";
import { whereabouts } from "./fate.js";
import { Relay, allowAuthentication } from "./relay.js";
import { card, choices, form, muted, topicLink } from "./widgets.js";

/** @type {(topic: string) => Promise<unknown>} */
export async function publishTestNote(topic) {
	const { event } = await request("test-note");
	const connection = new AbortController();
	return new Relay(topic, connection.signal).publish(event).finally(() => connection.abort());
}

/**
 * Publishes a note, and reads it back over another connection.
 * @type {(context: Context) => StatusCard}
 */
export function testNoteCard({ overview, signal }) {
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
		update({ status }) {
			const names = status?.topics.map(({ name }) => name) ?? [];
			const chosen = select.value || "global";
			topics.show(names);
			if (names.includes(chosen) && select.value !== chosen) select.value = chosen;
			label.hidden = names.length === 0;
		},
	};
}
