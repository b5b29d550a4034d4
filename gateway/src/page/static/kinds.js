// The kinds of events that the page knows.

export const NOTE = 1;
export const DELETION = 5;
export const CHAT = 9;
export const COMMENT = 1111;
const PICTURE = 20;

/** Those that can be answered here. */
export const NOTE_KINDS = [NOTE, CHAT, PICTURE, COMMENT];
export const REPOST_KINDS = [6, 16];
/** Videos, polls, highlights and articles. Like all unknown kinds, they get a plain card. */
export const CARD_KINDS = [21, 22, 1068, 9802, 30023];

/** @type {Record<number, string>} */
const NAMES = {
	0: "profile",
	1: "note",
	3: "follow list",
	4: "direct message",
	5: "deletion",
	6: "repost",
	7: "reaction",
	9: "chat",
	16: "repost",
	20: "picture",
	21: "video",
	22: "video",
	1059: "direct message",
	1068: "poll",
	1111: "comment",
	9802: "highlight",
	30023: "article",
};

/** @type {(kind: number) => string} */
export const kindName = (kind) => NAMES[kind] ?? `kind ${kind}`;
