// The page's one store of events. Views say which events they show, and subscriptions keep those current.
//
// Each topic has its own connection and its own events, and so has "/". Nothing passes between them, so a view
// never shows or answers a note of another audience.
import { DELETION } from "./kinds.js";
import { Relay } from "./relay.js";

/** The values that `follow` keeps, and the events of each. */
const MAX_FOLLOWED = 500;
export const MAX_EVENTS_EACH = 100;
/** The relay's default limit is 50. */
const MAX_FILTERS = 20;
const OVERLAP_MS = 1000;

/** @type {Map<string, SharedEvents>} By topic and purpose. */
const store = new Map();
/** @type {number | undefined} */
let knownWithdrawals;

/**
 * The events of a topic, or of "/". They are dropped when the last view that uses them is closed. What outlives
 * the views names another purpose, so that it does not keep their subscriptions open.
 * @type {(topic: string | undefined, signal: AbortSignal, purpose?: string) => TopicEvents}
 */
export function eventsOf(topic, signal, purpose = "views") {
	const key = JSON.stringify([topic, purpose]);
	const closed = new AbortController();
	const entry = store.get(key) ?? { events: new TopicEvents(topic, closed.signal), users: 0, closed };
	store.set(key, entry);
	entry.users++;
	onAbort(signal, () => {
		if (--entry.users > 0) return;
		store.delete(key);
		entry.closed.abort();
	});
	return entry.events;
}

/** Reads all shown events again, because the user has hidden or removed some. */
export function rereadEvents() {
	for (const { events } of store.values()) events.reread();
}

/**
 * Applies what no subscription reports. A relay does not announce that an event was hidden, removed or has expired.
 * @param {Overview} overview Its count changes when the gateway has hidden or removed events.
 */
export function applyWithdrawals({ withdrawals, now }) {
	const hasChanged = knownWithdrawals !== undefined && withdrawals !== knownWithdrawals;
	knownWithdrawals = withdrawals;
	for (const { events } of store.values()) {
		events.removeExpired(now);
		if (hasChanged) events.reread();
	}
}

/** @type {(signal: AbortSignal, action: () => void) => void} */
function onAbort(signal, action) {
	if (signal.aborted) action();
	else signal.addEventListener("abort", action);
}

/** The events that one part of a view shows. The store holds an event as long as a selection has it. */
export class Selection {
	/** @type {Set<string>} In the order of arrival, which for a search is the rank. */
	ids = new Set();
	#held;

	/**
	 * @param {HeldEvents} held
	 * @param {() => void} changed Called when the store has removed one of its events.
	 */
	constructor(held, changed) {
		this.#held = held;
		this.changed = changed;
	}

	/** @returns {NostrEvent[]} */
	events() {
		return [...this.ids].flatMap((id) => this.#held.get(id)?.event ?? []);
	}

	/** @param {NostrEvent} event */
	add(event) {
		const entry = this.#held.get(event.id) ?? { event, selections: new Set() };
		this.#held.set(event.id, entry);
		entry.selections.add(this);
		this.ids.add(event.id);
	}

	/** @param {Iterable<string>} ids */
	drop(ids) {
		for (const id of ids) {
			const selections = this.#held.get(id)?.selections;
			selections?.delete(this);
			if (selections?.size === 0) this.#held.delete(id);
			this.ids.delete(id);
		}
	}
}

/** A selection with a subscription of its own. */
class Query extends Selection {
	stop = () => {};
	#relay;
	#options;

	/**
	 * @param {HeldEvents} held
	 * @param {Relay} relay
	 * @param {QueryOptions} options
	 */
	constructor(held, relay, options) {
		super(held, options.changed);
		this.#relay = relay;
		this.#options = options;
	}

	/** Subscribes with the current filters. What the relay does not send again is gone. */
	read() {
		const { filters, changed, arrived = changed, refused } = this.#options;
		const stale = new Set(this.ids);
		let isLive = false;
		this.stop();
		this.stop = this.#relay.subscribe(filters(), {
			event: (event) => {
				stale.delete(event.id);
				this.add(event);
				if (isLive) arrived();
			},
			stored: () => {
				this.drop(stale);
				stale.clear();
				isLive = true;
				changed();
			},
			closed: refused,
		});
	}
}

/** The events of one topic, or of "/". */
export class TopicEvents {
	/** @type {HeldEvents} */
	#held = new Map();
	/** @type {Set<() => void>} */
	#readers = new Set();

