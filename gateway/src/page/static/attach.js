// The files of a draft: previews them, asks about those that may have location data, and uploads them (Blossom, BUD-02).
import { Unreachable, base, sessionKey } from "./api.js";
import { fill, h } from "./dom.js";
import { blobUrl, endingOf, requestFile, safeEnding } from "./files.js";
import { size } from "./format.js";
import { signer } from "./relay.js";
import { aside, bdi, button, messageOf, muted, notice, row, stack } from "./widgets.js";

const MAX_FILES = 8;

/** @type {Map<string, Set<Attachment>>} By draft. */
const drafts = new Map();

/**
 * Uses XMLHttpRequest, because `fetch` reports no progress.
 * @type {(file: Attachment, author: string, progress: (share: number) => void) => Promise<Uploaded>}
 */
const upload = ({ blob, name }, author, progress) =>
	new Promise((resolve, reject) => {
		const request = new XMLHttpRequest();
		request.open("PUT", new URL("upload", base));
		request.setRequestHeader("X-Session-Key", sessionKey());
		request.setRequestHeader("X-Uploader", author);
		request.responseType = "json";
		request.upload.onprogress = ({ loaded }) => progress(loaded / (blob.size || 1));
		request.onerror = () => reject(new Error(`The upload of ${size(blob.size)} was interrupted.`));
		request.onload = () =>
			request.response?.sha256
				? resolve(request.response)
				: reject(
						new Error(
							`The upload of ${name} was refused: ${request.getResponseHeader("X-Reason") ?? `status ${request.status}`}`,
						),
					);
		request.send(blob);
	});

/**
 * Browsers know the types of few formats, so the gateway is asked whether the file's own ending is safe.
 * @type {(uploaded: Uploaded, name: string) => Promise<string>}
 */
async function linkTo({ url, sha256 }, name) {
	if (url.endsWith(endingOf(name))) return url;
	const response = await requestFile(sha256 + endingOf(name), "HEAD");
	return response.ok ? url.replace(/\.\w+(?=\?|$)/g, safeEnding(response)) : url;
}

/** @type {(file: Attachment & Uploaded) => string[][]} The name of a picture is left out: it often has the time. */
const tagsOf = ({ url, sha256, type, blob, name, dim }) => [
	["imeta", `url ${url}`, `m ${type}`, `x ${sha256}`, `size ${blob.size}`, dim ? `dim ${dim}` : `alt ${name}`],
	["x", sha256],
];

/**
 * @param {Place} place
 * @param {string} draft
 */
export function attachments(place, draft) {
	const files = drafts.get(draft) ?? new Set();
	drafts.set(draft, files);
	const previews = stack();
	const alert = h("div", { role: "alert" });
	const progress = h("progress", { hidden: true, "aria-label": "Upload" });
	const chooser = h("input", { type: "file", multiple: true, hidden: true });
	chooser.onchange = () => (add([...(chooser.files ?? [])]), (chooser.value = ""));
	let prepared = Promise.resolve();
	let problem = "";

	/** @type {(file: Attachment) => HTMLElement} */
	const remove = (file) => button("Remove", () => (files.delete(file), render()), { about: file.name, style: "link" });

	/** @type {(file: Attachment) => HTMLElement} */
	const preview = (file) =>
		h(
			"figure",
			{},
			file.dim ? h("img", { alt: file.name, src: blobUrl(file.blob, file) }) : bdi(file.name),
			aside(size(file.blob.size)),
			remove(file),
		);

	/** @type {(file: Attachment) => HTMLElement} */
	const question = (file) =>
		notice(
			"warn",
			file.warning,
			" Members may see where it was made. ",
			button("Attach anyway", () => (delete file.warning, render()), { about: file.name, style: "link" }),
			" · ",
			remove(file),
		);

	function render() {
		const ready = [...files].filter((file) => !file.warning);
		fill(
			previews,
			ready.length > 0 && row(ready.map(preview)),
			ready.some((file) => file.dim) && muted("Location and camera data are removed from the pictures shown."),
			ready.some((file) => !file.dim) && muted("Files without a preview are sent unchanged, with their names."),
		);
		fill(alert, problem && h("p", { class: "bad" }, problem), [...files].filter((file) => file.warning).map(question));
		alert.hidden = !alert.textContent;
	}

	/** @param {File[]} chosen */
	function add(chosen) {
		problem = "";
		for (const file of chosen)
			prepared = prepared
				.then(async () => {
					if (!place.isPrivate) throw new Error("Files can be attached only in private topics.");
					if (files.size >= MAX_FILES) throw new Error(`A note can have ${MAX_FILES} files.`);
					previews.append(muted("Preparing the file…"));
					const { prepare } = await import("./metadata.js");
					files.add(await prepare(file));
				})
				.catch((error) => (problem = messageOf(error)))
				.then(render);
	}

	/**
	 * Uploads only now, so that an abandoned draft leaves no file on the gateway.
	 * @type {(publish: (urls: string[], tags: string[][]) => Promise<NostrEvent>) => Promise<NostrEvent>}
	 */
	async function send(publish) {
		problem = "";
		await prepared;
		render();
		const chosen = [...files];
		if (chosen.length === 0) return publish([], []);
		const undecided = chosen.find((file) => file.warning);
		if (undecided) throw new Error(`Attach or remove ${undecided.name} first.`);
		const author = await signer().getPublicKey();
		/** @type {(Attachment & Uploaded)[]} */
		const sent = [];
		Object.assign(progress, { hidden: false, value: 0, max: chosen.length });
		previews.inert = true;
		try {
			for (const file of chosen) {
				const uploaded = await upload(file, author, (share) => (progress.value = sent.length + share));
				sent.push({ ...file, ...uploaded, url: await linkTo(uploaded, file.name) });
			}
			const event = await publish(
				sent.map(({ url }) => url),
				sent.flatMap(tagsOf),
			);
			for (const file of chosen) files.delete(file);
			return event;
		} catch (error) {
			// The page's uploads do not expire. Without an answer, the note may still be stored.
			for (const { sha256 } of error instanceof Unreachable ? [] : sent)
				await requestFile(sha256, "DELETE", { "X-Uploader": author }).catch(() => {});
			throw error;
		} finally {
			progress.hidden = true;
			previews.inert = false;
			render();
		}
	}
	render();
	const control = place.isPrivate && [chooser, button("Attach", () => chooser.click(), { about: "a picture or file" })];
	return { element: h("div", { class: "attached" }, previews, progress, alert), control, add, send };
}
