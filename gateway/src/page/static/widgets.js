// The controls and containers that all views share.
import { byId, fill, h } from "./dom.js";
import { moment, short } from "./format.js";
import { bech32 } from "./keys.js";

const TOAST_MS = 6000;
let toastTimer = 0;

/**
 * Shows a message for some seconds. Screen readers read it out.
 * @param {string} message
 */
export function toast(message) {
	fill(byId("toast"), h("p", {}, message));
	clearTimeout(toastTimer);
	toastTimer = window.setTimeout(() => fill(byId("toast")), TOAST_MS);
}

/** @type {(error: unknown) => string} */
export function messageOf(error) {
	const message = (error instanceof Error ? error.message : String(error)).trim();
	return message.charAt(0).toUpperCase() + message.slice(1);
}

/** @type {Container} */
export const card = (title, ...children) => h("section", { class: "card" }, h("h2", {}, title), children);
/** @type {Container} */
export const columns = (...children) => h("div", { class: "columns" }, children);
/** @type {Container} */
export const stack = (...children) => h("div", { class: "stack" }, children);
/** @type {Container} */
export const row = (...children) => h("div", { class: "row" }, children);
/** @type {Container} */
export const spread = (...children) => h("div", { class: "spread" }, children);
/** @type {Container} */
export const p = (...children) => h("p", {}, children);
/** @type {Container} */
export const muted = (...children) => h("p", { class: "muted" }, children);
/** @type {Container} */
export const aside = (...children) => h("span", { class: "muted" }, children);
/** @type {Container} */
export const bdi = (...children) => h("bdi", {}, children);
/** @type {(text: string) => HTMLElement} */
export const code = (text) => h("code", {}, text);
/** @type {(text: string) => Child} Shows the parts of a message that are in backticks as code. */
export const withCode = (text) => text.split("`").map((part, index) => (index % 2 ? code(part) : part));
/** @type {(text: string, tone: string) => HTMLElement} */
export const badge = (text, tone) => h("span", { class: `badge ${tone}` }, text);
/** @type {(tone: string, ...children: Child[]) => HTMLElement} */
export const notice = (tone, ...children) => h("p", { class: `notice ${tone}` }, children);
/** @type {(seconds: number) => HTMLElement} */
export const time = (seconds) => h("time", {}, moment(seconds));
/** @type {(target: string, text: Child) => HTMLElement} */
export const link = (target, text) => h("a", { href: `#/${target}` }, text);
/** @type {(name: string) => HTMLElement} */
export const topicLink = (name) => link(`topics/${encodeURIComponent(name)}`, bdi(name));

/** @type {(summary: Child, ...children: Child[]) => HTMLDetailsElement} */
export const disclosure = (summary, ...children) => h("details", {}, h("summary", {}, summary), children);

/** @type {(item: MenuItem) => HTMLElement} */
export const menuLink = ({ target, name, isCurrent }) =>
	h("a", { href: `#/${target}`, "aria-current": isCurrent && "page" }, name);
/** @type {(label: string, items: MenuItem[]) => HTMLElement} */
export const tabs = (label, items) => h("nav", { class: "tabs", "aria-label": label }, items.map(menuLink));

/** @type {(prefix: "npub" | "note", hex: string) => HTMLElement} */
export function identifier(prefix, hex) {
	const text = bech32(prefix, hex);
	return h("code", { title: text }, short(text));
}

/** @type {(purpose: string) => HTMLElement} */
export const signInNotice = (purpose) =>
	notice(
		"",
		`To ${purpose}, sign in: run `,
		h("code", { class: "unbroken" }, "nostr-gateway open"),
		" on the gateway's machine.",
	);

/** @type {(entries: [string, Child][]) => HTMLElement} */
export const facts = (entries) =>
	h(
		"dl",
		{ class: "facts" },
		entries.map(([name, value]) => [h("dt", {}, name), h("dd", {}, value)]),
	);

/**
 * On narrow screens, each row of a wide table becomes a list. The roles keep it a table for screen readers.
 * @type {(names: string[], rows: Child[][], ifEmpty: Child) => HTMLElement}
 */
export function table(names, rows, ifEmpty) {
	if (rows.length === 0) return muted(ifEmpty);
	/** @type {(name: string) => Child} */
	const header = (name) => h("th", { role: "columnheader" }, name || h("span", { class: "unseen" }, "Actions"));
	/** @type {(value: Child, index: number) => Child} */
	const cell = (value, index) => h("td", { role: "cell", "data-label": names[index] }, h("div", {}, value));
	return h(
		"table",
		{ role: "table", class: names.length > 3 && "wide" },
		h("thead", {}, h("tr", { role: "row" }, names.map(header))),
		h(
			"tbody",
			{},
			rows.map((cells) => h("tr", { role: "row" }, cells.map(cell))),
		),
	);
}

/**
 * Runs an action unless the control is still busy with the last one. A disabled control would lose the focus.
 * @type {(control: HTMLElement, action: () => unknown, failed: (message: string) => void) => Promise<void>}
 */
async function perform(control, action, failed) {
	if (control.getAttribute("aria-disabled") === "true") return;
	control.setAttribute("aria-disabled", "true");
	try {
		await action();
	} catch (error) {
		failed(messageOf(error));
	}
	control.removeAttribute("aria-disabled");
}

