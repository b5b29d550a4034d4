// The card with the timeline's progress, and its switch.
import { command } from "./api.js";
import { h, region } from "./dom.js";
import { number, plural } from "./format.js";
import { person } from "./people.js";
import { badge, button, card, confirm, disclosure, link, muted, notice, p, row, stack, withCode } from "./widgets.js";

const MAX_NAMED_PEOPLE = 20;

/** @type {(summary: string, people: Reply.NamedAuthors | null) => Child} */
function namedPeople(summary, people) {
	if (!people?.count) return false;
	const shown = people.keys.slice(0, MAX_NAMED_PEOPLE);
	const more = people.count > shown.length && muted(`and ${number(people.count - shown.length)} more`);
	return disclosure(`${summary}: ${plural(people.count, "person", "people")}`, stack(shown.map(person), more));
}

const offer = () => [
	p("It is off. It would keep your notes, your mentions, and the last 30 days of the people you follow."),
	h("a", { href: "#/start", class: "button primary" }, "Turn on my timeline"),
];

/** @type {(now: Reply.Timeline) => Child} */
const details = (now) =>
	disclosure(
		"Details",
		stack(
			now.visits.relays > 0 && muted(`${plural(now.visits.relays, "more relay is", "more relays are")} visited daily.`),
			namedPeople("Nothing found", now.not_found),
			namedPeople("Only polled", now.polled),
			now.details.map((text) => muted(withCode(text))),
			muted(`${plural(now.new, "new event")} since the timeline last started.`),
		),
	);

/** @type {(context: Context) => Card} */
export function timelineCard({ refresh }) {
	const turnOff = () =>
		confirm("Turn off the timeline?", "Its events, the owners and the outbox stay.", "Turn off", () =>
			command("timeline_off").then(refresh),
		);
	const resume = (/** @type {string} */ key) => command("timeline_on", { key }).then(refresh);

	const { element, show } = region((/** @type {Reply.Timeline} */ now) =>
		now.state === "off"
			? offer()
			: [
					now.keys.map((key) => p(person(key))),
					row(
						badge(now.state, now.state === "live" ? "good" : "warn"),
						`${now.complete} of ${plural(now.relays, "relay")} complete`,
					),
					now.state === "searching" && muted(`Asking ${now.index_relays.join(", ")} for your lists.`),
					muted(`${plural(now.authors, "author")}. The outbox is `, link("settings", now.outbox ? "on" : "off"), "."),
					now.problems.map((text) => notice("warn", withCode(text))),
					details(now),
					row(now.state === "paused" && button("Resume", () => resume(now.keys[0])), button("Turn off", turnOff)),
				],
	);
	return { element: card("Your timeline", element), update: () => command("timeline_status").then(show) };
}
