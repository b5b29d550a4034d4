// Removes location and camera data from a picture, or says why it cannot. Loaded with the first attachment.
import { h } from "./dom.js";

/** Phones refuse larger canvases. */
const MAX_PIXELS = 16_000_000;
const QUALITY = 0.9;
/** The matrices that make a picture upright, for the orientations 1 to 8 of Exif. */
const TURNS = [
	[1, 0, 0, 1],
	[-1, 0, 0, 1],
	[-1, 0, 0, -1],
	[1, 0, 0, -1],
	[0, 1, 1, 0],
	[0, 1, -1, 0],
	[0, -1, -1, 0],
	[0, -1, 1, 0],
];
/** The chunks of a PNG that only describe its pixels, colors and frames. */
const PNG_CHUNKS = /^(IHDR|PLTE|IDAT|IEND|tRNS|gAMA|cHRM|sRGB|iCCP|cICP|acTL|fcTL|fdAT)$/;
/** The page asks about all other files, because browsers know the types of only some raw photos and videos. */
const WITHOUT_LOCATION = /^(audio\/|text\/|application\/(pdf|json|rtf|msword|vnd\.(ms-|open|oasis)|.*zip))/;

/**
 * Each returns the parts of a file that stay, and throws if it is malformed. What follows the picture is dropped,
 * because phones append videos and further pictures with data of their own.
 * @typedef {(view: DataView<ArrayBuffer>) => BlobPart[]} Filter
 */

/** @type {(view: DataView, at: number, length: number) => string} */
const text = (view, at, length) => String.fromCharCode(...new Uint8Array(view.buffer.slice(at, at + length)));

/** @type {Filter} */
function filterGif(view) {
	/** @type {(flagsAt: number) => number} */
	const palette = (flagsAt) => (view.getUint8(flagsAt) & 0x80 ? 6 << (view.getUint8(flagsAt) & 7) : 0);
	let at = 13 + palette(10);
	const parts = [view.buffer.slice(0, at)];
	while (text(view, at, 1) !== ";") {
		const start = at;
		const isFrame = text(view, at, 1) === ",";
		const isTiming = view.getUint8(at + 1) === 0xf9 || text(view, at + 3, 8) === "NETSCAPE";
		at += isFrame ? 11 + palette(at + 9) : 2;
		while (view.getUint8(at) > 0) at += view.getUint8(at) + 1;
		at += 1;
		if (isFrame || isTiming) parts.push(view.buffer.slice(start, at));
	}
	return [...parts, ";"];
}

/** @type {Filter} */
function filterPng(view) {
	const parts = [view.buffer.slice(0, 8)];
	for (let at = 8; ;) {
		const name = text(view, at + 4, 4);
		const end = at + 12 + view.getUint32(at);
		if (name === "eXIf" && orientation(view, at + 8) > 1) throw new Error("The picture would be turned.");
		if (PNG_CHUNKS.test(name)) parts.push(view.buffer.slice(at, end));
		if (name === "IEND") return parts;
		at = end;
	}
}

/** @type {(view: DataView, tiff: number) => number} From Exif data; 1 is upright. */
function orientation(view, tiff) {
	const isLittleEndian = text(view, tiff, 2) === "II";
	const directory = tiff + view.getUint32(tiff + 4, isLittleEndian);
	for (let index = 0; index < view.getUint16(directory, isLittleEndian); index++) {
		const entry = directory + 2 + 12 * index;
		if (view.getUint16(entry, isLittleEndian) === 0x112) return view.getUint16(entry + 8, isLittleEndian);
	}
	return 1;
}

/** @type {(orientation: number) => BlobPart[]} A JPEG's segment with nothing but the orientation. */
function exifSegment(orientation) {
	const entry = [1, 0x12, 0, 3, 0, 0, 0, 1, 0, orientation, 0, 0];
	const directory = Uint8Array.of(0, 1, ...entry, 0, 0, 0, 0);
	return [Uint8Array.of(0xff, 0xe1, 0, 34), "Exif\0\0MM\0*\0\0\0\x08", directory];
}

/** @type {Filter} */
function filterJpeg(view) {
	/** @type {(word: number) => boolean} Not the escapes, restart markers and padding within a scan. */
	const beginsSegment = (word) => word > 0xff00 && word < 0xffff && (word & 0xf8) !== 0xd0;
	/** @type {BlobPart[]} */
	const parts = [view.buffer.slice(0, 2)];
	let at = 2;
	while (view.getUint16(at) !== 0xffd9) {
		let end = at + 2 + view.getUint16(at + 2);
		while (!beginsSegment(view.getUint16(end))) end++;
		const isMetadata = view.getUint16(at) >= 0xffe0;
		const name = text(view, at + 4, 5);
		if (!isMetadata || ["JFIF\0", "ICC_P", "Adobe"].includes(name)) parts.push(view.buffer.slice(at, end));
		else if (name === "Exif\0") parts.push(...exifSegment(orientation(view, at + 10)));
		at = end;
	}
	return [...parts, view.buffer.slice(at, at + 2)];
}

