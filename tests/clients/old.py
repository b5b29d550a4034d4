"""The Python package `nostr` of 2023: publishes, reads stored events and gets live ones."""

import json
import sys
import threading

from nostr.event import Event
from nostr.filter import Filter, Filters
from nostr.key import PrivateKey
from nostr.relay_manager import RelayManager

TIMEOUT = 15
url, key, manager, opened = sys.argv[1], PrivateKey(), RelayManager(), threading.Event()
pool = manager.message_pool


def subscribe(name):
    filters = Filters([Filter(authors=[key.public_key.hex()], kinds=[1])])
    manager.add_subscription(name, filters)
    manager.publish_message(json.dumps(["REQ", name, *filters.to_json_array()]))
    assert pool.eose_notices.get(timeout=TIMEOUT).subscription_id == name


manager.add_relay(url)
manager.relays[url].ws.on_open = lambda _: opened.set()
manager.open_connections()
try:
    assert opened.wait(TIMEOUT)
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
    print("ok nostr")
finally:
    manager.close_connections()
