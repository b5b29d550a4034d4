// Web sites that use private topics, or want to.
import { command } from "./api.js";
import { afterPreview } from "./preview.js";
import { bdi, button, code, muted, notice, row, toast } from "./widgets.js";

/** @type {(site: Reply.SiteStatus, isAllowed: boolean, refresh: Refresh) => Promise<void>} */
async function change({ origin, topic }, isAllowed, refresh) {
	await command(isAllowed ? "topic_allow" : "topic_disallow", { name: topic, origin });
	toast(isAllowed ? `${origin} may use ${topic}. Reload it.` : `${origin} may not use ${topic}.`);
	await refresh();
}

/** @type {(site: Reply.SiteStatus, role: Role, refresh: Refresh) => Child} */
export function siteRequest(site, role, refresh) {
	const about = `${site.origin} in ${site.topic}`;
	const allow = () =>
		afterPreview(`Allow ${site.origin}`, "topic_allow", { name: site.topic, origin: site.origin }, () =>
			change(site, true, refresh),
		);
	return notice(
		"warn",
		code(site.origin),
		" wants to use ",
		bdi(site.topic),
		". It could then read the whole topic, and write to it. ",
		role === "operator"
			? [button("Allow", allow, { about }), " ", button("Dismiss", () => change(site, false, refresh), { about })]
			: ["To answer, sign in with ", code("nostr-gateway open"), "."],
	);
}

/** @type {(sites: Reply.SiteStatus[], role: Role, refresh: Refresh) => Child} */
export function allowedSites(sites, role, refresh) {
	if (sites.length === 0)
		return muted(
			"Apps on this machine can use this topic. For a web client, open the URL in it; its request then appears at the top of this page.",
		);
	return sites.map((site) =>
		row(
			[code(site.origin), " may use this topic."],
			role === "operator" && button("Disallow", () => change(site, false, refresh), { about: site.origin }),
		),
	);
}