/**
 * Some browsers ignore the orientation of a WebP, and others do not. So it is read here, and hidden from them.
 * @type {(file: File) => Promise<{ picture: Blob, turn: number }>}
 */
async function withoutWebpOrientation(file) {
	const view = new DataView(await file.arrayBuffer());
	for (let at = 12; at + 8 <= view.byteLength;) {
		const size = view.getUint32(at + 4, true);
		if (text(view, at, 4) === "EXIF") {
			// Some programs write the prefix that a JPEG has.
			const turn = orientation(view, at + (text(view, at + 8, 4) === "Exif" ? 14 : 8));
			return { picture: new Blob([file.slice(0, at), "JUNK", file.slice(at + 4)]), turn };
		}
		at += 8 + size + (size % 2);
	}
	return { picture: file, turn: 1 };
}

/** @type {[string, string, Filter][]} By the first bytes. */
const FILTERS = [
	["GIF8", "image/gif", filterGif],
	["\x89PNG", "image/png", filterPng],
	["\xff\xd8\xff", "image/jpeg", filterJpeg],
];

/** @type {(file: File, start: string, bitmap: ImageBitmap) => Promise<Attachment | undefined>} */
async function filtered(file, start, { width, height }) {
	const [, type, filter] = FILTERS.find(([signature]) => start.startsWith(signature)) ?? [];
	if (!filter) return;
	const blob = new Blob(filter(new DataView(await file.arrayBuffer())), { type });
	return { blob, name: file.name, dim: `${width}x${height}` };
}

/** Browsers that resist fingerprinting return noise, or white. */
function isCanvasTrue() {
	const context = h("canvas", { width: 8, height: 8 }).getContext("2d");
	if (!context) return false;
	const pixels = Uint8ClampedArray.from({ length: 256 }, (_, at) => (at % 4 === 3 ? 255 : at));
	context.putImageData(new ImageData(pixels, 8), 0, 0);
	// Some change only the lowest bits, which no one sees.
	return context.getImageData(0, 0, 8, 8).data.every((value, at) => Math.abs(value - pixels[at]) < 4);
}

/**
 * Encodes the upright pixels again, so that no metadata of any format remains.
 * @type {(file: File, bitmap: ImageBitmap, turn: number) => Promise<Attachment | undefined>}
 */
async function redrawn(file, bitmap, turn) {
	const scale = Math.min(1, Math.sqrt(MAX_PIXELS / (bitmap.width * bitmap.height)));
	const [across, down] = [bitmap.width, bitmap.height].map((side) => Math.ceil(side * scale));
	const [a, b, c, d] = TURNS[turn - 1] ?? TURNS[0];
	const [width, height] = a === 0 ? [down, across] : [across, down];

	const canvas = h("canvas", { width, height });
	const context = canvas.getContext("2d");
	context?.setTransform(a, b, c, d, width / 2, height / 2);
	context?.drawImage(bitmap, -across / 2, -down / 2, across, down);

	const type = /jpeg|hei[cf]/.test(file.type) ? "image/jpeg" : /webp|avif/.test(file.type) ? "image/webp" : "image/png";
	const blob = await new Promise((resolve) => canvas.toBlob(resolve, type, QUALITY));
	return blob && { blob, name: file.name, dim: `${width}x${height}` };
}

/** @type {(file: File) => Promise<Attachment>} */
export async function prepare(file) {
	const { name, type } = file;
	const start = text(new DataView(await file.slice(0, 512).arrayBuffer()), 0, 512);
	const unchanged = { blob: file, name };
	const warning = `Location data cannot be removed from ${name}.`;
	const upright = { picture: file, turn: 1 };
	const isWebp = start.startsWith("RIFF") && start.startsWith("WEBP", 8);
	const { picture, turn } = isWebp ? await withoutWebpOrientation(file).catch(() => upright) : upright;
	const bitmap = /^(audio|video)\//.test(type) ? undefined : await createImageBitmap(picture).catch(() => {});
	if (!bitmap) {
		if (type.startsWith("image/"))
			return { ...unchanged, warning: `This browser cannot read ${name}, and so cannot remove its location data.` };
		const isText = !type.startsWith("video/") && !start.includes("\0");
		// Phones save their position in voice memos, which are MP4 files.
		const isMp4 = start.startsWith("ftyp", 4);
		return (isText || WITHOUT_LOCATION.test(type)) && !isMp4 ? unchanged : { ...unchanged, warning };
	}
	try {
		// A canvas would keep only the first frame of a GIF.
		const usesCanvas = !start.startsWith("GIF8") && isCanvasTrue();
		return (
			(await (usesCanvas ? redrawn(file, bitmap, turn) : filtered(file, start, bitmap))) ?? { ...unchanged, warning }
		);
	} catch {
		return { ...unchanged, warning };
	} finally {
		bitmap.close();
	}
}
