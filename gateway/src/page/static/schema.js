// Builds the fields of a form from a JSON Schema. The gateway checks the values.
import { h } from "./dom.js";
import { bech32, isHex } from "./keys.js";
import { aside, choices, messageOf } from "./widgets.js";

const MAX_DEPTH = 3;

/** @type {(schema?: Schema) => boolean} */
const isScalar = (schema) => ["string", "integer", "number"].includes(String(schema?.type));

/** @type {(schema?: Schema) => boolean} */
const isKeyList = (schema) => schema?.items?.format === "public-key";

/** @type {(name: string, schema?: Schema) => string} */
const titleOf = (name, schema) => messageOf(schema?.title ?? name.replaceAll("_", " "));

/** @type {(schema: Schema, value: unknown) => string} */
const toText = ({ format }, value) =>
	format === "public-key" && isHex(value) ? bech32("npub", value) : String(value ?? "");

/** @type {(schema: Schema, text: string) => unknown} */
function fromText({ type }, text) {
	if (/^\s*nsec1/i.test(text)) throw new Error("that is a secret key");
	if (type === "string") return text;
	if (!Number.isFinite(Number(text))) throw new Error(`“${text}” is not a number`);
	return Number(text);
}

/** @type {(schema: Schema, value: unknown, isWithheld: boolean) => Input & {hint?: string}} */
function control(schema, value, isWithheld) {
	const fallback = schema.default;
	const placeholder = isWithheld ? "set, not shown" : fallback === undefined ? undefined : [fallback].flat().join(", ");
	const options = Array.isArray(schema.enum) ? schema.enum : schema.type === "boolean" ? [true, false] : undefined;
	if (options) {
		/** @type {(option: unknown) => string} */
		const nameOf = (option) => (option === true ? "yes" : option === false ? "no" : String(option));
		const unset = isWithheld ? "set, not shown" : fallback === undefined ? "not set" : `default (${nameOf(fallback)})`;
		const element = h(
			"select",
			{},
			choices([["", unset], ...options.map((option, index) => [String(index), nameOf(option)])]),
		);
		if (options.includes(value)) element.value = String(options.indexOf(value));
		return { element, read: () => (element.value ? options[Number(element.value)] : undefined) };
	}
	const typing = { placeholder, spellcheck: "false", autocapitalize: "off", autocomplete: "off" };
	if (isScalar(schema)) {
		const numeric = schema.type !== "string" && {
			type: "number",
			min: schema.minimum,
			max: schema.maximum,
			step: schema.type === "integer" ? 1 : "any",
		};
		const element = h("input", { value: toText(schema, value), ...typing, ...numeric });
		return { element, read: () => (element.value ? fromText(schema, element.value) : undefined) };
	}
	const { items = {} } = schema;
	if (schema.type === "array" && isScalar(items)) {
		const [isText, entries] = [items.type === "string", [value, !isWithheld && fallback].find(Array.isArray) ?? []];
		const rows = isText ? Math.min(8, Math.max(2, entries.length + 1)) : 1;
		const element = h(
			"textarea",
			{ rows, ...typing, placeholder: isWithheld && placeholder },
			entries.map((entry) => toText(items, entry)).join(isText ? "\n" : ", "),
		);
		// An emptied list is empty; without the key, it would have its default.
		const read = () =>
			element.value
				.split(isText ? "\n" : /[\s,]+/)
				.map((line) => line.trim())
				.filter(Boolean)
				.map((line) => fromText(items, line));
		return { element, read, hint: isText ? "One per line." : "Separate them with commas." };
	}
	const element = h(
		"textarea",
		{ rows: 5, class: "json", ...typing, placeholder: isWithheld && placeholder },
		value === undefined ? "" : JSON.stringify(value, null, 2),
	);
	const fields = Object.keys(items.properties ?? {}).join(", ");
	return {
		element,
		read: () => (element.value.trim() ? JSON.parse(element.value) : undefined),
		hint: fields ? `A JSON list of objects with: ${fields}.` : "As JSON.",
	};
}

/** @type {(name: string, schema: Schema, value: any, isWithheld: boolean, depth: number) => Input} */
function input(name, schema, value, isWithheld, depth) {
	const title = titleOf(name, schema);
	const description = schema.description && `${messageOf(schema.description).replace(/\.$/, "")}. `;
	if (schema.properties && depth < MAX_DEPTH && !isWithheld) {
		const group = fieldsOf(schema, value ?? {}, [], depth + 1);
		return {
			element: h(
				"fieldset",
				{ class: "stack" },
				h("legend", {}, title),
				h("p", { class: "muted" }, description),
				group.elements,
			),
			read() {
				const entries = Object.entries({ ...value, ...group.changes() }).filter(([, entry]) => entry !== undefined);
				return entries.length ? Object.fromEntries(entries) : undefined;
			},
		};
	}
	const { element, read, hint } = control(schema, value, isWithheld);
	return { element: h("label", {}, h("strong", {}, title), aside(description, hint), element), read };
}

/**
 * @param {Schema} schema
 * @param {Values} values
 * @param {string[]} withheld Keys that are set, but whose values the page may not read.
 * @returns {SchemaFields} A key that the user has cleared is `undefined`.
 */
export function fieldsOf(schema, values, withheld, depth = 0) {
	// The properties arrive in alphabetical order. Lists of people are what users set first.
	const properties = Object.entries(schema.properties ?? {}).sort(
		([, a], [, b]) => Number(isKeyList(b)) - Number(isKeyList(a)),
	);
	const inputs = properties.map(([name, part]) => {
		const { element, read } = input(name, part ?? {}, values[name], withheld.includes(name), depth);
		return { name, element, read, before: JSON.stringify(read()) };
	});
	const changes = () =>
		Object.fromEntries(
			inputs.flatMap(({ name, read, before }) => {
				try {
					const value = read();
					return JSON.stringify(value) === before ? [] : [[name, value]];
				} catch (error) {
					throw new Error(
						`Check “${titleOf(name, schema.properties?.[name])}”: ${error instanceof Error ? error.message : error}`,
					);
				}
			}),
		);
	return { elements: inputs.map(({ element }) => element), changes };
}
