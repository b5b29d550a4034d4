#!/usr/bin/python3 -B
"""Measures the mailbox with real gateways, strfry and nostr-rs-relay.

Run it as root under `unshare --net --pid --fork --kill-child --mount-proc`, which also ends its processes.
Needs ip, nft, faketime and Debian's python3-websocket. The trial `traffic` takes 25 minutes, and `detached` 50.
"""

# Each lambda is called before its loop goes on.
# ruff: noqa: B023

import argparse
import json
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from base64 import b64decode
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path += [str(Path(__file__).resolve().parents[1] / name) for name in ("history", "packaging")]

from gateways import Gateway, Key, separate, wait_until
from model import DAY, DELETION, NOTE
from real_relays import Relay, start_both

TOPIC = "lighthouse-keepers"
TEXT = "A note of a usual length, which says when we meet, and what each of us should bring along. "
# Seconds. With less, several notes would share one letter.
NOTE_INTERVAL = 27
Signed = dict[str, Any]


class Friends:
    """Members that have met once, with a mailbox at both relays. They are offline."""

    def __init__(self, count: int, binary: str, relays: list[Relay], folder: Path):
        self.relays = relays
        self.notes: list[Signed] = []
        self.members = [Gateway(n, f"member{n}", f"user{n}", ["global"], binary, folder) for n in range(count)]
        admin = self.members[0]
        for member in self.members:
            member.start()
            if member is admin:
                admin.run("topic", "create", TOPIC, "--private")
            else:
                member.run("topic", "join", admin.run("topic", "invite", TOPIC, "--for", member).strip())
                wait_until(lambda: self.membership(member)["is_admitted"], f"{member} is admitted")
            member.run("topic", "mailbox", TOPIC, *(relay.url for relay in relays))
        for member in self.members:
            wait_until(lambda: self.states(member) == ["collected"] * (count - 1), f"{member} knows all mailboxes")
        for member in self.members:
            member.stop(signal.SIGTERM)

    def membership(self, at: Gateway) -> dict[str, Any]:
        return json.loads(at.run("topic", "members", TOPIC, "--json"))

    def states(self, at: Gateway) -> list[str]:
        return [mail["state"] for mail in self.membership(at)["mailbox"]["members"]]

    def is_mailed(self, at: Gateway) -> bool:
        mails = self.membership(at)["mailbox"]["members"]
        return all(mail["state"] == "at_relays" and mail["relays_with_mail"] == 2 for mail in mails)

    def write(self, at: Gateway, kind: int = NOTE, tags: object = ()) -> Signed:
        signed = Key(at.owner).sign(kind, at.now(), tags, f"{TEXT}{len(self.notes)}")
        assert at.publish(signed, TOPIC, None)[0]
        self.notes.append(signed)
        return signed

    def visit(self, at: Gateway) -> None:
        at.start()
        at.stop(signal.SIGTERM)


def seconds_until(condition: Callable[[], object], started_at: float) -> float:
    wait_until(condition, "the measured state is reached", 0.05)
    return time.monotonic() - started_at


def summary(times: list[float]) -> str:
    return f"median {statistics.median(times):.1f} s, at most {max(times):.1f} s"


