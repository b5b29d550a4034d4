#!/usr/bin/python3
"""Measures how often a search has the right event among its first three results.

The queries are made from a file of events by four rules, so none is chosen by hand. The results in
docs/benchmarks.md are for the 1,000 public events in the fixtures of github.com/soapbox-pub/nostrify.
Needs Debian's python3-websocket.
"""

import argparse
import json
import os
import re
import subprocess
import tempfile
import time
import unicodedata
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import websocket

Event = dict[str, Any]

PROFILE, NOTE = 0, 1
LINK = re.compile(r"https?://[!#-'*-;=?-Z_a-z~]+")
MENTION = re.compile(r"nostr:n[a-z]+1[a-z0-9]+")
CUSTOM_EMOJI = re.compile(r":\w+:")
OFFLINE = {
    "NOSTR_GATEWAY_DISCOVERY__DHT": "false",
    "NOSTR_GATEWAY_DISCOVERY__MDNS": "false",
    "NOSTR_GATEWAY_ENDPOINT__IROH_RELAYS": "disabled",
}


class Query(NamedTuple):
    text: str
    kind: int
    # The ids of the events from which the rule makes this text.
    right: set[str]


def typed(text: str) -> str:
    """As on a plain keyboard: in lower case, and without emoji, fonts and the accents of Latin letters."""
    letters = unicodedata.normalize("NFKD", CUSTOM_EMOJI.sub(" ", text)).casefold()
    letters = unicodedata.normalize("NFC", re.sub(r"(?<=[a-z])[\u0300-\u036f]+", "", letters))
    letters = letters.translate(str.maketrans({"ł": "l", "ø": "o", "đ": "d", "ı": "i", "æ": "ae", "œ": "oe"}))
    return " ".join("".join(c if c.isascii() or c.isalnum() else " " for c in letters).split())


def name(profile: Event) -> list[str]:
    fields = json.loads(profile["content"])
    return [typed(fields.get("display_name") or fields.get("name") or "")]


def words(note: Event) -> list[str]:
    prose = MENTION.sub(" ", LINK.sub(" ", note["content"]))
    return [word for word in re.findall(r"\w+", typed(prose)) if word.isalpha()]


def queries(events: list[Event], kind: int, texts_of: Callable[[Event], list[str]]) -> list[Query]:
    sources = defaultdict(set)
    for event in events:
        for text in texts_of(event) if event["kind"] == kind else []:
            sources[text].add(event["id"])
    return [Query(text, kind, ids) for text, ids in sources.items() if text]


def rare_words(events: list[Event]) -> list[Query]:
    """For each note, the first of its words of 4 to 20 letters that no other note has."""
    first: dict[str, Query] = {}
    for query in queries(events, NOTE, words):
        if len(query.right) == 1 and 4 <= len(query.text) <= 20:
            first.setdefault(min(query.right), query)
    return list(first.values())


def ask(client: websocket.WebSocket, search_filter: dict[str, object]) -> list[Event]:
    client.send(json.dumps(["REQ", "search", search_filter]))
    found = []
    while (message := json.loads(client.recv()))[0] not in ("EOSE", "CLOSED"):
        found += [message[2]] if message[0] == "EVENT" else []
    return found


@contextmanager
def gateway(program: str, events: Path) -> Iterator[websocket.WebSocket]:
    with tempfile.TemporaryDirectory() as folder:
        command, environment = [program, "--data-dir", folder], os.environ | OFFLINE
        subprocess.run([*command, "import", events, "--no-topics"], env=environment, capture_output=True, check=False)
        run = [*command, "run", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"]
        with subprocess.Popen(run, env=environment, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            assert process.stdout
            banner = b"".join(iter(process.stdout.readline, b"ready\n")).decode()
            try:
                yield websocket.create_connection(re.findall(r"ws://\S+", banner)[0])
            finally:
                process.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("gateway")
    parser.add_argument("events", type=Path)
    parser.add_argument("--misses", action="store_true", help="print the queries that fail")
    args = parser.parse_args()

    with gateway(args.gateway, args.events) as client:
        # The file may have versions and notes that others in it replace or delete.
        events = ask(client, {"kinds": [PROFILE, NOTE], "limit": 5_000})
        # New events are searchable within a second.
        time.sleep(2)

        groups = {
            "names": queries(events, PROFILE, name),
            "links": queries(events, NOTE, lambda note: LINK.findall(note["content"])),
            "mentions": queries(events, NOTE, lambda note: MENTION.findall(note["content"])),
            "rare words": rare_words(events),
        }
        groups["all"] = [query for group in groups.values() for query in group]
        for title, group in groups.items():
            hits = 0
            for text, kind, right in group:
                best = ask(client, {"kinds": [kind], "search": text, "limit": 20})[:3]
                is_hit = any(event["id"] in right for event in best)
                hits += is_hit
                if args.misses and not is_hit and title != "all":
                    print(f"  missed: {text}")
            print(f"{title}: {hits} of {len(group)} ({hits / len(group):.1%})")


if __name__ == "__main__":
    main()
