// Formats numbers and times.

const NUMBER = new Intl.NumberFormat("en");
const CLOCK = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
const DATE = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });

/** @type {(value: number) => string} */
export const number = (value) => NUMBER.format(value);

/** @type {CountText} */
export const plural = (count, one, many = `${one}s`) => `${number(count)} ${count === 1 ? one : many}`;

/** @type {(values: number[]) => number} */
export const sum = (values) => values.reduce((total, value) => total + value, 0);

/** @type {(bytes: number) => string} */
export function size(bytes) {
	const power = Math.min(4, Math.floor(Math.log10(Math.max(bytes, 1)) / 3));
	return `${(bytes / 1000 ** power).toFixed(power ? 1 : 0)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** @type {(events: number, bytes: number) => string} */
export const amount = (events, bytes) => `${plural(events, "event")}, ${size(bytes)}`;

/** @type {(seconds: number) => string} */
export function duration(seconds) {
	if (seconds < 60) return "less than a minute";
	if (seconds < 7200) return plural(Math.floor(seconds / 60), "minute");
	return seconds < 172_800 ? plural(Math.floor(seconds / 3600), "hour") : plural(Math.floor(seconds / 86_400), "day");
}

/**
 * Unix seconds in the user's time zone; without the date if it is today.
 * @type {(seconds: number) => string}
 */
export function moment(seconds) {
	const date = new Date(seconds * 1000);
	if (Number.isNaN(date.getTime())) return "an impossible date";
	return (date.toDateString() === new Date().toDateString() ? CLOCK : DATE).format(date);
}

/** @type {(text: string, length: number) => string} */
export const cut = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);

/** @type {(id: string) => string} */
export const short = (id) => `${id.slice(0, id.startsWith("n") ? 11 : 8)}…${id.slice(-4)}`;

/** @type {(url: string) => string} */
export const hostOf = (url) => url.replace(/^\w+:\/\/([^/?]*).*/, "$1");
