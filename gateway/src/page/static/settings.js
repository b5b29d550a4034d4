// The general settings: the outbox, default topics, pictures, the start at login, and the relay's name.
import { command } from "./api.js";
import { h, region } from "./dom.js";
import { leaveDefaultTopics } from "./join.js";
import { askForPictures, saveSetting, setPictures } from "./setting.js";
import {
	badge,
	bdi,
	button,
	card,
	confirm,
	dialog,
	field,
	form,
	muted,
	notice,
	p,
	spread,
	toast,
	withCode,
} from "./widgets.js";

/** @param {boolean} isOn */
const onOrOff = (isOn) => (isOn ? badge("on", "good") : badge("off", "muted"));

/** @type {(title: string, state: HTMLElement, meaning: Child, control: Child) => HTMLElement} */
const entry = (title, state, meaning, control) =>
	h("div", { class: "setting" }, spread(h("div", {}, h("strong", {}, title), " ", state), control), muted(meaning));

/** @type {(title: string, isOn: boolean, meaning: Child, turnOn: () => unknown, turnOff: () => unknown) => HTMLElement} */
const switchEntry = (title, isOn, meaning, turnOn, turnOff) =>
	entry(
		title,
		onOrOff(isOn),
		meaning,
		button(isOn ? "Turn off" : "Turn on", isOn ? turnOff : turnOn, { about: title }),
	);

/** @type {(isOn: boolean, refresh: Refresh) => HTMLElement} */
function outboxEntry(isOn, refresh) {
	const set = (/** @type {boolean} */ on) =>
		saveSetting("outbox.enabled", on, `The outbox is ${on ? "on" : "off"}.`).then(refresh);
	const turnOn = () =>
		confirm(
			"Turn the outbox on?",
			"From now on, the public notes that owners write here go to their relays, and to those of the people they mention. These relays learn your IP address. Earlier notes stay here, unless they were waiting when the outbox was turned off.",
			"Turn on",
			() => set(true),
		);
	const meaning = "Sends what you write here to your relays, and to the people you mention.";
	return switchEntry("Outbox", isOn, meaning, turnOn, () => set(false));
}

/** @type {(topics: string[], refresh: Refresh) => Child} */
function defaultTopicsEntry(topics, refresh) {
	const none =
		"What you write goes to no topic, unless a hashtag names one. The setting `topics.default` changes that.";
	if (topics.length === 0) return entry("Default topics", onOrOff(false), withCode(none), false);

	async function leave() {
		await leaveDefaultTopics().finally(refresh);
		toast("Left the default topics.");
	}
	const ask = () =>
		confirm(
			"Leave the default topics?",
			"What you write no longer goes there, and the gateway also leaves “announcements”. Stored notes stay.",
			"Leave",
			leave,
		);
	const meaning = ["What you write also goes to ", bdi(topics.join(", ")), ", whose members see your IP address."];
	return entry("Default topics", onOrOff(true), meaning, button("Leave", ask, { about: "Default topics" }));
}

/** @type {(state: Reply.AutostartState, refresh: Refresh) => HTMLElement} */
function autostartEntry(state, refresh) {
	const title = "Start at login";
	const noSystemd = "This machine does not run systemd, so nothing starts the gateway. Start it in another way.";

	/** @param {boolean} on */
	async function set(on) {
		const { state, notes } = await command("autostart", { on });
		await refresh();
		if (state === "without_systemd") return dialog("Saved, but not in effect", notice("warn", noSystemd));

		const receipt = `${title} is ${on ? "on" : "off"}`;
		if (notes.length === 0) return toast(`${receipt}.`);
		dialog(
			receipt,
			notes.map((note) => notice("warn", withCode(note), ".")),
		);
	}

	if (state === "without_systemd") {
		const turnOff = button("Turn off", () => set(false), { about: title });
		return entry(title, badge("no effect", "warn"), noSystemd, turnOff);
	}

	const replace = () =>
		confirm("Start this gateway instead?", "Another gateway starts at login now, and only one can.", "Replace it", () =>
			set(true),
		);
	const turnOn = state === "other_gateway" ? replace : () => set(true);
	const meaning = "Starts this gateway, as it runs now, whenever you log in to its machine.";
	return switchEntry(title, state === "on", meaning, turnOn, () => set(false));
}

/** @type {(names: [string, string | null], refresh: Refresh) => Child} */
function nameForm([name, adminsName], refresh) {
	// In quotation marks, a name is never read as anything else.
	const save = (/** @type {Strings} */ values) =>
		saveSetting("relay.name", JSON.stringify(values.name), "Saved the name.").then(refresh);
	return [
		form(
			[field("The name that clients show", "name", { value: name, required: true, pattern: ".*\\S.*" })],
			"Save name",
			save,
			"",
		),
		adminsName !== null &&
			notice("warn", "An admin has named it ", bdi(adminsName), " with a client (NIP-86). That name stays in effect."),
	];
}

/** @type {ViewFactory} */
export function view({ refresh }) {
	const switches = region((/** @type {GeneralSettings} */ { outbox, topics, pictures, autostart }) => [
		outboxEntry(outbox, refresh),
		defaultTopicsEntry(topics, refresh),
		switchEntry("Pictures", pictures, "Shows the pictures of public notes and profiles.", askForPictures, () =>
			setPictures(false),
		),
		autostartEntry(autostart, refresh),
	]);
	const name = region((/** @type {[string, string | null]} */ names) => nameForm(names, refresh));

	return {
		content: h(
			"div",
			{ class: "stack narrow" },
			card("What the gateway does", switches.element),
			card("The relay's name", name.element),
			p(withCode("All other settings are in a file: `nostr-gateway config default` explains them.")),
		),
		async update({ default_topics: topics = [] }) {
			const { outbox, pictures, autostart, ...settings } = await command("settings");
			switches.show({ outbox, topics, pictures, autostart });
			name.show([settings.name, settings.admins_name]);
		},
	};
}
