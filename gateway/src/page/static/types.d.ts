// The page's own types. Those of the gateway's replies are generated, in replies.d.ts. Only the type checker reads both.

type Child = Node | string | number | false | null | undefined | Child[];
type Attributes = Record<string, string | number | boolean | undefined | ((event: Event) => void)>;
type Container = (...children: Child[]) => HTMLElement;
type Refresh = () => Promise<void>;
type Strings = Record<string, string>;
type Values = Record<string, unknown>;
type Role = "visitor" | "local" | "operator";
type ViewFactory = (context: Context) => View;
interface Card {
	element: HTMLElement;
	update: Refresh;
}
interface Named {
	id: string;
	name?: string | null;
}

interface UnsignedEvent {
	pubkey?: string;
	created_at: number;
	kind: number;
	tags: string[][];
	content: string;
}
interface NostrEvent extends UnsignedEvent {
	id: string;
	pubkey: string;
}
interface Window {
	/** A browser extension that signs (NIP-07). */
	nostr?: { getPublicKey(): Promise<string>; signEvent(event: UnsignedEvent): Promise<NostrEvent> };
}

/** The replies of the page's requests. */
interface Requests {
	overview: Overview;
	rates: Record<string, Series>;
	qr: { rows: string[] };
	"test-note": { event: NostrEvent };
	"sign-in": { key: string };
	"sign-out": unknown;
	backup: Reply.ByCommand["backup"];
	/** `command` in api.js knows the type. */
	command: never;
}
interface Overview {
	role: Role;
	now: number;
	status?: Status;
	/** Changes when events were hidden or removed. */
	withdrawals?: number;
	pictures?: boolean;
	has_owner?: boolean;
	has_outbox?: boolean;
	default_topics?: string[];
	/** Connections, without the page's own. */
	clients?: number;
	rooms?: { topic: string; id: string }[];
	streams?: StreamSettings[];
}
interface StreamSettings {
	name: string;
	relays: string[];
	topics: string[];
	direction: Reply.Direction;
	history: string | null;
	/** Only with a session. */
	filter: SimpleFilter | null;
	is_timeline: boolean;
	is_editable: boolean;
}
/** The conditions that the form of a bridge has. */
interface SimpleFilter {
	"#t"?: string[];
	authors?: string[];
	kinds?: number[];
}
/** The generated replies, with the parts that are free-form JSON in Rust, and those that the page gets shortened. */
type Commands = With<
	Reply.ByCommand,
	{
		banned: Record<keyof Reply.RuleLists, { lines: Ban[]; total: number }>;
		review_list: With<Reply.ByCommand["review_list"], { lines: Held[] }>;
		plugin_log: PluginLog;
		plugin_settings: With<Reply.Form, { schema: Schema | null }>;
		"owner bring": With<Reply.ByCommand["owner bring"], { done: { results: Brought[] } }>;
		"owner inbox_on": With<Reply.Unsigned, { event: UnsignedEvent }>;
		"owner inbox_off": With<Reply.Unsigned, { event: UnsignedEvent }>;
		"owner restore_list": With<Reply.Restoring, { event: UnsignedEvent }>;
	}
