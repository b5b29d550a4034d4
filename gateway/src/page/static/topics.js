// The view of all topics: join, create and discover them.
import { command } from "./api.js";
import { fill, h, region } from "./dom.js";
import { number, plural } from "./format.js";
import { offerModerators } from "./moderators.js";
import { badge, button, card, checkbox, columns, field, form, muted, signInNotice, stack, table, time, toast, topicLink } from "./widgets.js";

/** @type {Record<string, [string, string]>} */
const STATES = {
    syncing: ["syncing", "good"],
    rotating: ["changing its secret", "good"],
    alone: ["no neighbors yet", "warn"],
    disconnected: ["lost its neighbors", "warn"],
    failed: ["failed", "bad"],
};

/** @type {(topic: Topic) => Child} */
export function topicState({ state, reason, neighbors }) {
    const [text, tone] = state === "joined" ? [plural(neighbors.length, "neighbor"), "good"] : STATES[state] ?? ["searching", "warn"];
    return [badge(text, tone), reason && ` ${reason}`];
}

/** @type {(context: Context) => View} */
export function topics({ overview, refresh }) {
    const list = region((/** @type {Topic[]} */ all) => table(
        ["Topic", "State"],
        all.map((topic) => [[topicLink(topic.name), topic.private && [" ", badge("private", "muted")]], topicState(topic)]),
        "This gateway is in no topic."));

    /** @type {(name: string, fields: object) => Promise<void>} */
    async function enter(name, fields) {
        const reply = await command(name, fields);
        const isLink = "topic" in fields && /^ngwlink/i.test(String(fields.topic));
        toast(isLink ? `Connecting to the link's gateway in ${reply.name}.` : reply.already ? `Already in ${reply.name}.` : `${"private" in fields && fields.private ? "Created" : "Joined"} ${reply.name}.`);
        await refresh();
        // Going to a view closes all dialogs.
        if (reply.suggested_moderators) addEventListener("hashchange", () => offerModerators(reply.name, reply.suggested_moderators, refresh), { once: true });
        location.hash = `#/topics/${encodeURIComponent(reply.name)}`;
    }

    /** @type {(topic: string) => Promise<void>} */
    async function join(topic) {
        // Without its beginning, a link or an invite would be the name of a new public topic.
        if (!/^ngw/i.test(topic) && /^[a-z\d]{0,8}[ac-hj-np-z02-9]{60,}$/i.test(topic)) {
            throw new Error("This looks like an incomplete link or invite. Copy all of it; it starts with “ngw”.");
        }
        await enter("topic_join", { topic });
    }

    const found = h("div", { class: "stack", "aria-live": "polite" });
    async function discover() {
        /** @type {{neighbors: number, answered: number, topics: {name: string, members: number, last_event: number | null, joined: boolean}[]}} */
        const { neighbors, answered, topics: listed } = await command("topic_discover");
        fill(found, table(
            ["Topic", "Members", "Last event", ""],
            listed.map(({ name, members, last_event, joined }) => [
                h("bdi", {}, name),
                `${number(members)} or more`,
                last_event ? time(last_event) : "none",
                joined ? "joined" : button("Join", () => enter("topic_create", { name }), { about: name }),
            ]),
            neighbors ? `No topics are listed; ${answered} of ${plural(neighbors, "neighbor")} answered.` : "There are no neighbors to ask yet."));
    }

    const actions = overview.role !== "operator" ? signInNotice("join, create and discover topics") : stack(
        columns(
            card("Join a topic",
                form([field("Name, link or invite", "topic", { required: true })], "Join", ({ topic }) => join(topic)),
                muted("Members of a topic see each other's IP addresses.")),
            card("Create a topic",
                form([field("Name of the new topic", "name", { required: true }), checkbox("Private", "private")], "Create",
                    (values) => enter("topic_create", { name: values.name, private: "private" in values })),
                muted("Anyone who knows the name can join a public topic. A private one needs an invite."))));
    return {
        title: "Topics",
        content: [
            actions,
            card("Joined", list.element),
            overview.role === "operator" && card("Discover", muted("Other gateways can list their public topics."), found, button("Ask the neighbors", discover)),
        ],
        update: ({ status }) => list.show(status?.topics ?? []),
    };
}
