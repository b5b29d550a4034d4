#!/usr/bin/env python3
"""Measures the plugin `spam` on labelled texts: runs all of them, and counts the second half.

The data is Blake Jakopovic's spam_202302101016_testing.csv (MIT), from commit 6a5e8602 of
github.com/blakejakopovic/nostr-spam-detection. Authors and times depend only on the row number. Either no
author has a profile, or each has one that is dated a year back. `plugin test` gives the verdicts on arrival; copies that are hidden later are not counted.
"""

import argparse
import csv
import itertools
import json
import random
import string
import subprocess
import tempfile
from pathlib import Path

# Name, number of keys to draw from, and seconds between notes.
ARRIVALS = [("fresh keys, one note a second", 2**255, 1.0), ("500 keys, 10,000 notes a day", 500, 8.64)]
START = 1_700_000_000
YEAR_S = 365 * 86_400

Event = dict[str, object]


def notes(rows: list[dict[str, str]], keys: int, interval: float, suffix_length: int) -> list[Event]:
    authors, suffixes = random.Random(1), random.Random(2)
    events: list[Event] = []
    for number, row in enumerate(rows):
        text = row["text"]
        if suffix_length and row["label"] == "spam":
            text += " " + "".join(suffixes.choices(string.ascii_lowercase + string.digits, k=suffix_length))
        pubkey, created_at = f"{authors.randint(1, keys):064x}", START + int(number * interval)
        events.append({"kind": 1, "pubkey": pubkey, "created_at": created_at, "content": text})
    return events


def backdated_profiles(events: list[Event]) -> list[Event]:
    authors = dict.fromkeys(event["pubkey"] for event in events)
    profile = {"kind": 0, "created_at": START - YEAR_S, "content": '{"name":"someone"}'}
    return [{"event": {**profile, "pubkey": author}, "at": START} for author in authors]


def measure(gateway: str, events: list[Event], labels: list[str]) -> str:
    """The labels are those of the last events."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "events.jsonl")
        file.write_text("".join(json.dumps(event) + "\n" for event in events), encoding="utf-8")
        command = [gateway, "plugin", "test", "spam", "--events", str(file), "--json"]
        report = json.loads(subprocess.check_output(command, cwd=Path(__file__).resolve().parents[2] / "plugins"))
    counted = list(zip(labels, report["events"][-len(labels) :], strict=True))[len(labels) // 2 :]
    parts = []
    for wanted, name in [("spam", "spam"), ("ham", "good notes")]:
        hidden = [event["verdict"] == "hide" for label, event in counted if label == wanted]
        parts.append(f"{name} hidden {sum(hidden)}/{len(hidden)} ({sum(hidden) / len(hidden):.2%})")
    return f"{', '.join(parts)}, p50 {report['p50_us']} µs, p99 {report['p99_us']} µs"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("gateway", type=Path, help="the nostr-gateway binary")
    parser.add_argument("csv", type=Path, help="texts with the labels spam and ham")
    args = parser.parse_args()
    with args.csv.open(encoding="utf-8", newline="") as file:
        rows = list(csv.DictReader(file))
    labels = [row["label"] for row in rows]
    for (name, keys, interval), has_profiles, suffix_length in itertools.product(ARRIVALS, (False, True), (0, 12)):
        events = notes(rows, keys, interval, suffix_length)
        if has_profiles:
            events = backdated_profiles(events) + events
            name += ", backdated profiles"
        if suffix_length:
            name += ", random suffixes"
        print(f"{name}: {measure(str(args.gateway.resolve()), events, labels)}")


if __name__ == "__main__":
    main()
