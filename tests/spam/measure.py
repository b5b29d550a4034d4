#!/usr/bin/env python3
"""Measures the plugin `spam` on labelled texts: runs all of them, and counts the second half.

The data is Blake Jakopovic's spam_202302101016_testing.csv (MIT), from commit 6a5e8602 of
github.com/blakejakopovic/nostr-spam-detection. Authors and times depend only on the row number, and no
author has a profile. `plugin test` gives the verdicts on arrival, without copies that are hidden later.
"""

import argparse
import csv
import json
import random
import string
import subprocess
import tempfile
from pathlib import Path

# Name, number of keys to draw from, and seconds between notes.
ARRIVALS = [("fresh keys, one note a second", 2**255, 1.0), ("500 keys, 10,000 notes a day", 500, 8.64)]


def events(rows: list[dict[str, str]], keys: int, interval: float, suffix_length: int) -> str:
    authors, suffixes = random.Random(1), random.Random(2)
    lines = []
    for number, row in enumerate(rows):
        text = row["text"]
        if suffix_length and row["label"] == "spam":
            text += " " + "".join(suffixes.choices(string.ascii_lowercase + string.digits, k=suffix_length))
        pubkey, created_at = f"{authors.randint(1, keys):064x}", 1_700_000_000 + int(number * interval)
        lines.append(json.dumps({"kind": 1, "pubkey": pubkey, "created_at": created_at, "content": text}))
    return "\n".join(lines) + "\n"


def measure(gateway: str, lines: str, labels: list[str]) -> str:
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "events.jsonl")
        file.write_text(lines, encoding="utf-8")
        command = [gateway, "plugin", "test", "spam", "--events", str(file), "--json"]
        report = json.loads(subprocess.check_output(command, cwd=Path(__file__).resolve().parents[2] / "plugins"))
    counted = list(zip(labels, report["events"], strict=True))[len(labels) // 2 :]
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
    for name, keys, interval in ARRIVALS:
        for suffix_length in (0, 12):
            result = measure(str(args.gateway.resolve()), events(rows, keys, interval, suffix_length), labels)
            print(f"{name}{', random suffixes' if suffix_length else ''}: {result}")


if __name__ == "__main__":
    main()
