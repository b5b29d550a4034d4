// What a browser sees that is not signed in: how to use the relay, and on another machine its latest notes.
import { clientsCard, localhostNotice } from "./clients.js";
import { eventsOf } from "./events.js";
import { feed } from "./feed.js";
import { phoneCard } from "./phone.js";
import { testNoteCard } from "./test-note.js";
import { card, columns, p, signInNotice, stack } from "./widgets.js";

/** @type {ViewFactory} */
export function view(context) {
	const { overview, description, signal } = context;
	const isVisitor = overview.role === "visitor";
	const test = testNoteCard(context);
	return {
		title: isVisitor ? "A Nostr relay" : "Get started",
		content: [
			localhostNotice() || (description && p(description)),
			!isVisitor && signInNotice("keep your timeline, join a topic or bridge a relay"),
			columns(clientsCard(), stack(test.element, isVisitor && phoneCard(overview).element)),
			isVisitor && [
				card("Latest notes", feed(eventsOf(undefined, signal), signal, { hasSearch: true }).element),
				signInNotice("manage this gateway"),
			],
		],
		update: test.update,
	};
}