>;
type With<Type, Fields> = Omit<Type, keyof Fields> & Fields;
type OwnerAction<Name = keyof Commands> = Name extends `owner ${infer Action}` ? Action : never;
type Ban = { reason: string; key?: string; event?: string; address?: string; peer?: string };
type Held = With<Reply.HeldEvent, { event: NostrEvent }>;
type PluginLogEntry = With<Reply.LogEntry, { case?: { event?: NostrEvent } }>;
type PluginLog = With<Reply.LogPage, { entries: PluginLogEntry[] }>;
type HiddenPage = Reply.HiddenList & { page: number };
type Status = Reply.GatewayStatus;
type Topic = Reply.TopicStatus;
type Owner = Reply.OwnerStatus;
type Stream = Reply.StreamReport;
interface Schema {
	title?: string;
	type?: string | string[];
	format?: string;
	description?: string;
	default?: unknown;
	enum?: unknown[];
	minimum?: number;
	maximum?: number;
	items?: Schema;
	properties?: Record<string, Schema>;
}
interface Series {
	step_s: number;
	start: number;
	counts: number[][];
}
/** A part of the menu, or one of its tabs. It has either a view or tabs. */
interface Section {
	path: string;
	name: string;
	load?: (argument: string) => Promise<{ view: ViewFactory }>;
	/** What a browser that is not signed in cannot do here. */
	needsSession?: string;
	tabs?: Section[];
}
interface Route {
	section: Section;
	tab?: Section;
}
interface MenuItem {
	target: string;
	name: Child;
	isCurrent: boolean;
}
interface OpenView {
	key: string;
	path: string;
	role: string;
	title: string;
	view: View;
	closed: AbortController;
}
/** `until` includes its second, so a page names the notes of that second that newer pages have shown. */
interface Page {
	until?: number;
	skipped: string[];
}
/** What a list of notes has shown, and which note was where on the screen. */
interface ReadingPlace {
	pages: Page[];
	search: string;
	hasOlder: boolean;
	ids: string[];
	anchor?: { id: string; top: number };
}
interface FeedOptions {
	filters?: () => object[];
	searchFilters?: () => object[];
	/** Among equal matches, the relay's order stays. */
	compareMatches?: (a: NostrEvent, b: NostrEvent) => number;
	item?: DrawEvent;
	hasSearch?: boolean;
	/** The newest note is the last, in a panel that scrolls. */
	isChat?: boolean;
	showsNewest?: (notes: NostrEvent[]) => void;
	isLeftOut?: (event: NostrEvent) => boolean;
}
/** What only the timeline has. */
interface TimelineOptions extends FeedOptions {
	/** Whether the user's replies belong in the list. */
	showsReplies: boolean;
	isMuted: (event: NostrEvent) => boolean;
}
interface NoteList {
	element: HTMLElement;
	applyFilters: () => void;
	update: (overview: Overview) => void;
}
interface Mutes {
	people: Set<string>;
	isMuted: (event: NostrEvent) => boolean;
}
/** Whether a note is private, or a function that asks the gateway. */
type Privacy = boolean | (() => Promise<boolean>);
interface NoteParts {
	above?: Child;
	below?: Child;
	/** What a content warning folds together with the text. */
	attached?: () => Child;
	hasAuthorLink?: boolean;
	openNote?: OpenNote;
	isPrivate?: Privacy;
	/** The content of a repost is not shown. */
	hasText?: boolean;
}
interface NamedFile {
	hash: string;
	url?: string;
	alt?: string;
}
interface Attachment {
	blob: Blob;
	name: string;
	/** Only of a picture whose metadata was removed. */
	dim?: string;
	/** Why the user must agree before it is sent. */
	warning?: string;
}
interface Uploaded {
	url: string;
	sha256: string;
	type: string;
}
interface FetchedFile {
	type: string;
	ending: string;
	bytes: number;
	/** Only if it is shown at once. */
	blob?: Blob;
}
interface Brought {
	url: string;
	error?: string;
	counts?: { added: number; known: number; refused: number };
}
interface Listener {
	event: (event: NostrEvent) => void;
	stored?: () => void;
	closed?: (reason: string) => void;
}
/** `read` gives `undefined` if the value is not set. */
interface Input {
	element: HTMLElement;
	read: () => unknown;
}

/** The topic in which the user reads and writes; none in the timeline. */
interface Place {
	relay: Relay;
	topic?: string;
	isPrivate: boolean;
	isOperator: boolean;
	/** Only a conversation has this and the following. */
	owners?: Promise<Owner[]>;
	/** The id of the topic's room. */
	room?: string;
	isMuted?: (event: NostrEvent) => boolean;
	countReactions?: ShowCount;
	overview?: Overview;
	deleted?: (deletion: NostrEvent) => void;
}

interface Conversation extends Place {
	events: TopicEvents;
	replied: (reply: NostrEvent) => void;
}

/** The events of one topic by id, with the selections that have each. */
type HeldEvents = Map<string, { event: NostrEvent; selections: Set<import("./events.js").Selection> }>;
interface QueryOptions {
	filters: () => object[];
	/** The stored events were read, or one was removed. */
	changed: () => void;
	/** A new event has arrived. Without this, `changed` is called. */
	arrived?: () => void;
	refused?: (reason: string) => void;
}
interface FollowOptions {
	filterFor: (values: string[]) => object;
	/** The keys or ids that an event is about. */
	valuesOf: (event: NostrEvent) => (string | undefined)[];
	/** Values that are no longer shown are not read again. */
	isShown: (value: string) => boolean;
	changed: (value: string, events: NostrEvent[]) => void;
	forgotten?: (value: string) => void;
	hasLimitEach?: boolean;
}

/** What a view gets when it is opened. */
interface Context {
	overview: Overview;
	/** What follows the view's name in the address, like a topic's name. */
	argument: string;
	/** The relay's description (NIP-11). */
	description: string;
	/** The list of problems, which keeps itself current. */
	problems: HTMLElement;
	/** Aborted when the view is closed. */
	signal: AbortSignal;
	/** Updates the view now. */
	refresh(): Promise<void>;
}
interface View {
	/** Without one, it has the name of its section. */
	title?: string;
	/** What stands beside the title. */
	controls?: Child;
	content: Child;
	/** Called at once, and then every few seconds while the page is visible. */
	update?(overview: Overview): void | Promise<void>;
	/** Its updates cost the gateway more, so they are rarer. */
	isCostly?: boolean;
}

