// Says which view an address names. Each view is a module that exports `view`, and is loaded when it is first opened.

/** @type {Section} It is not in the menu. */
const START = { path: "start", name: "Get started", load: () => import("./start.js") };
/** @type {Section} */
const PUBLIC = { path: "start", name: "A Nostr relay", load: () => import("./visitor.js") };

/** @type {Section[]} */
export const MENU = [
	{ path: "overview", name: "Overview", load: () => import("./overview.js") },
	{ path: "timeline", name: "Timeline", load: () => import("./timeline.js"), needsSession: "read your timeline" },
	{ path: "topics", name: "Topics", load: (topic) => (topic ? import("./topic.js") : import("./topics.js")) },
	{ path: "bridges", name: "Bridges", load: () => import("./bridges.js") },
	{
		path: "moderation",
		name: "Moderation",
		tabs: [
			{ path: "", name: "Review and bans", load: () => import("./moderation.js"), needsSession: "moderate" },
			{ path: "plugins", name: "Plugins", load: () => import("./plugins.js") },
			{ path: "refused", name: "Refused", load: () => import("./refused.js"), needsSession: "see what was refused" },
		],
	},
	{
		path: "settings",
		name: "Settings",
		tabs: [
			{ path: "", name: "General", load: () => import("./settings.js"), needsSession: "change settings" },
			{ path: "owners", name: "Owners and writers", load: () => import("./owners.js"), needsSession: "see owners" },
			{ path: "apps", name: "Apps and phone", load: () => import("./apps.js") },
			{ path: "disk", name: "Disk and backups", load: () => import("./disk.js"), needsSession: "make a backup" },
		],
	},
];

/** The addresses of 0.4.0 and earlier. */
const MOVED = new Map([
	["#/activity", "#/bridges"],
	["#/owners", "#/settings/owners"],
	["#/plugins", "#/moderation/plugins"],
	["#/refused", "#/moderation/refused"],
]);

/** @returns {ViewAddress} */
export function address() {
	const moved = MOVED.get(location.hash.replace(/\/$/, ""));
	if (moved) history.replaceState(history.state, "", moved);

	const [, path = "", argument = ""] = /^#\/([^/]*)\/?(.*)/.exec(location.hash) ?? [];
	try {
		return { path, argument: decodeURIComponent(argument) };
	} catch {
		return { path, argument };
	}
}

/** @type {(overview: Overview) => boolean} Someone has chosen an owner, a topic or a bridge. Neighbors come by themselves. */
export const isSetUp = ({ status, has_owner }) =>
	!!status &&
	(!!has_owner ||
		status.upstreams.length > 0 ||
		status.topics.some((topic) => topic.private || topic.how !== "config"));

/** @type {(address: ViewAddress, overview: Overview) => Route} */
export function routeTo({ path, argument }, overview) {
	const start = overview.role === "operator" ? START : PUBLIC;
	const home = isSetUp(overview) ? MENU[0] : start;
	const offered = overview.role === "visitor" ? [] : MENU;
	const section = [start, ...offered].find((other) => other.path === path) ?? home;

	const tab = section.tabs?.find((other) => other.path === argument) ?? section.tabs?.[0];
	return { section, tab };
}
