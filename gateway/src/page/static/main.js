// Starts the page: signs in, opens the view that the address names, and keeps it up to date.
import { Unreachable, base, request, saveSessionKey, sessionKey } from "./api.js";
import { byId, fill, h, region } from "./dom.js";
import { applyWithdrawals } from "./events.js";
import { startPeople } from "./people.js";
import { deletePlaces } from "./place.js";
import { healthOf, problemCard } from "./problems.js";
import { MENU, address, routeTo } from "./routes.js";
import { siteRequest } from "./sites.js";
import { deleteSaved } from "./storage.js";
import { tabTitle } from "./unread.js";
import { aside, bdi, button, link, menuLink, messageOf, notice, signInNotice, tabs, withCode } from "./widgets.js";

const UPDATE_MS = 5000;
const COSTLY_UPDATE_EVERY = 3;
const TIMEOUT_MS = 10_000;

/** @type {Overview} */
let overview = { role: "visitor", now: 0 };
/** @type {OpenView | undefined} */
let current;
let about = { name: "nostr-gateway", description: "" };
/** Why the last attempt to sign in failed, or that the session has ended. */
let sessionProblem = "";
/** The release that has served this page. */
let version = "";
/** Whether pictures have been on since this page was loaded. */
let hasPictures = false;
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
const navigation = region((/** @type {MenuItem[]} */ all) => all.map(menuLink), byId("nav"));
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
	deletePlaces();
}

/** @type {(route: Route, argument: string) => Promise<ViewFactory>} */
async function loadView({ section, tab }, argument) {
	const { load, needsSession } = tab ?? section;
	if (needsSession && overview.role !== "operator") return () => ({ content: signInNotice(needsSession) });

	// Browsers do not repeat an import that has failed, so only a reload helps.
	const unloaded = () => ({
		content: notice(
			"warn",
			"This view could not be loaded.",
			" ",
			button("Try again", () => location.reload()),
		),
	});
	return (await load?.(argument).catch(() => {}))?.view ?? unloaded;
}

/** @type {(route: Route) => Child} */
const tabsOf = ({ section, tab }) =>
	section.tabs &&
	tabs(
		section.name,
		section.tabs.map((other) => ({
			target: other.path ? `${section.path}/${other.path}` : section.path,
			name: other.name,
			isCurrent: other === tab,
		})),
	);

/** Says which view the address and the gateway's state ask for. Its key changes when it must be opened again. */
function wantedView() {
	// Without a path, the first run stays open while the user takes its steps.
	const { path, argument } = address();
	const named = path || (current?.role === overview.role ? current.path : "");
	const route = routeTo({ path: named, argument }, overview);

	const topic = route.section.path === "topics" ? argument : undefined;
	const joined = overview.status?.topics.find(({ name }) => name === topic);
	const room = overview.rooms?.find((other) => other.topic === topic);
	const key = JSON.stringify([route.section.path, argument, overview.role, joined?.private, room?.id]);
	return { route, argument, key };
}

/**
 * Opens a view, unless it is open already: forms keep what the user has typed.
 * @returns {Promise<OpenView>}
 */
async function openView() {
	const { route, argument, key } = wantedView();
	if (current?.key === key) return current;

	const create = await loadView(route, argument);
	if (current?.key === key || wantedView().key !== key) return openView();

	current?.closed.abort();
	const closed = new AbortController();
	startPeople(overview, closed.signal);
	const view = create({
		overview,
		argument,
		description: about.description,
		problems: problems.element,
		signal: closed.signal,
		refresh: () => update(),
	});

	const { section } = route;
	const title = view.title ?? section.name;
	current = { key, path: section.path, role: overview.role, title, view, closed };
	const menu = overview.role === "visitor" ? [] : MENU;
	navigation.show(menu.map(({ path, name }) => ({ target: path, name, isCurrent: path === section.path })));
	fill(
		byId("view"),
		h("div", { class: "heading" }, h("h1", {}, bdi(title)), view.controls),
		tabsOf(route),
		view.content,
	);
	return current;
}

/** @type {(view: OpenView) => void} */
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
		const [latest] = await Promise.all([
			request("overview", {}, AbortSignal.timeout(TIMEOUT_MS)),
			isPeriodic || describe(),
		]);
		if (number === lastUpdate) overview = latest;
		if (latest.role === "operator") sessionProblem = "";
		else if (key && key === sessionKey()) {
			saveSessionKey("");
			sessionProblem ||= "Your session has ended. Run `nostr-gateway open` to sign in again.";
		}

		// The views of a new release would not fit the modules that are loaded already.
		version ||= latest.status?.version ?? "";
		if (latest.status && latest.status.version !== version) location.reload();

		// Another tab or the terminal has turned pictures off. A reload brings the security policy that forbids them.
		hasPictures ||= latest.pictures === true;
		if (hasPictures && latest.pictures === false) location.reload();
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
	const opened = await openView();
	const { view } = opened;
	showTitle(opened);
	const isDue = !isPeriodic || !view.isCostly || view !== before || number % COSTLY_UPDATE_EVERY === 0;
	// A slow view must not keep the page from noticing that the gateway is gone.
	const updated = Promise.resolve(failure || !isDue ? undefined : view.update?.(overview)).catch(
		(error) => (failure = error),
	);
	await Promise.race([updated, new Promise((resolve) => setTimeout(resolve, TIMEOUT_MS))]);
	if (number !== lastUpdate) return;
	health.show(failure instanceof Unreachable ? ["bad", "not reachable"] : healthOf(listed));
	alerts.show(alertsOf(failure));

	// A hidden tab stops asking, unless it must learn that pictures are turned off.
	if (!document.hidden || hasPictures) timer = window.setTimeout(update, UPDATE_MS, true);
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
await signIn();
document.addEventListener("visibilitychange", () => document.hidden || update());
window.addEventListener("hashchange", async () => {
	for (const open of document.querySelectorAll("dialog")) open.close();
	await signIn();
	if (current && !address().path) current.path = "";
	showTitle(await openView());
	byId("view").focus({ preventScroll: true });
	scrollTo(0, 0);
	await update();
});
await update();
