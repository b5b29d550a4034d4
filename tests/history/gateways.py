"""Gateway processes and their clients."""

import glob
import hashlib
import json
import os
import select
import signal
import sqlite3
import subprocess
import time
from base64 import b64encode
from collections.abc import Callable
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.request import ProxyHandler, build_opener

import client
import websocket
from model import DAY, PRIVATE_TOPIC, Event, Loss, Rights, Rules

TIMEOUT = 120
BECH32 = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"


def wait_until(condition: Callable[[], object], what: str, interval: float = 0.2) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"waited {TIMEOUT} s until {what}"
        time.sleep(interval)


def happens_within(seconds: float, condition: Callable[[], object]) -> bool:
    """Waits for something that need not happen."""
    deadline = time.monotonic() + seconds
    while not (has_happened := bool(condition())) and time.monotonic() < deadline:
        time.sleep(0.3)
    return has_happened


def exchange(relay: websocket.WebSocket, message: list[object], expected: str) -> list[Any]:
    relay.send(json.dumps(message))
    while (reply := json.loads(relay.recv()))[0] != expected:
        pass
    return reply


def served(relay: websocket.WebSocket, filter: object) -> set[str]:
    """Returns the ids that a request brings, which the relay may refuse."""
    ids = set()
    relay.send(json.dumps(["REQ", "query", filter]))
    while (reply := json.loads(relay.recv()))[:2] not in (["EOSE", "query"], ["CLOSED", "query"]):
        if reply[0] == "EVENT":
            ids.add(reply[2]["id"])
    return ids


class Key:
    def __init__(self, name: str):
        self.secret, public = client.key_pair(int(hashlib.sha256(name.encode()).hexdigest(), 16))
        self.public = public.hex()

    def npub(self) -> str:
        """Encodes the public key according to BIP 173."""
        data, checksum = [int(self.public, 16) << 4 >> shift & 31 for shift in range(255, -1, -5)], 1
        for value in [*(c >> 5 for c in b"npub"), 0, *(c & 31 for c in b"npub"), *data, *[0] * 6]:
            top, checksum = checksum >> 25, (checksum & 0x1FFFFFF) << 5 ^ value
            for bit, generator in enumerate([0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3]):
                checksum ^= generator if top >> bit & 1 else 0
        data += [(checksum ^ 1) >> shift & 31 for shift in range(25, -1, -5)]
        return "npub1" + "".join(BECH32[value] for value in data)

    def sign(self, kind: int, created_at: int, tags: object, content: str = "") -> dict[str, Any]:
        """Signs an event according to BIP 340."""
        fields = {"pubkey": self.public, "created_at": created_at, "kind": kind, "tags": tags, "content": content}
        digest = hashlib.sha256(json.dumps([0, *fields.values()], separators=(",", ":")).encode()).digest()
        (nonce, commitment), tag = client.key_pair(), hashlib.sha256(b"BIP0340/challenge").digest()
        challenge = int(hashlib.sha256(tag + tag + commitment + bytes.fromhex(self.public) + digest).hexdigest(), 16)
        proof = (nonce + challenge * self.secret) % client.N
        return {**fields, "id": digest.hex(), "sig": f"{commitment.hex()}{proof:064x}"}


