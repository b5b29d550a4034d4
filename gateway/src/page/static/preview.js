// Shows what a command would destroy or publish, in the same words as the command line.
import { command } from "./api.js";
import { confirm, messageOf, p, stack, withCode } from "./widgets.js";

/**
 * Await it before a dialog opens, so that no button moves under the pointer.
 * @type {(name: string, fields: object) => Promise<HTMLElement>}
 */
export async function preview(name, fields) {
	const { lines } = await command("preview", { request: { command: name, ...fields } });
	return stack(lines.map((line) => p(withCode(messageOf(line).replace(/\.?$/, ".")))));
}

/**
 * Runs an action. If its command would destroy or publish anything, it asks first.
 * @type {(verb: string, name: string, fields: object, action: () => unknown) => Promise<unknown>}
 */
export async function afterPreview(verb, name, fields, action) {
	const effects = await preview(name, fields);
	return effects.hasChildNodes() ? confirm(`${verb}?`, effects, "Go on", action) : action();
}
