// Starts the page: signs in, opens the view that the address names, and keeps it up to date.
import { activity } from "./activity.js";
import { Unreachable, base, request, saveSessionKey, sessionKey } from "./api.js";
import { byId, fill, h, region } from "./dom.js";
import { applyWithdrawals } from "./events.js";
import { moderation } from "./moderation.js";
import { isSetUp, overviewView } from "./overview.js";
import { owners } from "./owners.js";
import { startPeople } from "./people.js";
import { plugins } from "./plugins.js";
import { healthOf, problemCard } from "./problems.js";
import { refused } from "./refused.js";
import { siteRequest } from "./sites.js";
import { start } from "./start.js";
import { deleteSaved } from "./storage.js";
import { timeline } from "./timeline.js";
import { topic } from "./topic.js";
import { topics } from "./topics.js";
import { tabTitle } from "./unread.js";
import { aside, bdi, button, link, messageOf, notice, signInNotice, withCode } from "./widgets.js";

const UPDATE_MS = 5000;
const COSTLY_UPDATE_EVERY = 3;
const TIMEOUT_MS = 10_000;

/** @type {Route[]} */
const VIEWS = [
	{ path: "start", name: "Start", open: start },
	{ path: "overview", name: "Overview", open: overviewView },
	{ path: "timeline", name: "Timeline", open: timeline, needsSession: "read your timeline" },
	{ path: "topics", name: "Topics", open: (context) => (context.argument ? topic : topics)(context) },
	{ path: "activity", name: "Activity", open: activity },
	{ path: "owners", name: "Owners", open: owners, needsSession: "see where your notes went, or restore a list" },
	{ path: "refused", name: "Refused", open: refused, needsSession: "see what was refused" },
	{ path: "moderation", name: "Moderation", open: moderation, needsSession: "see held events and bans" },
	{ path: "plugins", name: "Plugins", open: plugins },
];

/** @type {Overview} */
let overview = { role: "visitor", now: 0 };
/** @type {OpenView | undefined} */
let current;
let about = { name: "nostr-gateway", description: "" };
/** Why the last attempt to sign in failed, or that the session has ended. */
let sessionProblem = "";
let lastUpdate = 0;
let timer = 0;

const setTitle = tabTitle();
const alerts = region(
	(/** @type {string[][]} */ all) => all.map(([tone, text]) => notice(tone, withCode(text))),
	byId("alerts"),
);
const problems = region((/** @type {ShownProblems} */ { all, role }) => problemCard(all, role, () => update()));
const requests = region(
	(/** @type {ShownSites} */ { sites, role }) => sites.map((site) => siteRequest(site, role, () => update())),
	byId("requests"),
);
const navigation = region(
	(/** @type {MenuItem[]} */ all) =>
		all.map(({ path, name, isCurrent }) => h("a", { href: `#/${path}`, "aria-current": isCurrent && "page" }, name)),
	byId("nav"),
);
const health = region((/** @type {string[]} */ [tone, text]) => {
	byId("health").className = `badge ${tone}`;
	return tone === "good" ? text : link("overview", text);
}, byId("health"));
const session = region(
	(/** @type {Role} */ role) => (role === "operator" ? button("Sign out", signOut) : aside("Not signed in")),
	byId("session"),
);

async function signOut() {
	await request("sign-out");
	saveSessionKey("");
	deleteSaved();
	await update();
}

/** @returns {ViewAddress} */
function route() {
	const [, path = "", argument = ""] = /^#\/([^/]*)\/?(.*)/.exec(location.hash) ?? [];
	try {
		return { path, argument: decodeURIComponent(argument) };
	} catch {
		return { path, argument };
	}
}

/**
 * Opens a view, unless it is open already: forms keep what the user has typed.
 * @returns {View}
 */
function openView() {
	const { path, argument } = route();
	const [first, second, ...others] = VIEWS;
	const home = isSetUp(overview) ? second : first;
	const offered = overview.role === "visitor" ? [first] : [home, ...others];
	// The first steps stay open while the user takes them.
	const named = path || (current?.role === overview.role ? current.path : "");
	const chosen = (overview.role === "visitor" ? offered : VIEWS).find((view) => view.path === named) ?? home;
	navigation.show(offered.map((other) => ({ path: other.path, name: other.name, isCurrent: other === chosen })));
	const joined = overview.status?.topics.find(({ name }) => name === argument);
	const room = overview.rooms?.find((other) => other.topic === argument);
	const key = JSON.stringify([chosen.path, argument, overview.role, joined?.private, room?.id]);
	if (current?.key === key) return current.view;
	current?.closed.abort();
	const closed = new AbortController();
	startPeople(overview, closed.signal);
	const view =
		chosen.needsSession && overview.role !== "operator"
			? { title: chosen.name, content: signInNotice(chosen.needsSession) }
			: chosen.open({
					overview,
					argument,
					description: about.description,
					problems: problems.element,
					signal: closed.signal,
					refresh: () => update(),
				});
	current = { key, path: chosen.path, role: overview.role, view, closed };
	fill(byId("view"), h("h1", {}, bdi(view.title)), view.content);
	return view;
}