	/**
	 * @param {string | undefined} topic
	 * @param {AbortSignal} signal
	 */
	constructor(topic, signal) {
		this.relay = new Relay(topic, signal, () => this.reread());
		this.relay.subscribe({ kinds: [DELETION], limit: 0 }, { event: (request) => this.#applyDeletion(request) });
	}

	reread() {
		for (const read of this.#readers) read();
	}

	/** @param {number} now */
	removeExpired(now) {
		for (const { event } of this.#held.values()) {
			const expiration = event.tags.find(([name]) => name === "expiration")?.[1] ?? "";
			if (/^\d+$/.test(expiration) && Number(expiration) <= now) this.#remove(event.id);
		}
	}

	/** @param {NostrEvent} request Only an event's author can delete it (NIP-09). */
	#applyDeletion({ pubkey, tags }) {
		for (const [name, id] of tags) {
			if (name === "e" && this.#held.get(id)?.event.pubkey === pubkey) this.#remove(id);
		}
	}

	/** @param {string} id */
	#remove(id) {
		for (const selection of Array.from(this.#held.get(id)?.selections ?? [])) {
			selection.drop([id]);
			selection.changed();
		}
	}

	/**
	 * Keeps the events that match some filters, until the signal is aborted.
	 * @param {QueryOptions} options
	 * @param {AbortSignal} signal
	 * @returns {Query}
	 */
	query(options, signal) {
		const query = new Query(this.#held, this.relay, options);
		const read = () => query.read();
		this.#readers.add(read);
		query.read();
		onAbort(signal, () => {
			this.#readers.delete(read);
			query.stop();
			query.drop(query.ids);
		});
		return query;
	}

	/**
	 * Keeps the events about a changing set of keys or ids, as long as the topic is open. Stored events are read once
	 * for each value, in batches, and one subscription brings the new ones of all.
	 * @param {FollowOptions} options
	 * @returns {(value: string) => NostrEvent[]} Adds a value, and returns its events so far.
	 */
	follow({ filterFor, valuesOf, isShown, changed, forgotten, hasLimitEach }) {
		/** @type {Map<string, Selection>} Least recently used first. */
		const followed = new Map();
		/** @type {Set<string>} The values whose stored events are read next. */
		const pending = new Set();
		let unsubscribe = () => {};

		/** @param {string} value */
		function forget(value) {
			const selection = followed.get(value);
			selection?.drop(selection.ids);
			followed.delete(value);
			pending.delete(value);
			forgotten?.(value);
		}

		/** @type {(event: NostrEvent) => Selection[]} Returns those that have taken it. */
		function receive(event) {
			const selections = valuesOf(event).flatMap((value) => followed.get(value ?? "") ?? []);
			const withRoom = selections.filter(({ ids }) => ids.size < MAX_EVENTS_EACH);
			for (const selection of withRoom) selection.add(event);
			return withRoom;
		}

		/** @param {string[]} batch */
		const readStored = async (batch) => {
			const selections = batch.flatMap((value) => followed.get(value) ?? []);
			const before = selections.map(({ ids }) => [...ids]);
			// With a limit for each value, one cannot crowd out the others.
			const limited = batch.map((value) => ({ ...filterFor([value]), limit: MAX_EVENTS_EACH }));
			const found = await this.relay.query(hasLimitEach ? limited : filterFor(batch));
			selections.forEach((selection, index) => selection.drop(before[index]));
			for (const selection of new Set([...selections, ...found.flatMap(receive)])) selection.changed();
		};

		const flush = () => {
			for (const value of [...followed.keys()].slice(0, -MAX_FOLLOWED)) forget(value);
			const previous = unsubscribe;
			unsubscribe = this.relay.subscribe(
				{ ...filterFor([...followed.keys()]), limit: 0 },
				{
					event: (event) => receive(event).forEach((selection) => selection.changed()),
					// Events that were stored before this subscription began may still be on their way to the previous one.
					stored: () => setTimeout(previous, OVERLAP_MS),
					closed: previous,
				},
			);
			const values = [...pending];
			pending.clear();
			while (values.length > 0) {
				const batch = values.splice(0, hasLimitEach ? MAX_FILTERS : MAX_FOLLOWED);
				// After a failure, the next use of a value asks again.
				readStored(batch).catch(() => batch.forEach(forget));
			}
		};

		/** @param {string} value */
		function request(value) {
			if (pending.size === 0) queueMicrotask(flush);
			pending.add(value);
		}

		this.#readers.add(() => {
			for (const value of followed.keys()) if (!isShown(value)) forget(value);
			for (const value of followed.keys()) request(value);
		});
		return (value) => {
			const known = followed.get(value);
			/** @type {Selection} */
			const selection = known ?? new Selection(this.#held, () => changed(value, selection.events()));
			followed.delete(value);
			followed.set(value, selection);
			if (!known) request(value);
			return selection.events();
		};
	}
}
