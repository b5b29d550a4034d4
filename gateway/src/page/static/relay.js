// A small Nostr client (NIP-01, NIP-42) for the gateway's own relay.
import { Unreachable, sessionKey, socketUrl } from "./api.js";

const RECONNECT_MS = 2000;
const ANSWER_MS = 15_000;

/** Once the user has asked for it, all connections authenticate when the relay demands it. */
let mayAuthenticate = false;

export function allowAuthentication() {
	mayAuthenticate = window.nostr !== undefined;
}

/** A websocket that opens again when it is lost, and renews its subscriptions. */
export class Relay {
	/** @type {WebSocket | undefined} */
	#socket;
	/** @type {Map<string, Subscription>} */
	#subscriptions = new Map();
	/** @type {Map<string, PendingEvent>} */
	#unanswered = new Map();
	#challenge = "";
	#hasTried = false;
	#isAuthenticating = false;
	#next = 0;
	#url;
	#reconnected;

	/**
	 * @param {string | undefined} topic
	 * @param {AbortSignal} signal Closes the connection for good.
	 * @param {() => void} [reconnected] Called when events may have been missed.
	 */
	constructor(topic, signal, reconnected) {
		this.#reconnected = reconnected;
		this.#url = socketUrl(topic);
		signal.addEventListener("abort", () => this.#socket?.close());
		this.#connect(signal);
	}

	/** @param {AbortSignal} signal */
	#connect(signal) {
		if (signal.aborted) return;
		const socket = new WebSocket(this.#url, sessionKey() ? [`session-key.${sessionKey()}`] : []);
		const isFirst = !this.#socket;
		socket.onopen = () => {
			this.#repeat();
			if (!isFirst) this.#reconnected?.();
		};
		socket.onmessage = ({ data }) => this.#receive(JSON.parse(data));
		socket.onclose = () => setTimeout(() => this.#connect(signal), RECONNECT_MS);
		this.#socket = socket;
	}

	#repeat() {
		for (const [id, { filters }] of this.#subscriptions) this.#send(["REQ", id, ...filters]);
		for (const { message } of this.#unanswered.values()) this.#send(message);
	}

	/** @param {unknown[]} message */
	#send(message) {
		if (this.#socket?.readyState === WebSocket.OPEN) this.#socket.send(JSON.stringify(message));
	}

	/** @param {any[]} message */
	#receive([type, id, first, second]) {
		const listener = this.#subscriptions.get(id)?.listener;
		const reason = type === "CLOSED" ? first : type === "OK" ? second : "";
		if (reason.startsWith("auth-required:") && mayAuthenticate) {
			if (this.#isAuthenticating) return;
			if (!this.#hasTried) {
				// If it fails, the repeated messages bring the refusal back.
				this.authenticate().catch(() => this.#repeat());
				return;
			}
		}
		if (type === "EVENT") listener?.event(first);
		else if (type === "EOSE") listener?.stored?.();
		else if (type === "CLOSED") listener?.closed?.(first);
		else if (type === "OK") this.#unanswered.get(id)?.answer(first, second);
		else if (type === "AUTH") [this.#challenge, this.#hasTried] = [id, false];
	}

	/**
	 * @param {object | object[]} filter
	 * @param {Listener} listener
	 * @returns {() => void} Ends the subscription.
	 */
	subscribe(filter, listener) {
		const id = String(this.#next++);
		const filters = [filter].flat();
		this.#subscriptions.set(id, { filters, listener });
		this.#send(["REQ", id, ...filters]);
		return () => {
			if (this.#subscriptions.delete(id)) this.#send(["CLOSE", id]);
		};
	}

	/**
	 * @param {object | object[]} filter
	 * @returns {Promise<NostrEvent[]>} The stored events.
	 */
	query(filter) {
		/** @type {NostrEvent[]} */
		const events = [];
		let [end, timer] = [() => {}, 0];
		const answered = new Promise((resolve, reject) => {
			timer = window.setTimeout(() => reject(new Unreachable()), ANSWER_MS);
			end = this.subscribe(filter, {
				event: (event) => events.push(event),
				stored: () => resolve(events),
				closed: (reason) => reject(new Error(`Refused: ${reason}`)),
			});
		});
		return answered.finally(() => (end(), clearTimeout(timer)));
	}

	/**
	 * @param {NostrEvent} event
	 * @param {"EVENT" | "AUTH"} type
	 * @returns {Promise<string>} The text of the OK. Fails with the reason if the event is refused.
	 */
	publish(event, type = "EVENT") {
		const answered = new Promise((resolve, reject) => {
			// The user may take long to let the extension authenticate.
			const expire = () =>
				type === "EVENT" && this.#isAuthenticating ? void setTimeout(expire, ANSWER_MS) : reject(new Unreachable());
			setTimeout(expire, ANSWER_MS);
			this.#unanswered.set(event.id, {
				message: [type, event],
				answer: (accepted, reason) => (accepted ? resolve(reason) : reject(new Error(`Refused: ${reason}`))),
			});
			this.#send([type, event]);
		});
		return answered.finally(() => this.#unanswered.delete(event.id));
	}

	/** Authenticates if that is allowed and still needed. The relay challenges only on demand, as for direct messages (NIP-59). */
	async requestChallenge() {
		// What needs the authentication reports its failure.
		if (!this.#hasTried) await this.query({ kinds: [1059], limit: 0 }).catch(() => {});
	}

	/** Authenticates with the key of the user's extension. */
	async authenticate() {
		const tags = [
			["relay", this.#url],
			["challenge", this.#challenge],
		];
		const event = { kind: 22242, created_at: Math.floor(Date.now() / 1000), tags, content: "" };
		this.#hasTried = this.#isAuthenticating = true;
		try {
			await this.publish(await signer().signEvent(event), "AUTH");
		} finally {
			this.#isAuthenticating = false;
		}
		allowAuthentication();
		this.#repeat();
	}
}

/** @returns {NonNullable<Window["nostr"]>} */
export function signer() {
	if (window.nostr) return window.nostr;
	throw new Error("This needs a browser extension that signs Nostr events (NIP-07), such as nos2x or Alby.");
}