/**
 * @param {string} text
 * @param {() => unknown} action
 * @param {ButtonOptions} options `about` tells buttons with the same text apart.
 */
export function button(text, action, { about, style } = {}) {
	const attributes = { type: "button", class: style, "aria-label": about && `${text}: ${about}` };
	const element = h("button", attributes, text);
	element.onclick = () => perform(element, action, (message) => dialog("That did not work", p(message)));
	return element;
}

/** @type {(label: string, name: string, attributes?: Attributes, isLabelUnseen?: boolean) => HTMLElement} */
export const field = (label, name, attributes = {}, isLabelUnseen = false) =>
	h(
		"label",
		{},
		h("span", { class: isLabelUnseen && "unseen" }, label),
		h("input", { name, autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...attributes }),
	);

/** @type {(label: string, isLabelUnseen?: boolean) => HTMLElement} */
export const keyField = (label, isLabelUnseen) =>
	field(label, "key", { required: true, placeholder: "npub1…" }, isLabelUnseen);

/** @type {(label: Child, name: string, attributes?: Attributes) => HTMLElement} */
export const checkbox = (label, name, attributes = {}) =>
	h("label", { class: "check" }, h("input", { type: "checkbox", name, ...attributes }), h("span", {}, label));

/** @type {(name: string, value: string, title: string, effect: string, checked?: boolean) => HTMLElement} */
export const radio = (name, value, title, effect, checked) =>
	checkbox([h("strong", {}, title), aside(effect)], name, { type: "radio", value, checked, required: true });

/** @type {(options: string[][], chosen?: string) => Child} */
export const choices = (options, chosen) =>
	options.map(([value, text]) => h("option", { value, selected: value === chosen }, text));

/** @type {(label: string, name: string, options: string[][], chosen?: string) => HTMLElement} */
export const select = (label, name, options, chosen) =>
	h("label", {}, label, h("select", { name }, choices(options, chosen)));

/**
 * A form that shows errors below its fields.
 * @param {Child[]} fields
 * @param {string} verb
 * @param {(values: Strings, form: HTMLFormElement) => unknown} action
 * @param {string} style Of its button.
 */
export function form(fields, verb, action, style = "primary") {
	const submit = h("button", { class: style }, verb);
	const error = h("p", { class: "bad", role: "alert" });
	const element = h("form", { class: "stack" }, row(fields, submit), error);
	element.onsubmit = (event) => {
		event.preventDefault();
		fill(error);
		const values = Object.fromEntries([...new FormData(element)].map(([name, value]) => [name, String(value).trim()]));
		perform(
			submit,
			() => action(values, element),
			(message) => fill(error, message),
		);
	};
	return element;
}

/** @type {typeof form} The same with its fields below each other. */
export function tallForm(fields, verb, action, style) {
	const element = form(fields, verb, action, style);
	element.children[0].className = "stack";
	return element;
}

/** @type {(text: string, what: string) => HTMLElement} */
export function copyable(text, what) {
	// A long text scrolls, also by keyboard.
	const shown = h("code", { tabindex: 0 }, text);
	const copy = button(
		"Copy",
		async () => {
			getSelection()?.selectAllChildren(shown);
			// The clipboard API is missing on http pages of other machines.
			const copied = await navigator.clipboard?.writeText(text).then(
				() => true,
				() => false,
			);
			copy.textContent = copied || document.execCommand("copy") ? "Copied" : "Selected";
			setTimeout(() => (copy.textContent = "Copy"), 2000);
		},
		{ about: what },
	);
	return h("div", { class: text.length > 80 ? "copy long" : "copy" }, shown, copy);
}

/** @type {(title: string, content: Child, dismiss?: string) => HTMLDialogElement} */
export function dialog(title, content, dismiss = "Close") {
	const element = h("dialog", { "aria-label": title, onclose: () => element.remove() });
	element.append(
		card(
			title,
			content,
			button(dismiss, () => element.close(), { style: "dismiss" }),
		),
	);
	document.body.append(element);
	element.showModal();
	return element;
}

/** What the action of a `confirm` returns if it has opened a further step. */
export const STAY_OPEN = Symbol();

/**
 * Asks before an action. The dialog stays open if the action fails.
 * @type {(title: string, text: Child, verb: string, action: (values: Strings) => unknown, fields?: Child[], dismiss?: string) => HTMLDialogElement}
 */
export function confirm(title, text, verb, action, fields = [], dismiss = "Cancel") {
	const confirmed = tallForm(fields, verb, async (values) => {
		// An action that has begun cannot be called back, so the dialog must not seem to cancel it.
		cancel.ariaDisabled = "true";
		element.oncancel = () => toast("That had begun already, and goes on.");
		try {
			if ((await action(values)) !== STAY_OPEN) element.close();
		} finally {
			cancel.ariaDisabled = null;
			element.oncancel = null;
		}
	});
	const element = dialog(title, [text && h("div", { class: "explanation" }, text), confirmed], dismiss);
	const cancel = /** @type {HTMLElement} */ (element.querySelector(".dismiss"));

	// The error goes between the fields and the buttons, where it is in view.
	confirmed.append(row(confirmed.children[0].lastElementChild, cancel));
	confirmed.querySelector(/** @type {"input"} */ ("input, select, textarea, button"))?.focus();
	return element;
}
