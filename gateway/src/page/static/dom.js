// Creates and updates elements. Strings always become text nodes: nothing here parses HTML.

/**
 * @template {Element} T
 * @param {T} element
 * @param {Attributes} attributes Functions are listeners, named like `onclick`.
 * @param {Child[]} children
 * @returns {T}
 */
function complete(element, attributes, children) {
	for (const [name, value] of Object.entries(attributes)) {
		if (typeof value === "function") element.addEventListener(name.slice(2), value);
		else if (value !== false && value !== undefined) element.setAttribute(name, value === true ? "" : String(value));
	}
	element.append(...nodes(children));
	return element;
}

/** @type {(child: Child) => (Node | string)[]} */
function nodes(child) {
	if (Array.isArray(child)) return child.flatMap(nodes);
	if (child === false || child === null || child === undefined) return [];
	return [child instanceof Node ? child : String(child)];
}

/** @type {CreateElement} */
export const h = (tag, attributes = {}, ...children) => complete(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes?: Attributes, ...children: Child[]) => SVGElement} */
export const svg = (tag, attributes = {}, ...children) =>
	complete(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @type {(id: string) => HTMLElement} */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @type {(element: Element) => string | null} */
const nameOf = (element) => element.getAttribute("aria-label") ?? element.textContent;

/**
 * Replaces the children of an element. The keyboard focus moves to the new control with the same name, and what was
 * unfolded stays so.
 * @param {HTMLElement} element
 * @param {Child[]} children
 */
export function fill(element, ...children) {
	const focused = document.activeElement;
	const hadFocus = focused && focused !== element && element.contains(focused);
	const unfolded = [...element.querySelectorAll("details[open] > summary")].map(nameOf);
	element.replaceChildren(...nodes(children));

	for (const summary of unfolded.length > 0 ? element.querySelectorAll("summary") : [])
		if (unfolded.includes(nameOf(summary))) summary.parentElement?.toggleAttribute("open", true);
	if (!hadFocus) return;

	const controls = /** @type {HTMLElement[]} */ ([...element.querySelectorAll("a, button, summary")]);
	const successor =
		controls.find((control) => control === focused) ?? controls.find((control) => nameOf(control) === nameOf(focused));
	if (!successor) element.tabIndex = -1;
	(successor ?? element).focus({ preventScroll: true });
}

/**
 * Gives an element these children. Those that stay are not touched, so they keep the focus and a selection.
 * @type {(element: HTMLElement, children: HTMLElement[]) => void}
 */
export function replaceIfChanged(element, children) {
	const wanted = new Set(/** @type {Element[]} */ (children));
	for (const child of Array.from(element.children)) if (!wanted.has(child)) child.remove();
	children.forEach(
		(child, index) => element.children[index] === child || element.insertBefore(child, element.children[index] ?? null),
	);
}

/**
 * A part of the page that is rendered again only when its data has changed.
 * @template T
 * @param {(data: T) => Child} render
 * @param {HTMLElement} element
 */
export function region(render, element = h("div", { class: "stack" })) {
	let shown = "";
	/** @param {T} data */
	const show = (data) => {
		const text = JSON.stringify(data);
		if (text !== shown) fill(element, render(data));
		shown = text;
	};
	return { element, show };
}