/** @type {(view: View) => void} */
const showTitle = ({ title }) => setTitle(`${title} · ${about.name}`, overview.status?.topics ?? []);

/** @type {(failure: unknown) => string[][]} The tones and texts of what every view begins with. */
function alertsOf(failure) {
	if (failure instanceof Unreachable) {
		return [
			[
				"bad",
				"The gateway does not answer. This page shows what it knew last, and continues when the gateway is back.",
			],
		];
	}
	const outage = overview.status?.trouble;
	return [
		["bad", outage ? messageOf(outage) : ""],
		["warn", sessionProblem],
		["warn", failure ? messageOf(failure) : ""],
	].filter(([, text]) => text);
}

/** @param {boolean} isPeriodic */
async function update(isPeriodic = false) {
	clearTimeout(timer);
	const number = ++lastUpdate;
	/** @type {unknown} */
	let failure;
	try {
		const key = sessionKey();
		const [latest] = await Promise.all([request("overview", {}, AbortSignal.timeout(TIMEOUT_MS)), described]);
		if (number === lastUpdate) overview = latest;
		if (latest.role === "operator") sessionProblem = "";
		else if (key && key === sessionKey()) {
			saveSessionKey("");
			sessionProblem ||=
				"Your session has ended, perhaps because the gateway restarted. Run `nostr-gateway open` to sign in again.";
		}
	} catch (error) {
		failure = error;
	}
	session.show(overview.role);
	requests.show({
		sites: overview.status?.sites.filter(({ state }) => state === "requested") ?? [],
		role: overview.role,
	});
	const listed = overview.status?.problems ?? [];
	problems.show({ all: listed, role: overview.role });
	applyWithdrawals(overview);
	const before = current?.view;
	const view = openView();
	showTitle(view);
	const isDue = !isPeriodic || !view.isCostly || view !== before || number % COSTLY_UPDATE_EVERY === 0;
	// A slow view must not keep the page from noticing that the gateway is gone.
	const updated = Promise.resolve(failure || !isDue ? undefined : view.update?.(overview)).catch(
		(error) => (failure = error),
	);
	await Promise.race([updated, new Promise((resolve) => setTimeout(resolve, TIMEOUT_MS))]);
	if (number !== lastUpdate) return;
	health.show(failure instanceof Unreachable ? ["bad", "not reachable"] : healthOf(listed));
	alerts.show(alertsOf(failure));
	if (!document.hidden) timer = window.setTimeout(update, UPDATE_MS, true);
}

/** Uses the token of `nostr-gateway open`, if the address has one, and removes it from the history. */
async function signIn() {
	const token = /^#token=(\w*)/.exec(location.hash)?.[1];
	if (token === undefined) return;
	history.replaceState(null, "", base);
	try {
		saveSessionKey((await request("sign-in", { text: token })).key);
	} catch (error) {
		sessionProblem = `${messageOf(error)}.`;
	}
}

async function describe() {
	try {
		const response = await fetch(base, {
			headers: { Accept: "application/nostr+json" },
			cache: "no-store",
			signal: AbortSignal.timeout(TIMEOUT_MS),
		});
		about = { ...about, ...(await response.json()) };
		fill(byId("name"), about.name);
	} catch {
		// The first update reports that the gateway does not answer.
	}
}

byId("skip").onclick = (event) => {
	event.preventDefault();
	byId("view").focus();
};
const described = describe();
await signIn();
document.addEventListener("visibilitychange", () => document.hidden || update());
window.addEventListener("hashchange", async () => {
	for (const open of document.querySelectorAll("dialog")) open.close();
	await signIn();
	if (current && !route().path) current.path = "";
	showTitle(openView());
	byId("view").focus({ preventScroll: true });
	scrollTo(0, 0);
	await update();
});
await update();
