// Changes one setting, as `nostr-gateway config set` does.
import { command } from "./api.js";
import { confirm, dialog, notice, toast } from "./widgets.js";

/** @type {(key: string, value: string | number | boolean, receipt: string) => Promise<boolean>} Whether it applies. */
export async function saveSetting(key, value, receipt) {
	const { needs_restart, overridden_by } = await command("config_set", { key, value: String(value) });
	if (overridden_by) dialog("Saved, but not in effect", notice("warn", `The ${overridden_by} overrides it.`));
	else toast(needs_restart ? "Saved. It applies from the gateway's next start." : receipt);
	return !overridden_by && !needs_restart;
}

/** @type {(isOn: boolean) => Promise<void>} The page's security policy names the allowed pictures, so it loads again. */
export async function setPictures(isOn) {
	if (await saveSetting("relay.page_pictures", isOn, `Pictures are ${isOn ? "on" : "off"}.`)) location.reload();
}

export const askForPictures = () =>
	confirm(
		"Show pictures?",
		"Pictures in public notes and profiles come from servers that their authors choose. These learn your IP address, and when you read. You can turn this off under Settings.",
		"Show pictures",
		() => setPictures(true),
	);
