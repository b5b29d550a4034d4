"""A relay with the faults of real ones, which records all that it receives. It shares no code with the gateway."""

import json
import time
from collections import Counter
from enum import Enum
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import RLock, Thread
from typing import Any

from model import DELETION, FOLLOWS, PROFILES
from websocket_server import Connection

PORT = 7600
URL = f"ws://127.0.0.1:{PORT}"
# A second one, which only private relay lists name.
UNLISTED_PORT = 7601
UNLISTED_URL = f"ws://127.0.0.1:{UNLISTED_PORT}"
# A third one, for mailboxes.
MAIL_PORT = 7602
MAIL_URL = f"ws://127.0.0.1:{MAIL_PORT}"
MAIL = 34869
# As in strfry.
MAX_EVENTS_PER_FILTER = 500
FIELDS = {"ids": "id", "authors": "pubkey", "kinds": "kind"}
# Unlike the refusal of `Fault.REFUSE`, this one is final.
REJECTION = "invalid: this relay does not take this note"

Signed = dict[str, Any]
Filter = dict[str, Any]


class Fault(Enum):
    # A database that hangs: no stored events, EOSE or OK, also not later. Pings and live events pass.
    STALL = "stalled"
    # A database that hangs in long queries: an answer of several events ends after half of them, without EOSE.
    CUT = "cut"
    # nostream over its rate: each message is dropped with a NOTICE.
    THROTTLE = "throttled"
    # relay.damus.io after too many messages: reading works, but each event is refused.
    REFUSE = "refused"


# The messages that each fault can hit.
HITS: list[tuple[Fault, str]] = [(fault, "EVENT") for fault in Fault if fault is not Fault.CUT]
HITS += [(fault, "REQ") for fault in Fault if fault is not Fault.REFUSE]


def tag_values(event: Signed, name: str) -> list[str]:
    return [tag[1] for tag in event["tags"] if tag[0] == name]


def matches(filter: Filter, event: Signed) -> bool:
    return (
        filter.get("since", 0) <= event["created_at"] <= filter.get("until", event["created_at"])
        and all(event[field] in filter[key] for key, field in FIELDS.items() if key in filter)
        and all(set(tag_values(event, key[1:])) & set(filter[key]) for key in filter if key.startswith("#"))
    )


def removes(new: Signed, old: Signed) -> bool:
    """Whether it is a newer profile, list or slot, or deletes by id. Like many relays, it ignores other requests."""
    if new["pubkey"] != old["pubkey"] or old["kind"] == DELETION:
        return False
    if new["kind"] == DELETION:
        return old["id"] in tag_values(new, "e")
    is_same = new["kind"] == old["kind"] and (new["kind"] != MAIL or tag_values(new, "d") == tag_values(old, "d"))
    return is_same and new["kind"] in (*PROFILES, FOLLOWS, MAIL) and new["created_at"] > old["created_at"]


class FaultyRelay(ThreadingHTTPServer):
    """NIP-01 without NIP-77, and with one fault at a time. It does not verify signatures."""

    def __init__(self, log: Path, port: int = PORT):
        super().__init__(("127.0.0.1", port), Handler)
        self.log, self.lock = log, RLock()
        self.fault: Fault | None = None
        # The ids of the events that it refuses for good.
        self.rejected: set[str] = set()
        self.hits: Counter[tuple[Fault, str]] = Counter()
        self.events: dict[str, Signed] = {}
        self.subscriptions: dict[tuple[Connection, str], list[Filter]] = {}
        # The text of each message, and the ids of the events in them, whatever the answer was.
        self.received: list[str] = []
        self.offered: set[str] = set()
        Thread(target=self.serve_forever, daemon=True).start()

    def store(self, *events: Signed) -> None:
        """Stores all events before any request can see one of them."""
        with self.lock:
            for event in events:
                if event["id"] in self.events or any(removes(other, event) for other in self.events.values()):
                    continue
                self.events = {id: old for id, old in self.events.items() if not removes(event, old)}
                self.events[event["id"]] = event
                for (connection, name), filters in self.subscriptions.items():
                    if any(matches(filter, event) for filter in filters):
                        connection.send("EVENT", name, event)

    def serve(self, connection: Connection) -> None:
        for text in connection.texts():
            with self.lock:
                self.receive(connection, text)
        with self.lock:
            self.subscriptions = {key: value for key, value in self.subscriptions.items() if key[0] is not connection}

    def receive(self, connection: Connection, text: str) -> None:
        verb, subject, *filters = json.loads(text)
        fault = self.fault
        self.received.append(text)
        with self.log.open("a") as file:
            state = fault.name if fault else "-"
            print(time.strftime("%T", time.gmtime()), connection.request.client_address[1], state, text, file=file)
        if verb == "EVENT":
            self.offered.add(subject["id"])

        if fault is Fault.THROTTLE:
            self.hits[fault, verb] += 1
            connection.send("NOTICE", "rate limited")
        elif verb == "EVENT":
            self.answer_event(connection, subject, fault)
        elif verb == "REQ":
            self.answer_request(connection, subject, filters, fault)
        elif verb == "CLOSE":
            self.subscriptions.pop((connection, subject), None)
        else:
            connection.send("NOTICE", "invalid: unknown message type")

    def answer_event(self, connection: Connection, event: Signed, fault: Fault | None) -> None:
        if fault is Fault.STALL:
            self.hits[fault, "EVENT"] += 1
        elif fault is Fault.REFUSE:
            self.hits[fault, "EVENT"] += 1
            connection.send("OK", event["id"], False, "banned: too many rate-limit violations, try again later")
        elif event["id"] in self.rejected:
            connection.send("OK", event["id"], False, REJECTION)
        else:
            connection.send("OK", event["id"], True, "duplicate:" if event["id"] in self.events else "")
            self.store(event)

    def answer_request(self, connection: Connection, name: str, filters: list[Filter], fault: Fault | None) -> None:
        self.subscriptions[connection, name] = filters
        if fault is Fault.STALL:
            self.hits[fault, "REQ"] += 1
            return
        events = self.query(filters)
        is_cut = fault is Fault.CUT and len(events) > 1
        for event in events[: len(events) // 2] if is_cut else events:
            connection.send("EVENT", name, event)
        if is_cut:
            self.hits[Fault.CUT, "REQ"] += 1
        else:
            connection.send("EOSE", name)

    def query(self, filters: list[Filter]) -> list[Signed]:
        newest_first, found = sorted(self.events.values(), key=lambda event: (-event["created_at"], event["id"])), {}
        for filter in filters:
            limit = min(filter.get("limit", MAX_EVENTS_PER_FILTER), MAX_EVENTS_PER_FILTER)
            found.update({event["id"]: event for event in [e for e in newest_first if matches(filter, e)][:limit]})
        return list(found.values())


class Handler(BaseHTTPRequestHandler):
    server: FaultyRelay

    def do_GET(self) -> None:
        if "Sec-WebSocket-Key" in self.headers:
            self.server.serve(Connection(self))
        else:
            body = json.dumps({"supported_nips": [1, 9, 11], "limitation": {"max_limit": MAX_EVENTS_PER_FILTER}})
            headers = f"Content-Type: application/nostr+json\r\nContent-Length: {len(body)}"
            self.wfile.write(f"HTTP/1.0 200 OK\r\n{headers}\r\n\r\n{body}".encode())