interface ThreadPosition {
	root?: string;
	parent?: string;
}
interface Composer {
	element: HTMLElement;
	follow: (newest?: NostrEvent) => void;
	update: () => void;
}
interface Destination {
	kind: number;
	group: string[][];
}
interface TextMatch {
	text: string;
	index: number;
}
interface Excerpt {
	parts: Child[];
	isCut: boolean;
}
interface CountLabel {
	element: HTMLElement;
	hidden: HTMLElement["hidden"];
	textContent: string | null;
}
interface ShownTopic {
	name?: string;
	private: boolean;
}
interface SharedEvents {
	events: TopicEvents;
	users: number;
	closed: AbortController;
}
interface Decoded {
	isKey: boolean;
	hex: string;
}
interface ViewAddress {
	path: string;
	argument: string;
}
interface Whereabouts {
	lines: Child[];
	isComplete: boolean;
}
interface OwnerLists {
	owner: Owner;
	lists: Reply.ListHistory[];
}
interface Profile {
	id?: string;
	name: string;
	picture?: string;
}
type PhoneCommand = (name: `phone_${"on" | "off" | "status"}`, fields?: object) => Promise<void>;
type PluginWithCalls = Reply.PluginSummary & { calls: Record<string, number>; isShipped: boolean };
interface Subscription {
	filters: object[];
	listener: Listener;
}
interface PendingEvent {
	message: unknown[];
	answer: (accepted: boolean, reason: string) => void;
}
interface SchemaFields {
	elements: HTMLElement[];
	changes: () => Values;
}
interface SavedIds {
	has: (id: string) => boolean;
	add: (ids: string[]) => void;
}
type Deliverer = Reply.FormerNeighbor & { name?: string; isFormer?: boolean };
interface UnreadCounter {
	count: number;
	closed: AbortController;
}
interface ButtonOptions {
	about?: string;
	style?: string;
}
type TopicEvents = import("./events.js").TopicEvents;
type Relay = import("./relay.js").Relay;
type ShowCount = (id: string, element: HTMLElement) => HTMLElement;
interface ShownProblems {
	all: Reply.Problem[];
	role: Role;
}
interface ShownSites {
	sites: Reply.SiteStatus[];
	role: Role;
}
interface ReportTarget {
	id: string;
	pubkey: string;
}
interface HeldList {
	lines: Held[];
	total: number;
}
interface BanList {
	lines: Ban[];
	total: number;
}
interface Membership {
	isAdmin: boolean;
	isAlone: boolean;
}
type OpenNote = (id: string) => unknown;
type CountText = (count: number, one: string, many?: string) => string;
type RunCommand = <Name extends keyof Commands>(
	name: Name,
	fields?: object,
	signal?: AbortSignal,
) => Promise<Commands[Name]>;
type RunOwnerCommand = <Action extends OwnerAction>(
	action: Action,
	fields?: object,
	signal?: AbortSignal,
) => Promise<Commands[`owner ${Action}`]>;
type RunMemberCommand = <Verb extends "confirm" | "remove" | "allow" | "disallow">(
	verb: Verb,
	fields: object,
) => Promise<Commands[`topic_${Verb}`]>;
type CreateElement = <K extends keyof HTMLElementTagNameMap>(
	tag: K,
	attributes?: Attributes,
	...children: Child[]
) => HTMLElementTagNameMap[K];
type DrawEvent = (event: NostrEvent) => HTMLElement;
type FilterFor = (ids: string[]) => object;
interface Region<Data> {
	element: HTMLElement;
	show: (data: Data) => void;
}
interface StatusCard {
	element: HTMLElement;
	update: (overview: Overview) => void;
}

/** One answer to the first run's question. */
interface Purpose {
	title: string;
	effect: string;
	verb: string;
	needsKey?: boolean;
	fields: HTMLFieldSetElement;
	run: (values: Strings, steps: SetupSteps) => Promise<void>;
}
/**
 * What all answers share. The first two do nothing unless the user has asked for it. They come after the answer's own
 * step, so that its failure changes nothing.
 */
interface SetupSteps {
	addOwner: () => Promise<unknown>;
	/** Leaves the default topics. */
	leave: () => Promise<unknown>;
	/** Goes to the view at this address. */
	finish: (target: string) => Promise<void>;
}
type Entered = (joined: Reply.Joined) => Promise<void>;
interface ClientRecipe {
	name: string;
	is_on_phone: boolean;
	is_tested: boolean;
	steps: string[];
}

/** What the overview draws. */
interface Flows {
	sources: Branch[];
	gateway: Box;
	topics: Branch[];
}
interface Branch {
	box: Box;
	flow: Flow;
	beyond?: Branch;
}
interface Box {
	name: string;
	/** The view that has more about it. */
	target?: string;
	detail: string;
	isPrivate?: boolean;
	problems: Reply.Problem[];
}
/** As seen from the gateway. */
interface Flow {
	isInward: boolean;
	isOutward: boolean;
	isIdle: boolean;
	label: string;
}

interface BridgeFields {
	elements: Child;
	/** Returns the fields of `upstream_add`. */
	read: (values: Strings) => object;
}
interface ShownBridge {
	bridge: StreamSettings;
	report: Stream;
	problems: Reply.Problem[];
}
interface GeneralSettings {
	outbox: boolean;
	topics: string[];
	pictures: boolean;
	autostart: Reply.AutostartState;
}
interface ShownWriters extends BanList {
	rule: string;
}
/** The fate of a note in a few words. */
interface Summary {
	text: string;
	tone: string;
}