def two_weeks(friends: Friends) -> None:
    """Three members visit once a day. One of the relays is purged each day, after the first or the second visit."""
    kept = set()
    deleted = {}
    for day in range(14):
        for number, at in enumerate(friends.members):
            if number == 0:
                for relay in friends.relays:
                    relay.start(day * DAY)
            at.days = day
            at.start()
            kept |= {friends.write(at)["id"] for _ in range(16)}
            regretted = friends.write(at)
            wait_until(lambda: friends.is_mailed(at), f"{at} has mailed its notes")
            friends.write(at, DELETION, [["e", regretted["id"]]])
            deleted[regretted["id"]] = at
            at.stop(signal.SIGTERM)
            if number == day % 2:
                friends.relays[day // 7].purge()
                friends.relays[day // 7].start(day * DAY)
    for at in friends.members[:2]:
        friends.visit(at)
    for at in friends.members:
        stored = at.export().keys()
        print(f"{at}: {len(kept & stored)} of {len(kept)} notes, {len(deleted.keys() & stored)} deleted ones")
    report_leaks(friends)


def report_leaks(friends: Friends) -> None:
    keys = {value for note in friends.notes for value in (note["id"], note["pubkey"])}
    keys |= {at.id for at in friends.members}
    secrets = {TEXT[:20].encode(), TOPIC.encode(), b'"AUTH"'}
    secrets |= {form for key in keys for form in (key[:16].encode(), bytes.fromhex(key[:16]))}
    for relay in friends.relays:
        texts = relay.tap.received
        payloads = [b64decode(json.loads(text)[1]["content"]) for text in texts if text.startswith('["EVENT"')]
        seen = "".join(texts).encode() + b"".join(payloads)
        leaks = sum(secret in seen for secret in secrets)
        print(f"{relay.folder.name} has seen {leaks} of {len(secrets)} secrets in {len(texts)} messages")


def latency(friends: Friends) -> None:
    writer, reader = friends.members
    first: list[float] = []
    further: list[float] = []
    shown: list[float] = []
    for _ in range(5):
        writer.start()
        for number in range(6):
            friends.write(writer)
            seconds = seconds_until(lambda: friends.is_mailed(writer), time.monotonic())
            (further if number else first).append(seconds)
        last = friends.write(writer)
        writer.stop(signal.SIGTERM)
        started_at = time.monotonic()
        reader.start()
        shown.append(seconds_until(lambda: reader.count({"ids": [last["id"]]}) == [1], started_at))
        reader.stop(signal.SIGTERM)
    print(f"the first note is at both relays: {summary(first)}; five further ones: {summary(further)}")
    print(f"a note from just before the stop is shown after the reader's start: {summary(shown)}")


def report_traffic(friends: Friends, what: str, work: Callable[[], None]) -> None:
    before = [relay.tap.bytes for relay in friends.relays]
    work()
    used = [f"{relay.folder.name} {(relay.tap.bytes - start) // 1000} kB" for relay, start in zip(friends.relays, before)]
    print(f"{what}: {', '.join(used)}", flush=True)


def traffic(friends: Friends) -> None:
    writer, reader = friends.members

    def without_notes() -> None:
        for at in friends.members * 3:
            friends.visit(at)

    def with_notes() -> None:
        writer.start()
        for _ in range(50):
            friends.write(writer)
            time.sleep(NOTE_INTERVAL)
        writer.stop(signal.SIGTERM)
        friends.visit(reader)
        friends.visit(writer)

    report_traffic(friends, "50 notes, each in a letter of its own, and then collected", with_notes)
    assert {note["id"] for note in friends.notes} <= reader.export().keys()
    report_traffic(friends, "no notes, and three visits of each member", without_notes)


def detached(friends: Friends) -> None:
    """Both run, but cannot reach each other. So each note gets a receipt of its own."""
    separate(friends.members[:1], friends.members[1:])

    def converse() -> None:
        for at in friends.members:
            at.start()
        for at in friends.members * 25:
            friends.write(at)
            time.sleep(2 * NOTE_INTERVAL)

    report_traffic(friends, "50 notes, each collected at once", converse)


TRIALS: dict[str, tuple[Callable[[Friends], None], int]] = {
    "two-weeks": (two_weeks, 3),
    "latency": (latency, 2),
    "traffic": (traffic, 2),
    "detached": (detached, 2),
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("trial", choices=TRIALS)
    for relay in ("--strfry", "--nostr-rs-relay"):
        parser.add_argument(relay, nargs=2, required=True, metavar=("PROGRAM", "CONFIG"), help="absolute paths")
    args = parser.parse_args()
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    trial, count = TRIALS[args.trial]
    folder = Path(tempfile.mkdtemp(prefix="mailbox-"))
    print(f"logs and data: {folder}", flush=True)
    trial(Friends(count, args.binary, start_both(args.strfry, args.nostr_rs_relay, folder), folder))


if __name__ == "__main__":
    main()
