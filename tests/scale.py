#!/usr/bin/env python3
"""Measures memory, disk space and startup time of a gateway with many events (Linux).

    tests/scale.py GATEWAY notes 20000000 100000    # imports notes by 3,000 authors, max_events = 100000
    tests/scale.py GATEWAY wraps 2000000 1000       # imports gift wraps, each by a new key
    tests/scale.py GATEWAY publish 50000            # 4 clients publish, with 64 events in flight each
    tests/scale.py GATEWAY start 3000000 10000000   # the time until the port is open, with so many notes stored
"""

import hashlib
import itertools
import json
import random
import socket
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

# The curve secp256k1: field, order and generator.
P = 2**256 - 2**32 - 977
N = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
GX = 0x79BE667EF9DCBBAC55A06295CE870B07029BFCDB2DCE28D959F2815B16F81798
GY = 0x483ADA7726A3C4655DA4FBFC0E1108A8FD17B448A68554199C47D08FFB10D4B8
STEP = 1_000_000
CONFIG = """
relay.listen = "127.0.0.1:0"
admin.listen = "127.0.0.1:0"
discovery = { dht = false, mdns = false }
endpoint = { iroh_relays = "disabled", bind = "127.0.0.1:0" }
secrets.store = "file"
"""


def keys() -> Iterator[tuple[int, bytes]]:
    """The secret keys 1, 2, 3 and so on, with their public keys."""
    x, y = GX, GY
    for secret in itertools.count(1):
        yield (N - secret if y % 2 else secret), x.to_bytes(32, "big")
        slope = 3 * x * x * pow(2 * y, -1, P) if secret == 1 else (y - GY) * pow(x - GX, -1, P)
        x = (slope * slope - x - GX) % P
        y = (slope * (GX - x) - GY) % P


def events(shape: str, count: int) -> Iterator[bytes]:
    """Signs with the nonce 1. That reveals the keys, but leaves the processor to the gateway."""
    kind, authors = {"notes": (1, itertools.cycle(itertools.islice(keys(), 3_000))), "wraps": (1059, keys())}[shape]
    challenge = hashlib.sha256(b"BIP0340/challenge").digest() * 2 + GX.to_bytes(32, "big")
    pick = random.Random(1).randrange
    texts = [" ".join(f"word{pick(5_000)}" for _ in range(8)) for _ in range(10_007)]
    start = int(time.time()) - count // 100
    for number, (secret, public) in zip(range(count), authors):
        key, at, text = public.hex(), start + number // 100, texts[number % len(texts)]
        tags = f'[["t","tag{number % 50}"]]'
        digest = hashlib.sha256(f'[0,"{key}",{at},{kind},{tags},"{text}"]'.encode()).digest()
        s = (1 + int.from_bytes(hashlib.sha256(challenge + public + digest).digest(), "big") * secret) % N
        yield (
            f'{{"id":"{digest.hex()}","pubkey":"{key}","created_at":{at},"kind":{kind},"tags":{tags},'
            f'"content":"{text}","sig":"{GX:064x}{s:064x}"}}\n'
        ).encode()


def measure(pid: int, data: Path) -> str:
    with closing(sqlite3.connect(f"file:{data}/gateway.db?mode=ro", uri=True)) as database:
        rows = [f"{database.execute(f'SELECT count(*) FROM {t}').fetchone()[0]} {t}" for t in ("events", "authors")]
    files = [f"{name} {(data / name).stat().st_size / 1e6:.1f} MB" for name in ("gateway.db", "search.db")]
    anonymous = int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0]) * 1024
    return ", ".join([*rows, *files, f"memory {anonymous / 1e6:.1f} MB"])


@contextmanager
def configured(gateway: str, settings: str) -> Iterator[tuple[list[str], Path]]:
    """Yields the start of the commands of a new gateway, and its data directory."""
    with tempfile.TemporaryDirectory() as folder:
        config, data = Path(folder, "config.toml"), Path(folder, "data")
        config.write_text(CONFIG + settings)
        yield [gateway, "--config", str(config), "--data-dir", str(data)], data


