"""The Python package `nostr` of 2023: publishes, gets live events and pages back through stored ones."""

import json
import sys
import threading
import time

from nostr.event import Event
from nostr.filter import Filter, Filters
from nostr.key import PrivateKey
from nostr.relay_manager import RelayManager

TIMEOUT = 15
url, key, manager, opened = sys.argv[1], PrivateKey(), RelayManager(), threading.Event()
pool = manager.message_pool


def subscribe(name, **bounds):
    filters = Filters([Filter(authors=[key.public_key.hex()], kinds=[1], **bounds)])
    manager.add_subscription(name, filters)
    manager.publish_message(json.dumps(["REQ", name, *filters.to_json_array()]))
    assert pool.eose_notices.get(timeout=TIMEOUT).subscription_id == name


def check_publish():
    subscribe("live")
    note = Event(key.public_key.hex(), 'é 👋 "quoted"\n')
    key.sign_event(note)
    manager.publish_event(note)
    assert pool.events.get(timeout=TIMEOUT).event.content == note.content
    # The pool drops events that it has seen.
    pool._unique_events.clear()
    subscribe("stored")
    assert pool.events.get_nowait().event.id == note.id
    assert not pool.has_notices()
    manager.close_subscription("stored")


def check_page_back():
    until = int(time.time()) - 600
    notes = [Event(key.public_key.hex(), "paged", until - n) for n in range(12)]
    for note in notes:
        key.sign_event(note)
        manager.publish_event(note)
        # The library ignores OK; the open subscription shows that the note has arrived.
        assert pool.events.get(timeout=TIMEOUT).event.id == note.id

    pool._unique_events.clear()

    for expected in (notes[:5], notes[5:10], notes[10:], []):
        subscribe(f"until {until}", until=until, limit=5)
        page = [pool.get_event().event for _ in range(pool.events.qsize())]
        assert {note.id for note in page} == {note.id for note in expected}

        if page:
            until = min(note.created_at for note in page) - 1


manager.add_relay(url)
manager.relays[url].ws.on_open = lambda _: opened.set()
manager.open_connections()
try:
    assert opened.wait(TIMEOUT)
    check_publish()
    print("ok publish")
    check_page_back()
    print("ok page back")

    for task in ("count", "search", "auth", "restart"):
        print(f"absent {task}")
finally:
    manager.close_connections()
