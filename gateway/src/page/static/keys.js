// Keys and ids in the form that clients show (NIP-19, BIP-173).

const ALPHABET = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";
const GENERATORS = [0x3b6a57b2, 0x26508e6d, 0x1ea119fa, 0x3d4233dd, 0x2a1462b3];

/**
 * @param {unknown} text
 * @returns {text is string}
 */
export const isHex = (text) => typeof text === "string" && /^[\da-f]{64}$/.test(text);

/** @type {(prefix: string, words: number[]) => number} */
function checksum(prefix, words) {
	const letters = [...prefix].map((letter) => letter.charCodeAt(0));
	let check = 1;
	for (const word of [...letters.map((code) => code >> 5), 0, ...letters.map((code) => code & 31), ...words]) {
		const top = check >> 25;
		check = GENERATORS.reduce(
			(sum, generator, bit) => ((top >> bit) & 1 ? sum ^ generator : sum),
			((check & 0x1ffffff) << 5) ^ word,
		);
	}
	return check;
}

/** @type {(prefix: "npub" | "note", hex: string) => string} */
export function bech32(prefix, hex) {
	const bits = BigInt(`0x${hex}`) << 4n;
	const words = Array.from({ length: 52 }, (_, index) => Number((bits >> BigInt(255 - 5 * index)) & 31n));
	const check = checksum(prefix, [...words, 0, 0, 0, 0, 0, 0]) ^ 1;
	words.push(...[25, 20, 15, 10, 5, 0].map((shift) => (check >> shift) & 31));
	return `${prefix}1${words.map((word) => ALPHABET[word]).join("")}`;
}

/**
 * The key or the id in an npub, nprofile, note or nevent.
 * @type {(text: string) => Decoded | undefined}
 */
export function decode(text) {
	const [, prefix, rest] =
		/^(npub|nprofile|note|nevent)1([ac-hj-np-z02-9]{58,2000})$/.exec(text.toLowerCase().replace(/^nostr:/, "")) ?? [];
	if (!prefix) return undefined;
	const words = [...rest].map((letter) => ALPHABET.indexOf(letter));
	if (checksum(prefix, words) !== 1) return undefined;
	const bits = words
		.slice(0, -6)
		.map((word) => word.toString(2).padStart(5, "0"))
		.join("");
	let bytes = (bits.match(/.{8}/g) ?? []).map((byte) => parseInt(byte, 2));
	if (prefix.length > 4) {
		// Entries of type, length and value. Type 0 is the key or the id.
		while (bytes.length > 2 && bytes[0] !== 0) bytes = bytes.slice(2 + bytes[1]);
		bytes = bytes.slice(2, 2 + bytes[1]);
	}
	const hex = bytes.map((byte) => byte.toString(16).padStart(2, "0")).join("");
	return isHex(hex) ? { isKey: prefix.startsWith("np"), hex } : undefined;
}

/**
 * A public key as a user has typed it, in hex. A secret key never leaves the browser.
 * @type {(text: string) => string}
 */
export function publicKey(text) {
	if (/nsec1/i.test(text)) throw new Error("That is your secret key. Enter the public one, which starts with npub1.");
	if (isHex(text.toLowerCase())) return text.toLowerCase();
	const decoded = decode(text);
	if (!decoded?.isKey) throw new Error("That is not a public key. It starts with npub1, and has 63 characters.");
	return decoded.hex;
}
