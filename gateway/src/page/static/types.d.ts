// The page's types, and the JSON that it reads, as far as it uses it. Only the type checker reads this file.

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

interface Overview {
	role: Role;
	now: number;
	status?: Status;
	pictures?: boolean;
	has_owner?: boolean;
}
interface Status {
	version: string;
	uptime_s: number;
	trouble: string | null;
	data_dir: string;
	relay_url: string;
	tls_problem?: string;
	tunnel_warning?: string;
	endpoint: string;
	addresses: string[];
	store: { events: number; bytes: number };
	budgets: Budgets;
	topics: Topic[];
	sites: Site[];
	upstreams: Stream[];
	plugins: PluginSummary[];
	config: { file: string | null; errors: string[]; needs_restart: string[] };
}
interface Stored {
	pool: string;
	topic: string | null;
	events: number;
	bytes: number;
}
interface Budgets {
	pools: (Stored & { max_bytes: number | null; burst_used: number | null; burst: number | null })[];
	topics: Stored[];
	kept_events: number;
	known_authors: number;
	low_disk: boolean;
}
interface Topic {
	name: string;
	private: boolean;
	how: string;
	state: string;
	reason: string | null;
	paused?: string;
	neighbors: { id: string; found_by: string }[];
}
interface Site {
	origin: string;
	topic: string;
	state: "allowed" | "requested" | "not_joined";
}
interface PrivateTopic {
	is_admin: boolean;
	is_admitted: boolean;
	members: { id: string }[];
}
interface Member extends Named {
	short_id: string;
	is_self: boolean;
	is_admin: boolean;
	writers: string[];
	online: boolean;
	last_seen: number | null;
	has_secret: boolean;
	disputed: boolean;
}
interface Members {
	is_admin: boolean;
	paused: string | null;
	catching_up: boolean;
	members: Member[];
	removals: { name: string; uninformed: string[] }[];
	guests: string[];
}
interface PeerStats {
	id: string;
	delivered_events: number;
	delivered_bytes: number;
	refused_events: number;
	over_budget_events: number;
	stored_events: number;
	stored_bytes: number;
}
interface Peer {
	id: string;
	name?: string;
	topics: Record<string, string>;
	path?: string;
	address?: string;
	rtt_ms?: number;
}
interface Problem {
	state: string;
	reason?: string | null;
	trouble?: string | null;
	error?: string | null;
}
interface Stream extends Problem {
	name: string;
	direction: string;
	new: number;
	sent: number;
	waiting: number;
	refused: Record<string, number>;
	relays: (Problem & { url: string; connected_since: number | null; up: Problem | null })[];
}
interface PluginSummary {
	id: string;
	version: string;
	sandboxed?: boolean;
	dry_run?: boolean;
	outdated?: string;
	previous?: string;
	update?: string;
	passes_all?: string;
	state: Record<string, { cause?: string }>;
}
interface PluginLogEntry {
	at: number;
	action: string;
	shadow: boolean;
	text: string;
	case?: { event?: NostrEvent };
}
interface PluginLog {
	totals: Record<string, number>;
	entries: PluginLogEntry[];
}
interface Shipped {
	id: string;
	description: string;
	installed: boolean;
	grants: string[];
	optional_grants: string[];
	notices: string[];
}
interface Schema {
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
interface Hiding {
	topic: string | null;
	plugin: string | null;
	by: string | null;
	reason: string;
	at: number;
}
interface Hidden {
	id: string;
	pubkey: string;
	kind: number;
	content: string;
	hidden: Hiding[];
}
interface Series {
	step_s: number;
	start: number;
	counts: number[][];
}
interface Refusal {
	at: number;
	id: string | null;
	author: string | null;
	kind: number | null;
	verified: boolean;
	source: string;
	cause: string;
	plugin: string | null;
	reason: string;
}
interface Ban {
	key?: string;
	event?: string;
	address?: string;
	peer?: string;
	reason: string;
}
interface Held {
	event: NostrEvent;
	reason: string;
	received_at: number;
}
interface Owner {
	npub: string;
	pubkey: string;
	configured: boolean;
	unfetched_messages: number;
	shrunk?: unknown[];
	inbox: { problem: string | null; expires_at: number | null } | null;
}
interface ListVersion {
	version: number;
	created_at: number;
	entries: number;
}
interface ListHistory {
	name: string;
	entries: number | null;
	shrunk_from: ListVersion | null;
	versions: ListVersion[];
}
interface Timeline {
	state: string;
	keys: string[];
	index_relays: string[];
	outbox: boolean;
	problems: string[];
	authors: number;
	relays: number;
	complete: number;
	new: number;
}
interface Whereabouts {
	audience: string;
	local: { reason: string; text: string } | null;
	topics: { name: string; neighbors: number; received: number; unknown: number }[];
	deliveries: { by: string; to: string; state: string; detail: string | null }[];
}
interface TopicDetails {
	peers: (Peer & PeerStats)[];
	former_peers: PeerStats[];
	agreement?: { summary: string[] };
	private?: PrivateTopic;
	topic?: { steps?: Record<string, { error: string | null; result: string | null }> };
}
interface Discovered {
	neighbors: number;
	answered: number;
	topics: { name: string; members: number; last_event: number | null; joined: boolean }[];
}
interface PluginSettings {
	schema: Schema | null;
	values: Record<string, unknown>;
	hidden: string[];
	editable: boolean;
}
interface RestoredList {
	event: UnsignedEvent;
	write_relays: string[];
	relays_checked: boolean;
}
interface HiddenPage {
	total: number;
	next: number | null;
	events: Hidden[];
	page: number;
}
interface People {
	owners: string[];
	authors: string[];
	peers: { id: string; name?: string }[];
}
interface Route {
	path: string;
	name: string;
	open: (context: Context) => View;
	needsSession?: string;
}
interface OpenView {
	key: string;
	path: string;
	role: string;
	view: View;
	closed: AbortController;
}
interface SentCounts {
	here: number;
	sent: number;
	missing_there: number;
	reasons_there: object;
}
/** `until` includes its second, so a page names the notes of that second that newer pages have shown. */
interface Page {
	until?: number;
	skipped: Set<string>;
}
interface FeedOptions {
	filters?: () => object[];
	item?: (event: NostrEvent) => HTMLElement;
	hasSearch?: boolean;
	showsNewest?: (ids: string[]) => void;
}
interface NoteParts {
	above?: Child;
	below?: Child;
	openNote?: (id: string) => unknown;
	isPrivate?: boolean;
}
interface NamedFile {
	hash: string;
	url?: string;
	alt?: string;
}
interface Attachment {
	blob: Blob;
	name: string;
	dim: string;
}
interface Brought {
	url: string;
	error?: string;
	counts?: { added: number; known: number; refused: number };
}
/** What only a session may know. */
interface Personal {
	held: number;
	owners: Owner[];
}
interface Concern {
	text: string;
	view: string;
	key?: string;
}
interface Phone {
	on: boolean;
	urls: string[];
	problem: string | null;
	owners: string[];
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
	relay: import("./relay.js").Relay;
	topic?: string;
	isPrivate: boolean;
	isOperator: boolean;
	/** The connection to "/". Only a conversation has this and the following. */
	everywhere?: import("./relay.js").Relay;
	owners?: Promise<Owner[]>;
	countReactions?: (id: string, element: HTMLElement) => HTMLElement;
}

/** What a view gets when it is opened. */
interface Context {
	overview: Overview;
	/** What follows the view's name in the address, like a topic's name. */
	argument: string;
	/** The relay's description (NIP-11). */
	description: string;
	/** Aborted when the view is closed. */
	signal: AbortSignal;
	/** Updates the view now. */
	refresh(): Promise<void>;
}
interface View {
	title: string;
	content: Child;
	/** Called at once, and then every few seconds while the page is visible. */
	update?(overview: Overview): void | Promise<void>;
	/** Its updates cost the gateway more, so they are rarer. */
	isCostly?: boolean;
}
