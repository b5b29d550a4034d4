// The settings' tab for Nostr clients, on this machine and on a phone.
import { clientsCard, localhostNotice } from "./clients.js";
import { phoneCard } from "./phone.js";
import { testNoteCard } from "./test-note.js";
import { columns, stack } from "./widgets.js";

/** @type {ViewFactory} */
export function view(context) {
	const test = testNoteCard(context);
	const phone = phoneCard(context.overview);
	return {
		content: [localhostNotice(), columns(stack(clientsCard(), test.element), phone.element)],
		async update(latest) {
			test.update(latest);
			await phone.update();
		},
	};
}
