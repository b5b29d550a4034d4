// The JSON that the page reads, as far as it uses it. Only the type checker reads this file.

type Child = Node | string | number | false | null | undefined | Child[];
type Attributes = Record<string, string | number | boolean | undefined | ((event: Event) => void)>;

interface UnsignedEvent { pubkey?: string; created_at: number; kind: number; tags: string[][]; content: string }
interface NostrEvent extends UnsignedEvent { id: string; pubkey: string }
interface Window {
    /** A browser extension that signs (NIP-07). */
    nostr?: { getPublicKey(): Promise<string>; signEvent(event: UnsignedEvent): Promise<NostrEvent> };
}

interface Overview { role: "visitor" | "local" | "operator"; now: number; status?: Status; pictures?: boolean; has_owner?: boolean }
interface Status {
    version: string; uptime_s: number; trouble: string | null; data_dir: string; relay_url: string; tls_problem?: string;
    endpoint: string; addresses: string[]; store: { events: number; bytes: number };
    budgets: Budgets; topics: Topic[]; sites: Site[]; upstreams: Stream[]; plugins: PluginSummary[];
    config: { file: string | null; errors: string[]; needs_restart: string[] };
}
interface Stored { pool: string; topic: string | null; events: number; bytes: number }
interface Budgets {
    pools: (Stored & { max_bytes: number | null; burst_used: number | null; burst: number | null })[];
    topics: Stored[]; kept_events: number; known_authors: number; low_disk: boolean;
}
interface Topic {
    name: string; private: boolean; how: string; state: string; reason: string | null;
    neighbors: { id: string; found_by: string }[];
}
interface Site { origin: string; topic: string; state: "allowed" | "requested" | "not_joined" }
interface PrivateTopic { is_admin: boolean; is_admitted: boolean; members: { id: string }[] }
interface PeerStats {
    id: string; delivered_events: number; delivered_bytes: number; refused_events: number;
    over_budget_events: number; stored_events: number; stored_bytes: number;
}
interface Peer { id: string; name?: string; topics: Record<string, string>; path?: string; address?: string; rtt_ms?: number }
interface Problem { state: string; reason?: string | null; trouble?: string | null; error?: string | null }
interface Stream extends Problem {
    name: string; direction: string; new: number; sent: number; waiting: number; refused: Record<string, number>;
    relays: (Problem & { url: string; connected_since: number | null; up: Problem | null })[];
}
interface PluginSummary { id: string; version: string; dry_run?: boolean; update?: string; passes_all?: string; state: Record<string, { cause?: string }> }
interface Shipped { id: string; description: string; installed: boolean; grants: string[]; optional_grants: string[] }
interface Schema {
    type?: string | string[]; format?: string; description?: string; default?: unknown; enum?: unknown[];
    minimum?: number; maximum?: number; items?: Schema; properties?: Record<string, Schema>;
}
interface Hiding { topic: string | null; plugin: string | null; by: string | null; reason: string; at: number }
interface Hidden { id: string; pubkey: string; kind: number; content: string; hidden: Hiding[] }
interface Series { step_s: number; start: number; counts: number[][] }
interface Refusal {
    at: number; id: string | null; author: string | null; kind: number | null; verified: boolean;
    source: string; cause: string; plugin: string | null; reason: string;
}
interface Ban { key?: string; event?: string; address?: string; peer?: string; reason: string }
interface Held { event: NostrEvent; reason: string; received_at: number }
interface Owner {
    npub: string; pubkey: string; configured: boolean; unfetched_messages: number; shrunk?: unknown[];
    inbox: { problem: string | null; expires_at: number | null } | null;
}
interface ListVersion { version: number; created_at: number; entries: number }
interface ListHistory { name: string; entries: number | null; shrunk_from: ListVersion | null; versions: ListVersion[] }
interface Timeline {
    state: string; keys: string[]; index_relays: string[]; outbox: boolean; problems: string[];
    authors: number; relays: number; complete: number; new: number;
}
interface Whereabouts {
    audience: string; local: { reason: string; text: string } | null;
    topics: { name: string; neighbors: number; received: number; unknown: number }[];
    deliveries: { by: string; to: string; state: string; detail: string | null }[];
}

/** The topic in which the user reads and writes; none in the timeline. */
interface Place { relay: import("./relay.js").Relay; topic?: string; isPrivate: boolean; isOperator: boolean }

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
