"""Gateway processes and their clients."""

import glob
import hashlib
import json
import os
import select
import signal
import subprocess
import time
from contextlib import closing
from pathlib import Path
from typing import Any, Callable, Optional
from urllib.request import ProxyHandler, build_opener

import client
from model import DAY, Event, Rules

TIMEOUT = 120


def wait_until(condition: Callable[[], object], what: str, interval: float = 0.2) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"waited {TIMEOUT} s until {what}"
        time.sleep(interval)


class Key:
    def __init__(self, name: str):
        self.secret, public = client.key_pair(int(hashlib.sha256(name.encode()).hexdigest(), 16))
        self.public = public.hex()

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
        self.home = folder / name
        self.home.mkdir()
        self.data, self.log = self.home / "data", self.home / "log"
        self.id, self.state, self.days, self.joined = "", "down", 0, {topics[0]}
        self.rules, self.rules_of_backup = Rules(), Rules()
        self.evicted_kinds: list[int] = []
        # Ids that a ban or a restore may have taken from here. They return if a neighbor has them.
        self.dropped: set[str] = set()
        # Ids that may be waiting for a retry with backoff, and are due only after `topic sync`.
        self.deferred: set[str] = set()
        # Ids that its rules may have refused at any time. A stream need not read them again.
        self.refused: set[str] = set()
        # Context that must be in a topic here while the event that it belongs to is: context, event and topic.
        self.due_context: list[tuple[Event, Event, str]] = []
        self.has_timeline = False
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

    def environment(self) -> dict[str, str]:
        env = {"NOSTR_GATEWAY_" + key.upper().replace(".", "__"): value for key, value in self.settings.items()}
        if self.days:
            library = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[0]
            env.update(LD_PRELOAD=library, FAKETIME=f"+{self.days}d", FAKETIME_DONT_FAKE_MONOTONIC="1")
            # That workaround ends timed waits at once, so idle threads would spin.
            env.update(FAKETIME_FORCE_MONOTONIC_FIX="0")
        return {**env, "PATH": os.environ["PATH"], "HOME": str(self.home), "NO_COLOR": "1"}

    def now(self) -> int:
        return int(time.time()) + self.days * DAY

    def start(self) -> None:
        command = [self.binary, f"--data-dir={self.data}", "run"]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                command, env=self.environment(), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.state = "up"
        wait_until(lambda: self.attempt("peers").returncode == 0, f"{self} has started")
        self.id = json.loads(self.run("peers", "--json"))["endpoint"]

    def stop(self, how: signal.Signals) -> None:
        self.assert_alive()
        self.process.send_signal(how)
        self.process.wait(TIMEOUT)
        self.state = "down"

    def assert_alive(self) -> None:
        assert self.process.poll() is None, f"{self} has ended:\n{self.log.read_text()[-2000:]}"

    def attempt(self, *args: object, data: Optional[Path] = None) -> subprocess.CompletedProcess[str]:
        self.assert_alive()
        command = [self.binary, f"--data-dir={data or self.data}", *map(str, args)]
        return subprocess.run(
            command, env=self.environment(), input="", capture_output=True, text=True, timeout=TIMEOUT
        )

    def run(self, *args: object, data: Optional[Path] = None, tolerate: Optional[str] = None) -> str:
        """Runs a command that must succeed, unless its error contains `tolerate`."""
        done = self.attempt(*args, data=data)
        assert done.returncode == 0 or (tolerate and tolerate in done.stderr), f"{self}: {args}: {done.stderr}"
        return done.stdout

    def export(self, *args: str) -> dict[str, Any]:
        """Returns the stored events by id. Unlike a client's request, this causes no lookup."""
        lines = self.run("export", *args, tolerate="no stored event was ever in the topic").splitlines()
        return {event["id"]: event for event in map(json.loads, lines)}

    def neighbors(self) -> dict[str, set[str]]:
        topics = json.loads(self.run("topic", "list", "--json"))["topics"]
        return {topic["name"]: {peer["id"] for peer in topic["neighbors"]} for topic in topics}

    def counted_violations(self) -> list[str]:
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{self.admin_port}/metrics", None, TIMEOUT) as reply:
            lines = reply.read().decode().splitlines()
        return [line for line in lines if line.startswith("nostr_gateway_lies_total") and float(line.split()[-1])]

    def url(self, topic: Optional[str]) -> str:
        return f"ws://127.0.0.1:{self.port}/" + (f"topic/{topic}" if topic else "")

    def publish(self, signed: dict[str, Any], topic: Optional[str], login: Optional[Key]) -> tuple[bool, str]:
        with closing(client.connect(self.url(topic))) as relay:

            def exchange(message: list[object], expected: str) -> list[Any]:
                relay.send(json.dumps(message))
                while (reply := json.loads(relay.recv()))[0] != expected:
                    pass
                return reply

            if login:
                # A request for direct messages brings the challenge of NIP-42.
                challenge = exchange(["REQ", "messages", {"kinds": [1059]}], "AUTH")[1]
                proof = login.sign(22242, self.now(), [["relay", self.url(topic)], ["challenge", challenge]])
                assert exchange(["AUTH", proof], "OK")[2], f"{self} refused to authenticate a client"
            _, _, accepted, remark = exchange(["EVENT", signed], "OK")
            return accepted, remark

    def query(self, filter: object, listen: float = 0) -> None:
        """Reads stored events, and new ones until `listen` seconds pass without any. Records the hidden ones."""
        ids = set()
        with closing(client.connect(self.url(None))) as relay:
            relay.send(json.dumps(["REQ", "query", filter]))
            while (reply := json.loads(relay.recv()))[0] != "EOSE":
                assert reply[0] != "CLOSED", f"{self}: {reply}"
                if reply[0] == "EVENT":
                    ids.add(reply[2]["id"])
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