class Gateway:
    """Has default settings, apart from ports, discovery, its owner and its topics. The first topic is the default."""

    def __init__(self, number: int, name: str, owner: str, topics: list[str], binary: str, folder: Path):
        self.name, self.owner, self.topics, self.binary = name, owner, topics, binary
        self.port, self.admin_port, self.udp_port = 7000 + number, 7100 + number, 7200 + number
        self.proxy_port, self.phone_port = 7300 + number, 7400 + number
        self.home = folder / name
        self.home.mkdir()
        self.data, self.log = self.home / "data", self.home / "log"
        self.id, self.state, self.days, self.joined = "", "down", 0, {topics[0]}
        # The second private topic, if it is a member. It never leaves that, and `topics` and `joined` lack it.
        self.extra_topics: list[str] = []
        # Seconds by which its clock is ahead of the relay's.
        self.skew = 0
        self.rules, self.rules_of_backup, self.rights = Rules(), Rules(), Rights()
        self.evicted_kinds: list[int] = []
        # Ids that its operator may have taken from here. They return if a neighbor has them.
        self.dropped: dict[str, Loss] = {}
        self.dropped_of_backup: dict[str, Loss] = {}
        self.events_before_backup = 0
        # Ids that may be waiting for a retry with backoff, and are due only after `topic sync`.
        self.deferred: set[str] = set()
        # Ids that its rules may have refused or removed at any time. They must return, but may be kept back.
        self.refused: set[str] = set()
        # Ids that it has shown again. A stream must send them, but need not go back for their context.
        self.shown_again: set[str] = set()
        # Context that must be in a topic here while the event that it belongs to is: context, event and topic.
        self.due_context: list[tuple[Event, Event, str]] = []
        self.has_timeline = False
        # The events that wait for a plugin's job.
        self.held: set[Event] = set()
        # The notes that wait for its operator's review.
        self.in_review: list[Event] = []
        # The monotonic time of its last start, restore or thaw.
        self.running_since = 0.0
        # Whether its process has had a visitor through a tunnel on the port for local programs.
        self.has_seen_tunnel = False
        self.has_lost_machine = False
        # When its stream began to send, by its own clock.
        self.sending_since = 0
        # Whether it has heard of the friends' removal. Only the loss of its data directory may undo that.
        self.is_informed = False
        self.shown_while_hidden: set[str] = set()
        self.settings = {
            "relay.listen": f"127.0.0.1:{self.port}",
            "admin.listen": f"127.0.0.1:{self.admin_port}",
            "endpoint.bind": f"127.0.0.1:{self.udp_port}",
            "endpoint.iroh_relays": "disabled",
            "discovery.dht": "false",
            "discovery.mdns": "false",
            "secrets.store": "file",
            "topics.join": topics[0],
        }

    def __str__(self) -> str:
        return self.name

    @property
    def all_topics(self) -> list[str]:
        return self.topics + self.extra_topics

    def has_private_topic(self) -> bool:
        return PRIVATE_TOPIC in self.joined or bool(self.extra_topics)

    def clock_offset(self) -> int:
        return self.days * DAY + self.skew

    def environment(self) -> dict[str, str]:
        env = {"NOSTR_GATEWAY_" + key.upper().replace(".", "__"): value for key, value in self.settings.items()}
        if offset := self.clock_offset():
            library = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[0]
            env.update(LD_PRELOAD=library, FAKETIME=f"{offset:+}", FAKETIME_DONT_FAKE_MONOTONIC="1")
            # That workaround ends timed waits at once, so idle threads would spin.
            env.update(FAKETIME_FORCE_MONOTONIC_FIX="0")
        return {**env, "PATH": os.environ["PATH"], "HOME": str(self.home), "NO_COLOR": "1"}

    def now(self) -> int:
        return int(time.time()) + self.clock_offset()

    def create_earlier_database(self) -> None:
        """Creates an empty database with the page size of version 0.2.0."""
        self.data.mkdir(mode=0o700)
        database = sqlite3.connect(self.data / "gateway.db")
        database.executescript("PRAGMA page_size = 4096; PRAGMA auto_vacuum = INCREMENTAL; PRAGMA journal_mode = WAL")
        database.close()

    def start(self) -> None:
        command = [self.binary, f"--data-dir={self.data}", "run"]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                command, env=self.environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.state, self.has_seen_tunnel = "up", False
        wait_until(lambda: self.attempt("peers").returncode == 0, f"{self} has started")
        self.id = json.loads(self.run("peers", "--json"))["endpoint"]
        self.running_since = time.monotonic()

    def stop(self, how: signal.Signals) -> None:
        self.assert_alive()
        self.process.send_signal(how)
        self.process.wait(TIMEOUT)
        self.state = "down"

    def assert_alive(self) -> None:
        assert self.process.poll() is None, f"{self} has ended:\n{self.log.read_text()[-2000:]}"

    def attempt(self, *args: object, data: Path | None = None) -> subprocess.CompletedProcess[str]:
        if self.state != "down":
            self.assert_alive()
        command = [self.binary, f"--data-dir={data or self.data}", *map(str, args)]
        return subprocess.run(
            command, env=self.environment(), input="", capture_output=True, text=True, timeout=TIMEOUT, check=False
        )

    def run(self, *args: object, data: Path | None = None, tolerate: str | None = None) -> str:
        """Runs a command that must succeed, unless its error contains `tolerate`."""
        done = self.attempt(*args, data=data)
        assert done.returncode == 0 or (tolerate and tolerate in done.stderr), f"{self}: {args}: {done.stderr}"
        return done.stdout

    def export(self, *args: str, data: Path | None = None) -> dict[str, Any]:
        """Returns the stored events by id. Unlike a client's request, this causes no lookup."""
        lines = self.run("export", *args, data=data, tolerate="no stored event was ever in the topic").splitlines()
        return {event["id"]: event for event in map(json.loads, lines)}

    def neighbors(self) -> dict[str, set[str]]:
        topics = json.loads(self.run("topic", "list", "--json"))["topics"]
        return {topic["name"]: {peer["id"] for peer in topic["neighbors"]} for topic in topics}

    def membership(self) -> dict[str, Any]:
        return json.loads(self.run("topic", "members", PRIVATE_TOPIC, "--json"))

    def members(self) -> set[str]:
        """Returns the endpoint ids in the private topic; none before the admission."""
        shown = self.membership()
        return {member["id"] for member in shown["members"] if shown["is_admitted"]}

    def review_queue(self) -> dict[str, str]:
        """Returns the reason for each held event, by id."""
        return {one["event"]["id"]: one["reason"] for one in json.loads(self.run("review", "list", "--json"))["held"]}

    def admin_page(self, path: str) -> str:
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{self.admin_port}{path}", None, TIMEOUT) as reply:
            return reply.read().decode()

    def counted_violations(self) -> list[str]:
        lines = self.admin_page("/metrics").splitlines()
        return [line for line in lines if line.startswith("nostr_gateway_lies_total") and float(line.split()[-1])]

    def http(self, method: str, path: str, body: bytes | None = None, **headers: str) -> tuple[int, bytes]:
        with closing(HTTPConnection("127.0.0.1", self.port, TIMEOUT)) as connection:
            connection.request(method, path, body, headers)
            reply = connection.getresponse()
            return reply.status, reply.read()

    def upload(self, key: Key, body: bytes) -> str:
        self.upload_for_link(key, body)
        return hashlib.sha256(body).hexdigest()

    def upload_for_link(self, key: Key, body: bytes) -> str:
        digest = hashlib.sha256(body).hexdigest()
        token = key.sign(24242, self.now(), [["t", "upload"], ["x", digest], ["expiration", str(self.now() + 600)]])
        header = f"Nostr {b64encode(json.dumps(token).encode()).decode()}"
        status, text = self.http("PUT", "/upload", body, Authorization=header)
        assert status == 200, f"{self} refused an upload: {status} {text!r}"
        return json.loads(text)["url"]

    def has_file(self, digest: str) -> bool:
        return (self.data / "files" / digest).exists()

    def serves_file(self, digest: str) -> bool:
        return hashlib.sha256(self.http("GET", f"/{digest}")[1]).hexdigest() == digest

    def url(self, topic: str | None) -> str:
        return f"ws://127.0.0.1:{self.port}/" + (f"topic/{topic}" if topic else "")

    def publish(self, signed: dict[str, Any], topic: str | None, login: Key | None) -> tuple[bool, str]:
        with closing(client.connect(self.url(topic))) as relay:
            assert not login or self.authenticate(relay, self.url(topic), login), f"{self} refused a client's AUTH"
            _, _, accepted, remark = exchange(relay, ["EVENT", signed], "OK")
            return accepted, remark

    def authenticate(self, relay: websocket.WebSocket, url: str, login: Key) -> bool:
        # A request for direct messages brings the challenge of NIP-42.
        challenge = exchange(relay, ["REQ", "messages", {"kinds": [1059]}], "AUTH")[1]
        proof = login.sign(22242, self.now(), [["relay", url], ["challenge", challenge]])
        return exchange(relay, ["AUTH", proof], "OK")[2]

    def use_phone(self, topic: str, login: Key, signed: dict[str, Any]) -> tuple[bool, set[str]]:
        """Publishes at a topic's URL on the phone port. Returns whether that worked, and the ids served there."""
        url = self.phone_url(topic)
        with closing(client.connect(url)) as relay:
            self.authenticate(relay, url, login)
            return exchange(relay, ["EVENT", signed], "OK")[2], served(relay, {"limit": 5000})

    def phone_url(self, topic: str | None) -> str:
        return f"ws://127.0.0.1:{self.phone_port}/" + (f"topic/{topic}" if topic else "")

    def request(self, relay: websocket.WebSocket, filter: object) -> set[str]:
        """Subscribes, and returns the ids of the stored events."""
        ids = set()
        relay.send(json.dumps(["REQ", "query", filter]))
        while (reply := json.loads(relay.recv()))[0] != "EOSE":
            assert reply[0] != "CLOSED", f"{self}: {reply}"
            if reply[0] == "EVENT":
                ids.add(reply[2]["id"])
        return ids

    def visit(self, port: int, host: str, origin: str | None, filter: object) -> set[str]:
        """Reads like a client behind a plain tunnel, which connects from loopback and adds no header."""
        with closing(client.connect(f"ws://127.0.0.1:{port}", host, origin)) as relay:
            return self.request(relay, filter)

    def count(self, *filters: object) -> list[int]:
        """Counts the events of each filter, one after the other. This causes no lookup."""
        with closing(client.connect(self.url(None))) as relay:
            return [exchange(relay, ["COUNT", "count", filter], "COUNT")[2]["count"] for filter in filters]

    def query(self, filter: object, listen: float = 0) -> None:
        """Reads stored events, and new ones until `listen` seconds pass without any. Records the hidden ones."""
        with closing(client.connect(self.url(None))) as relay:
            ids = self.request(relay, filter)
            while listen and select.select([relay], [], [], listen)[0]:
                # The frame may be a ping.
                if (frame := relay.recv_data(control_frame=True)[1]).startswith(b'["EVENT"'):
                    ids.add(json.loads(frame)[2]["id"])
        self.shown_while_hidden |= ids & self.rules.hidden


def separate(side: list[Gateway], rest: list[Gateway]) -> None:
    """Replaces the partition of the network. IPv6 is always dropped, because its ports are not fixed."""
    pairs = [pair for a in side for b in rest for pair in ((a, b), (b, a))]
    rules = "".join(f"udp sport {a.udp_port} udp dport {b.udp_port} drop\n" for a, b in pairs)
    chain = f"type filter hook input priority 0\nmeta nfproto ipv6 meta l4proto udp drop\n{rules}"
    script = f"table inet history\ndelete table inet history\ntable inet history {{\nchain input {{\n{chain}}}\n}}\n"
    subprocess.run(["nft", "-f", "-"], input=script, text=True, check=True)
