#!/usr/bin/env python3
"""Measures disk space and memory while events pass through a gateway with a retention limit (Linux).

    tests/scale.py GATEWAY notes 20000000 100000    # notes by 3,000 authors, max_events = 100000
    tests/scale.py GATEWAY wraps 2000000 1000       # gift wraps, each by a new key
"""

import hashlib
import itertools
import random
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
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
retention = [{ kinds = [1, 1059], max_events = %d }]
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


def main(gateway: str, shape: str, count: int, max_events: int) -> None:
    with tempfile.TemporaryDirectory() as folder:
        config, data = Path(folder, "config.toml"), Path(folder, "data")
        config.write_text(CONFIG % max_events)
        command = [gateway, "--config", str(config), "--data-dir", str(data)]
        with subprocess.Popen([*command, "run"], stdout=subprocess.PIPE, env={"RUST_LOG": "warn"}) as running:
            try:
                assert running.stdout and any(line.startswith(b"ready") for line in running.stdout)
                lines = events(shape, count)
                for done in range(0, count, STEP):
                    with subprocess.Popen([*command, "import", "--no-topics", "-"], stdin=subprocess.PIPE) as importing:
                        assert importing.stdin
                        importing.stdin.writelines(itertools.islice(lines, STEP))
                    print(f"after {min(done + STEP, count)}: {measure(running.pid, data)}", flush=True)
                    if done == 0 or done + STEP >= count:
                        time.sleep(40)
                        print(f"40 s later: {measure(running.pid, data)}", flush=True)
            finally:
                running.terminate()


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4]))
