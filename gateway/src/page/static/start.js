// The first run: asks what the gateway is for, sets that up, and leads to the view in which its notes arrive.
import { clientUrl, command, ownerCommand } from "./api.js";
import { askToAdd, bridgeFields } from "./bridge-form.js";
import { h, region } from "./dom.js";
import { createTopic, joinTopic, leaveDefaultTopics, topicAddress } from "./join.js";
import { bech32, publicKey } from "./keys.js";
import { signer } from "./relay.js";
import { publishTestNote } from "./test-note.js";
import { expectArrival } from "./welcome.js";
import { button, checkbox, code, field, link, messageOf, muted, radio, tallForm, toast } from "./widgets.js";

/** @type {(...fields: Child[]) => HTMLFieldSetElement} A disabled one is neither checked nor submitted. */
const panel = (...fields) => h("fieldset", { class: "stack plain" }, fields);

/** @type {(context: Context) => Purpose} */
function timelinePurpose() {
	const asked = muted();
	command("timeline_status").then(
		({ index_relays: relays }) => asked.append(`Without one, the gateway asks ${relays.join(", ")}.`),
		() => {},
	);
	return {
		title: "Keep my timeline",
		effect: "A searchable copy of your notes, your mentions, and 30 days of the people you follow.",
		verb: "Turn on my timeline",
		needsKey: true,
		fields: panel(
			field("A relay that you use (optional)", "relay", { placeholder: "wss://relay.example.org" }),
			asked,
			muted("Your relays, and those of the people you follow, learn your key and IP address."),
			checkbox("Outbox: send what I write from now on to my relays, and to the people I mention", "outbox", {
				checked: true,
			}),
		),
		async run({ key, relay, outbox }, { leave, finish }) {
			const request = { key: publicKey(key), relays: relay ? [relay] : [], outbox: !!outbox };
			const { outbox: isOn } = await command("timeline_on", request);
			if (isOn && !outbox) await command("config_set", { key: "outbox.enabled", value: "false" });
			await leave();
			await finish("#/timeline");
		},
	};
}

/** @type {(context: Context) => Purpose} */
function topicPurpose({ refresh }) {
	return {
		title: "Join or make a topic",
		effect: "A channel that gateways share directly: public, or a private room for your friends.",
		verb: "Open the topic",
		fields: panel(
			field("Name, link or invite", "topic", { required: true }),
			radio("kind", "join", "Join it", "With a name, it is public: anyone who knows the name can read it.", true),
			radio("kind", "room", "Make a private room with this name", "Only those you invite can read it."),
			checkbox("Publish a test note there, which expires in ten minutes", "test", { checked: true }),
		),
		async run({ topic, kind, test }, { addOwner, leave, finish }) {
			/** @param {Reply.Joined} joined */
			async function entered({ name, private: isPrivate }) {
				await addOwner();
				await leave();
				// It may be one of the topics that were just left.
				if (!isPrivate) await command("topic_join", { topic });

				// The members of someone else's room need no test, and its history arrives anyway.
				if (test && (kind === "room" || !isPrivate))
					await publishTestNote(name).catch((error) => toast(`No test note: ${messageOf(error)}`));
				await finish(topicAddress(name));
			}
			return kind === "room" ? createTopic(topic, true, refresh, entered) : joinTopic(topic, refresh, entered);
		},
	};
}

/** @type {(context: Context) => Purpose} */
function bridgePurpose({ overview }) {
	const bridge = bridgeFields(overview, { isFirst: true });
	return {
		title: "Bridge a relay",
		effect: "Copy a public relay's notes into a topic, or yours to the relay.",
		verb: "Preview the bridge",
		fields: panel(bridge.elements),
		async run(values, { addOwner, leave, finish }) {
			async function added() {
				await addOwner();
				await leave();
				await finish(topicAddress(values.topic));
			}

			// A bridge would keep its topic among the default ones, so that must be left first.
			const usesDefault = overview.default_topics?.includes(values.topic);
			await askToAdd(bridge.read(values), added, usesDefault ? leave : undefined);
		},
	};
}

/** @type {(topics: string[]) => Child} */
const defaultTopicsQuestion = (topics) =>
	topics.length > 0 &&
	h(
		"fieldset",
		{ class: "stack" },
		h("legend", {}, `Stay in the public ${topics.length === 1 ? "topic" : "topics"} ${topics.join(", ")}?`),
		radio("defaults", "stay", "Stay", "What you write also goes there, and its members see your IP address.", true),
		radio("defaults", "leave", "Leave", "What you write goes only where you choose."),
	);

/** @type {ViewFactory} */
export function view(context) {
	const { overview, refresh } = context;
	const purposes = [timelinePurpose, topicPurpose, bridgePurpose].map((purpose) => purpose(context));
	let chosen = purposes[0];

	const keyLabel = h("span");
	const key = h("input", { name: "key", placeholder: "npub1…", autocomplete: "off", spellcheck: "false" });
	ownerCommand("list").then(
		({ owners: [first] }) => (key.value ||= first?.npub ?? ""),
		() => {},
	);
	const askExtension = async () => (key.value = bech32("npub", await signer().getPublicKey()));

	/** @type {(values: Strings) => SetupSteps} */
	const stepsOf = (values) => ({
		addOwner: async () => values.key && ownerCommand("add", { key: publicKey(values.key) }),
		leave: async () => values.defaults === "leave" && leaveDefaultTopics(),
		async finish(target) {
			await refresh();
			expectArrival();
			location.hash = target;
		},
	});

	const question = h(
		"fieldset",
		{ class: "purposes" },
		h("legend", {}, h("h2", {}, "What do you want to do first?")),
		purposes.map((purpose, index) => {
			const choice = radio("purpose", String(index), purpose.title, purpose.effect, purpose === chosen);
			choice.onchange = () => choose(purpose);
			return choice;
		}),
	);
	const defaults = region(defaultTopicsQuestion);
	defaults.show(overview.default_topics ?? []);
	const setup = tallForm(
		[
			question,
			h("label", {}, keyLabel, key),
			muted(
				"It becomes an owner, whose notes are kept for good, and whose phone may use all private topics. ",
				overview.has_owner && ["Earlier ", link("settings/owners", "owners"), " stay. "],
				button("Use my extension's key", askExtension, { style: "link" }),
			),
			purposes.map(({ fields }) => fields),
			defaults.element,
		],
		chosen.verb,
		(values) => {
			// A wrong key must be refused before anything is set up.
			if (values.key) publicKey(values.key);
			return chosen.run(values, stepsOf(values));
		},
	);

	/** @param {Purpose} purpose */
	function choose(purpose) {
		chosen = purpose;
		for (const { fields } of purposes) fields.hidden = fields.disabled = fields !== purpose.fields;
		key.required = !!purpose.needsKey;
		keyLabel.textContent = purpose.needsKey ? "Your public key" : "Your public key (optional)";
		setup.querySelector("button.primary")?.replaceChildren(purpose.verb);
	}
	choose(chosen);

	return {
		title: "Get started",
		content: [
			h("section", { class: "card narrow" }, setup),
			muted("The relay runs already, at ", code(clientUrl()), ". ", link("settings/apps", "Use it in a client")),
		],
		update: (latest) => defaults.show(latest.default_topics ?? []),
	};
}
