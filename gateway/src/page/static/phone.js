// Lets the owner's phone connect over the local network, and shows its URL.
import { base, clientUrl, command } from "./api.js";
import { recipes } from "./clients.js";
import { fill, h, region } from "./dom.js";
import { publicKey } from "./keys.js";
import { qrCode } from "./pictures.js";
import {
	button,
	card,
	code,
	copyable,
	field,
	form,
	identifier,
	muted,
	notice,
	p,
	signInNotice,
	stack,
} from "./widgets.js";

const LOOPBACK = /^(localhost|127\.[\d.]+|\[::1\])$/;

export const unencrypted = () =>
	notice(
		"warn",
		"The traffic is not encrypted: others on this network can read and change it, including private topics.",
	);

/** @type {(url: string, what: string) => Child} */
export function address(url, what) {
	const picture = stack();
	qrCode(url, url).then(
		(image) => fill(picture, image),
		() => {},
	);
	return [copyable(url, what), picture];
}

/** @type {(phone: Reply.PhoneReport, run: PhoneCommand) => Child} */
function portForPhones({ on, urls: [url, ...others], problem, owners }, run) {
	/** @type {(verb: string) => Child} */
	const turnOn = (verb) =>
		form(
			owners.length === 0
				? [field("The npub that your phone uses", "key", { required: true })]
				: on
					? [field("Another npub, if the phone uses one", "key")]
					: [],
			verb,
			(values) => run("phone_on", { key: values.key ? publicKey(values.key) : null }),
		);
	if (!on)
		return [
			p(
				"Let your phone connect over this network. Only owners and guests are served.",
				owners.length === 0 && " This key becomes an owner.",
			),
			p("The apps of all owners can then read and write every private topic."),
			turnOn("Turn on"),
			unencrypted(),
		];
	return [
		problem && notice("warn", `Phones cannot connect: ${problem}.`),
		url && address(url, "URL for phones"),
		others.length > 0 &&
			muted(
				"Other addresses of this machine: ",
				others.map((other) => [code(other), " "]),
			),
		owners.length > 0
			? p(
					"Besides guests, only these keys are served: ",
					owners.map((owner) => [identifier("npub", publicKey(owner)), " "]),
				)
			: notice("warn", "Only guests are served, because there is no owner."),
		turnOn(url ? "Add key" : "Try again"),
		url && [
			recipes(true),
			muted(
				"Nos, Nostrord, Chachi, Flotilla and web clients need a wss:// address. A firewall must let the port through.",
			),
		],
		unencrypted(),
		p(button("Turn off", () => run("phone_off"))),
	];
}

/**
 * The public URL, if there is one, and for operators the port for phones. Only that port gives the rights of a local client.
 * @type {(overview: Overview) => Card}
 */
export function phoneCard(overview) {
	const publicUrl = LOOPBACK.test(base.hostname) ? overview.status?.relay_url : clientUrl();
	const isOperator = overview.role === "operator";
	/** @type {(name: "phone_on" | "phone_off" | "phone_status", fields?: object) => Promise<void>} */
	const run = async (name, fields) => view.show(await command(name, fields));
	const view = region((/** @type {Reply.PhoneReport} */ state) => portForPhones(state, run));
	return {
		element: card(
			"On your phone",
			publicUrl && address(publicUrl, "public URL"),
			isOperator
				? [publicUrl && h("h3", {}, "In this network only"), view.element]
				: !publicUrl && signInNotice("connect a phone"),
		),
		update: async () => (isOperator ? run("phone_status") : undefined),
	};
}
