// The pictures of a draft: removes their metadata, previews them, and uploads them (Blossom, BUD-02).
import { Unreachable, base, sessionKey } from "./api.js";
import { fill, h } from "./dom.js";
import { blobUrl, requestFile } from "./files.js";
import { size } from "./format.js";
import { signer } from "./relay.js";
import { aside, button, messageOf, muted, row, stack } from "./widgets.js";

const MAX_PICTURES = 8;
/** Phones refuse larger canvases. */
const MAX_PIXELS = 16_000_000;
const QUALITY = 0.9;

/** @type {Map<string, Set<Attachment>>} By draft. */
const drafts = new Map();

/**
 * Encodes the upright pixels again, so that no metadata of any format remains.
 * @type {(file: File) => Promise<Attachment>}
 */
async function withoutMetadata(file) {
	const bitmap = await createImageBitmap(file).catch(() => {});
	if (!bitmap) throw new Error(`This browser cannot read ${file.name} as a picture. Use JPEG, PNG or WebP.`);
	const scale = Math.min(1, Math.sqrt(MAX_PIXELS / (bitmap.width * bitmap.height)));
	const [width, height] = [bitmap.width, bitmap.height].map((side) => Math.ceil(side * scale));
	const canvas = h("canvas", { width, height });
	canvas.getContext("2d")?.drawImage(bitmap, 0, 0, width, height);
	bitmap.close();
	const type = /jpeg|hei[cf]/.test(file.type) ? "image/jpeg" : /webp|avif/.test(file.type) ? "image/webp" : "image/png";
	const blob = await new Promise((resolve) => canvas.toBlob(resolve, type, QUALITY));
	if (!blob) throw new Error(`The picture ${file.name} is too large for this browser.`);
	return { blob, name: file.name, dim: `${width}x${height}` };
}

/**
 * Uses XMLHttpRequest, because `fetch` reports no progress.
 * @type {(blob: Blob, author: string, progress: (share: number) => void) => Promise<{url: string, sha256: string}>}
 */
const upload = (blob, author, progress) =>
	new Promise((resolve, reject) => {
		const request = new XMLHttpRequest();
		request.open("PUT", new URL("upload", base));
		request.setRequestHeader("X-Session-Key", sessionKey());
		request.setRequestHeader("X-Uploader", author);
		request.responseType = "json";
		request.upload.onprogress = ({ loaded }) => progress(loaded / blob.size);
		request.onerror = () => reject(new Error(`The upload of ${size(blob.size)} was interrupted.`));
		request.onload = () =>
			request.response?.sha256
				? resolve(request.response)
				: reject(
						new Error(`The upload was refused: ${request.getResponseHeader("X-Reason") ?? `status ${request.status}`}`),
					);
		request.send(blob);
	});

/**
 * @param {Place} place
 * @param {string} draft
 */
export function attachments(place, draft) {
	const pictures = drafts.get(draft) ?? new Set();
	drafts.set(draft, pictures);
	const [previews, problem] = [stack(), h("p", { class: "bad", role: "alert" })];
	const progress = h("progress", { hidden: true, "aria-label": "Upload" });
	const chooser = h("input", { type: "file", accept: "image/*", multiple: true, hidden: true });
	chooser.onchange = () => (add([...(chooser.files ?? [])]), (chooser.value = ""));
	let prepared = Promise.resolve();

	function render() {
		fill(
			previews,
			pictures.size > 0 && [
				row(
					[...pictures].map((picture) =>
						h(
							"figure",
							{},
							h("img", { alt: picture.name, src: blobUrl(picture.blob, picture) }),
							aside(size(picture.blob.size)),
							button("Remove", () => (pictures.delete(picture), render()), { about: picture.name, style: "link" }),
						),
					),
				),
				muted("Location and camera data are removed."),
			],
		);
	}

	/** @param {File[]} files */
	function add(files) {
		fill(problem, !place.isPrivate && "Pictures can be attached only in private topics.");
		for (const file of place.isPrivate ? files : [])
			prepared = prepared
				.then(async () => {
					if (pictures.size >= MAX_PICTURES) throw new Error(`A note can have ${MAX_PICTURES} pictures.`);
					previews.append(muted("Preparing the picture…"));
					pictures.add(await withoutMetadata(file));
				})
				.catch((error) => fill(problem, messageOf(error)))
				.then(render);
	}

	/**
	 * Uploads only now, so that an abandoned draft leaves no file on the gateway.
	 * @type {(publish: (urls: string[], tags: string[][]) => Promise<NostrEvent>) => Promise<NostrEvent>}
	 */
	async function send(publish) {
		fill(problem);
		await prepared;
		const chosen = [...pictures];
		if (chosen.length === 0) return publish([], []);
		const author = await signer().getPublicKey();
		/** @type {(Attachment & {url: string, sha256: string})[]} */
		const sent = [];
		Object.assign(progress, { hidden: false, value: 0, max: chosen.length });
		previews.inert = true;
		try {
			for (const picture of chosen)
				sent.push({
					...picture,
					...(await upload(picture.blob, author, (share) => (progress.value = sent.length + share))),
				});
			const event = await publish(
				sent.map(({ url }) => url),
				sent.flatMap(({ url, sha256, blob, dim }) => [
					["imeta", `url ${url}`, `m ${blob.type}`, `x ${sha256}`, `size ${blob.size}`, `dim ${dim}`],
					["x", sha256],
				]),
			);
			for (const picture of chosen) pictures.delete(picture);
			return event;
		} catch (error) {
			// The page's uploads do not expire. Without an answer, the note may still be stored.
			for (const { sha256 } of error instanceof Unreachable ? [] : sent) {
				await place.everywhere
					?.query({ authors: [author], "#x": [sha256], limit: 1 })
					.then(async ([earlier]) => earlier ?? requestFile(sha256, "DELETE", { "X-Uploader": author }))
					.catch(() => {});
			}
			throw error;
		} finally {
			[progress.hidden, previews.inert] = [true, false];
			render();
		}
	}
	render();
	const control = place.isPrivate && [chooser, button("Attach a picture", () => chooser.click())];
	return { element: h("div", { class: "attached" }, previews, progress, problem), control, add, send };
}
