// Makes the browser's Back return to where the user was reading, and close a dialog first.

const PREFIX = "place ";

history.scrollRestoration = "manual";

/** Tells this entry of the browser's history from others with the same address. */
function entryId() {
	if (!history.state?.entry) history.replaceState({ entry: Math.random().toString(36) }, "");
	return history.state.entry;
}

/**
 * Saves a view's place when the view or the page is closed.
 * @param {AbortSignal} signal
 * @param {() => ReadingPlace | undefined} current
 * @returns {ReadingPlace | undefined} What was saved when this entry of the history was last left.
 */
export function keepPlace(signal, current) {
	const key = PREFIX + entryId();

	function save() {
		try {
			sessionStorage.setItem(key, JSON.stringify(current() ?? null));
		} catch {
			// Without storage, Back shows the newest notes.
		}
	}
	signal.addEventListener("abort", save);
	addEventListener("pagehide", save, { signal });

	try {
		return JSON.parse(sessionStorage.getItem(key) ?? "null") ?? undefined;
	} catch {
		return undefined;
	}
}

/** They have what the user has searched for. */
export function deletePlaces() {
	try {
		for (const key of Object.keys(sessionStorage)) if (key.startsWith(PREFIX)) sessionStorage.removeItem(key);
	} catch {
		// Storage is forbidden, so nothing was saved.
	}
}

/** The address for which a dialog has added the present entry of the history. */
let addressOfDialog = "";

/** Call it when a dialog opens that feels like a page of its own. */
export function closeOnBack() {
	if (addressOfDialog) return;
	addressOfDialog = location.href;
	history.pushState({ entry: entryId() }, "");
}

addEventListener("popstate", () => {
	const hasLeftDialog = addressOfDialog === location.href;
	addressOfDialog = "";
	if (!hasLeftDialog) return;

	// The entry stays when a button closes the dialog. Back must not seem to do nothing then.
	const dialogs = document.querySelectorAll("dialog");
	if (dialogs.length === 0) history.back();
	for (const dialog of dialogs) dialog.close();
});
