// Adds an owner, and copies their profile, lists and notes from other relays.
import { ownerCommand } from "./api.js";
import { fill, h } from "./dom.js";
import { plural, sum } from "./format.js";
import { publicKey } from "./keys.js";
import { person } from "./people.js";
import { Relay, signer } from "./relay.js";
import { button, dialog, form, keyField, messageOf, muted, notice, p, row, stack, tallForm, toast } from "./widgets.js";

const MAX_RELAYS = 10;

/** @type {(url: string, results: Brought[]) => Child} */
function outcomeAt(url, results) {
	const error = results.find((result) => result.error)?.error;
	/** @type {(name: "added" | "known" | "refused") => number} */
	const total = (name) => sum(results.map(({ counts }) => counts?.[name] ?? 0));
	const counts = `${plural(total("added"), "new event")}, ${total("known")} known, ${total("refused")} refused.`;
	return notice(
		error ? "warn" : "good",
		`${url}: `,
		error ? [messageOf(error), total("added") > 0 && `. ${counts}`] : counts,
	);
}

/** @type {(key: string, refresh: Refresh) => void} */
export function offerToBring(key, refresh) {
	const closed = new AbortController();
	const relays = h("textarea", {
		name: "relays",
		rows: 3,
		required: true,
		spellcheck: "false",
		autocapitalize: "off",
		placeholder: "wss://relay.example.org",
	});
	const outcome = h("div", { class: "stack", "aria-live": "polite" });
	const bring = tallForm(
		[h("label", {}, "Relays that you use, one per line", relays)],
		"Bring them",
		async (values) => {
			const urls = values.relays.split(/[\s,]+/).filter(Boolean);
			fill(outcome, muted("Copying. Closing this stops it, and keeps what has arrived."));
			const { done } = await ownerCommand("bring", { key, relays: urls }, closed.signal).finally(() => fill(outcome));
			fill(
				outcome,
				[...new Set(done.results.map(({ url }) => url))].map((url) =>
					outcomeAt(
						url,
						done.results.filter((result) => result.url === url),
					),
				),
			);
			await refresh();
		},
	);
	const text = p(
		"The gateway can copy them from your relays, with the notes that mention you. It then knows your name and the people you follow. The copies are not shared.",
	);
	const element = dialog("Bring your profile, lists and notes?", [p(person(key)), text, bring, outcome]);
	element.addEventListener("close", () => closed.abort());
	bring.append(row(bring.querySelector("button"), element.querySelector(".dismiss")));
	// Their relay list (NIP-65) may be here already.
	new Relay(undefined, closed.signal).query({ kinds: [10002], authors: [key] }).then(
		([list]) => {
			const written =
				list?.tags.filter(([name, url, marker]) => name === "r" && url?.startsWith("wss://") && marker !== "read") ??
				[];
			relays.value ||= written
				.slice(0, MAX_RELAYS)
				.map(([, url]) => url)
				.join("\n");
		},
		() => {},
	);
}

/** @type {(context: Context) => HTMLElement} */
export function addOwnerForm({ refresh }) {
	/** @param {string} text */
	async function add(text) {
		const key = publicKey(text);
		await ownerCommand("add", { key });
		toast("Added the owner.");
		await refresh();
		offerToBring(key, refresh);
	}
	return stack(
		form([keyField("Your public key")], "Add owner", ({ key }, element) => add(key).then(() => element.reset())),
		muted("An owner uses all private topics while the port for phones is open."),
		button("Ask my browser extension for it", async () => add(await signer().getPublicKey())),
	);
}