@contextmanager
def started(gateway: str, settings: str) -> Iterator[tuple[list[str], int, Path, str]]:
    """Runs a new gateway. Yields the start of its commands, its process id, its data directory and its URL."""
    with (
        configured(gateway, settings) as (command, data),
        subprocess.Popen([*command, "run"], stdout=subprocess.PIPE, text=True, env={"RUST_LOG": "warn"}) as run,
    ):
        try:
            assert run.stdout
            summary = "".join(itertools.takewhile(lambda line: not line.startswith("ready"), run.stdout))
            url = next(word for word in summary.split() if word.startswith("ws://"))
            yield command, run.pid, data, url
        finally:
            run.terminate()


def import_events(command: list[str], lines: Iterator[bytes]) -> bool:
    """Returns whether all were stored. Retention refuses those that it would remove at once."""
    with subprocess.Popen([*command, "import", "--no-topics", "-"], stdin=subprocess.PIPE) as importing:
        assert importing.stdin
        importing.stdin.writelines(lines)
    return importing.returncode == 0


def retain(gateway: str, shape: str, count: int, max_events: int) -> None:
    settings = f"retention = [{{ kinds = [1, 1059], max_events = {max_events} }}]"
    with started(gateway, settings) as (command, pid, data, _):
        lines = events(shape, count)
        for done in range(0, count, STEP):
            import_events(command, itertools.islice(lines, STEP))
            print(f"after {min(done + STEP, count)}: {measure(pid, data)}", flush=True)
            if done == 0 or done + STEP >= count:
                time.sleep(40)
                print(f"40 s later: {measure(pid, data)}", flush=True)


def publish(gateway: str, count: int) -> None:
    with started(gateway, 'topics = { join = ["bench"], default = ["bench"], from = "all" }') as (_, pid, data, url):
        print(f"at the start: {measure(pid, data)}", flush=True)
        bench = [gateway, "bench", url, "--only", "publish", "--events", str(count), "--pid", str(pid), "--json", "-"]
        report = json.loads(subprocess.run(bench, stdout=subprocess.PIPE, check=True).stdout)["publish"]
        private = report["server"]["private_bytes"] / 1e6
        print(f"after {count}: {measure(pid, data)}, with program code {private:.1f} MB", flush=True)
        time.sleep(10)
        print(f"10 s later: {measure(pid, data)}")


def time_to_port(command: list[str]) -> float:
    """Starts a gateway, and returns the seconds until it answers on its port."""
    with socket.create_server(("127.0.0.1", 0)) as unused:
        address = unused.getsockname()
    settings = {"RUST_LOG": "warn", "NOSTR_GATEWAY_RELAY__LISTEN": f"127.0.0.1:{address[1]}"}
    begin = time.monotonic()
    with subprocess.Popen([*command, "run"], stdout=subprocess.DEVNULL, env=settings) as run:
        try:
            while run.poll() is None:
                with socket.socket() as client:
                    if client.connect_ex(address) == 0:
                        client.sendall(b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
                        assert client.recv(5) == b"HTTP/"
                        return time.monotonic() - begin
                time.sleep(0.002)
            sys.exit("the gateway did not start")
        finally:
            run.terminate()


def start(gateway: str, counts: list[int]) -> None:
    with configured(gateway, "") as (command, data):
        lines = events("notes", counts[-1])
        for stored, count in itertools.pairwise([0, *counts]):
            if not import_events(command, itertools.islice(lines, count - stored)):
                sys.exit("not all events were stored")
            times = [time_to_port(command) for _ in range(5)]
            size = (data / "gateway.db").stat().st_size / 1e9
            print(f"{count} events, {size:.1f} GB: {statistics.median(times):.2f} s, at most {max(times):.2f} s")


if __name__ == "__main__":
    match sys.argv[1:]:
        case [gateway, "notes" | "wraps" as shape, count, max_events]:
            retain(gateway, shape, int(count), int(max_events))
        case [gateway, "publish", count]:
            publish(gateway, int(count))
        case [gateway, "start", *counts] if counts:
            start(gateway, sorted(map(int, counts)))
        case _:
            sys.exit(__doc__)
