// The people who may write to the relay, besides what its access rule admits anyway.
import { command } from "./api.js";
import { region } from "./dom.js";
import { number } from "./format.js";
import { publicKey } from "./keys.js";
import { person, shortKey } from "./people.js";
import { afterPreview } from "./preview.js";
import { button, card, form, keyField, messageOf, muted, p, spread, toast, withCode } from "./widgets.js";

/** @type {Strings} By `access.write`. */
const RULES = {
	list: "Only these people, and those in `access.pubkeys`, may write.",
	authenticated: "Everyone who can reach the relay, and proves any key, may write.",
};
const OPEN = "Everyone who can reach the relay may write.";
const HOW_TO_LIMIT =
	"To let only the people below write, run `nostr-gateway config set access.write list`, and restart the gateway.";

/** @type {(refresh: Refresh) => Card} */
export function writersCard(refresh) {
	/** @type {(name: "allow" | "unallow", key: string, receipt: string) => Promise<void>} */
	async function change(name, key, receipt) {
		const { rights = [] } = await command(name, { key });
		toast([receipt, ...rights.map((right) => `${messageOf(right)}.`)].join(" "));
		await refresh();
	}

	/** @type {(key: string) => Promise<unknown>} */
	const remove = (key) =>
		afterPreview("Remove", "unallow", { key }, () => change("unallow", key, "Taken off the list."));

	const list = region((/** @type {ShownWriters} */ { rule, lines, total }) => [
		p(withCode(RULES[rule] ?? OPEN)),
		rule !== "list" && muted(withCode(HOW_TO_LIMIT)),
		lines.map(({ key = "" }) =>
			spread(
				person(key),
				button("Remove", () => remove(key), { about: `writer ${shortKey(key)}` }),
			),
		),
		total > lines.length &&
			muted(withCode(`${number(total - lines.length)} more; \`nostr-gateway banned\` lists all.`)),
	]);

	const add = form(
		[keyField("A person's public key")],
		"Let them write",
		(values, element) => {
			const key = publicKey(values.key);
			const allow = () => change("allow", key, "Added to the list.").then(() => element.reset());
			return afterPreview("Let them write", "allow", { key }, allow);
		},
		"",
	);

	return {
		element: card(
			"Who may write",
			list.element,
			add,
			muted("This also lifts a ban, and lets them read where that needs the list."),
		),
		async update() {
			const [{ writers }, { allowed }] = await Promise.all([command("settings"), command("banned")]);
			list.show({ rule: writers, ...allowed });
		},
	};
}
