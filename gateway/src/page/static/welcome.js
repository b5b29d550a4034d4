// Ends the first run: says in its view when the first note has arrived, and what to do next.
import { h, region } from "./dom.js";
import { link, notice } from "./widgets.js";

let isExpected = false;

/** Gives the next list of notes a welcome. */
export function expectArrival() {
	isExpected = true;
}

/** @returns {Region<boolean> | undefined} It shows whether a note has arrived. */
export function takeWelcome() {
	if (!isExpected) return undefined;
	isExpected = false;

	const welcome = region(
		(/** @type {boolean} */ hasArrived) =>
			hasArrived
				? notice(
						"good",
						"It works: the first note is here. Next, ",
						link("settings/apps", "use it in your client"),
						".",
					)
				: notice(
						"",
						"It is set up, and waits for the first note. ",
						link("overview", "Overview"),
						" shows any problem.",
					),
		h("div", { role: "status" }),
	);
	welcome.show(false);
	return welcome;
}
