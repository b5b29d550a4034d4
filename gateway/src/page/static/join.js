// Joins and creates topics.
import { command } from "./api.js";
import { offerModerators } from "./moderators.js";
import { confirm, field, toast } from "./widgets.js";

/** The topics whose administration is open. A new room begins so, because its first step is an invite. */
export const managedTopics = /** @type {Set<string>} */ (new Set());

/** @type {(name: string) => string} */
export const topicAddress = (name) => `#/topics/${encodeURIComponent(name)}`;

/** @type {(refresh: Refresh) => Entered} */
const openTopic =
	(refresh) =>
	async ({ name }) => {
		await refresh();
		location.hash = topicAddress(name);
	};

/** @type {(reply: { is_served_at_root?: boolean }) => string} */
const warningOf = (reply) =>
	reply.is_served_at_root
		? " Programs on this machine also get its notes at the plain URL. To stop that, set access.isolate_private_topics."
		: "";

/** @type {(name: string, isPrivate: boolean, refresh: Refresh, entered?: Entered) => Promise<void>} */
export async function createTopic(name, isPrivate, refresh, entered = openTopic(refresh)) {
	const reply = await command("topic_create", { name, private: isPrivate });
	toast(`${reply.already ? "Already in" : isPrivate ? "Created" : "Joined"} ${reply.name}.${warningOf(reply)}`);
	if (isPrivate) managedTopics.add(reply.name);
	await entered(reply);
}

/** @type {(topic: string, refresh: Refresh, entered?: Entered) => Promise<void>} By a name, a link or an invite. */
export async function joinTopic(topic, refresh, entered = openTopic(refresh)) {
	// Without its beginning, a link or an invite would be the name of a new public topic.
	if (!/^ngw/i.test(topic) && /^[a-z\d]{0,8}[ac-hj-np-z02-9]{60,}$/i.test(topic))
		throw new Error("This looks like an incomplete link or invite. Copy all of it; it starts with “ngw”.");

	/** @param {object} fields */
	async function join(fields) {
		const reply = await command("topic_join", { topic, ...fields });
		const { name, already, suggested_moderators: suggested } = reply;
		if (/^ngwlink/i.test(topic)) toast(`Connecting to the link's gateway in ${name}.`);
		else toast(`${already ? "Already in" : "Joined"} ${name}.${warningOf(reply)}`);

		// Going to a view closes all dialogs.
		if (suggested) addEventListener("hashchange", () => offerModerators(name, suggested, refresh), { once: true });
		await entered(reply);
	}

	await join({}).catch((error) => {
		if (!error.message.includes("--as")) throw error;
		confirm("That name is taken", "You have another topic with this name. The two stay apart.", "Join", join, [
			field("Name on this gateway", "as", { required: true }),
		]);
	});
}

/** Fails if what the user writes would still go to one of them. */
export async function leaveDefaultTopics() {
	const { kept, left } = await command("topic_leave_defaults");
	if (kept.length === 0) return;

	const done = left.length > 0 ? `Left ${left.join(", ")}. ` : "";
	throw new Error(`${done}A bridge uses ${kept.join(", ")}, so it stays a default topic. Remove that bridge first.`);
}
