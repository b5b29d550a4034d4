#!/usr/bin/python3
"""A Nostr client for the tests of installed gateways. Needs Debian's python3-websocket.

client.py publish URL TEXT    publishes a note and waits for its OK
client.py read URL TEXT       waits until the relay has a note with this text
client.py knock URL FILE      connects again and again until FILE exists; fails if a connection is refused
"""

import hashlib
import json
import os
import secrets
import socket
import sys
import time
from urllib.parse import urlsplit

import websocket

TIMEOUT = 120

# The curve secp256k1: its field, its order and its generator.
P = 2**256 - 2**32 - 977
N = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
G = (
    0x79BE667EF9DCBBAC55A06295CE870B07029BFCDB2DCE28D959F2815B16F81798,
    0x483ADA7726A3C4655DA4FBFC0E1108A8FD17B448A68554199C47D08FFB10D4B8,
)
Point = tuple[int, int]


def add(a: Point, b: Point) -> Point:
    slope = 3 * a[0] ** 2 * pow(2 * a[1], -1, P) if a == b else (b[1] - a[1]) * pow(b[0] - a[0], -1, P)
    x = (slope * slope - a[0] - b[0]) % P
    return x, (slope * (a[0] - x) - a[1]) % P


def key_pair(secret: int | None = None) -> tuple[int, bytes]:
    """This secret or a random one, negated if its point has an odd y, and the point's x."""
    secret = secret or secrets.randbelow(N - 1) + 1
    point = G
    for bit in bin(secret)[3:]:
        point = add(point, point)
        if bit == "1":
            point = add(point, G)
    return (N - secret if point[1] % 2 else secret), point[0].to_bytes(32, "big")


def note(text: str, kind: int = 1, tags: object = (), key: int | None = None) -> dict[str, object]:
    """An event of this key or of a new one, signed according to BIP 340."""
    (secret, public), (nonce, commitment) = key_pair(key), key_pair()
    fields = {"pubkey": public.hex(), "created_at": int(time.time()), "kind": kind, "tags": tags, "content": text}
    serialized = json.dumps([0, *fields.values()], separators=(",", ":"), ensure_ascii=False)
    digest = hashlib.sha256(serialized.encode()).digest()
    tag = hashlib.sha256(b"BIP0340/challenge").digest()
    challenge = int.from_bytes(hashlib.sha256(tag + tag + commitment + public + digest).digest(), "big")
    signature = commitment + ((nonce + challenge * secret) % N).to_bytes(32, "big")
    return {**fields, "id": digest.hex(), "sig": signature.hex()}


def connect(url: str, host: str | None = None, origin: str | None = None) -> websocket.WebSocket:
    # With an origin, the gateway takes this for a web page.
    return websocket.create_connection(
        url, timeout=TIMEOUT, host=host, origin=origin, suppress_origin=not origin, http_no_proxy=["*"]
    )


def publish(url: str, text: str) -> str | None:
    relay = connect(url)
    relay.send(json.dumps(["EVENT", note(text)]))
    while (answer := json.loads(relay.recv()))[0] != "OK":
        pass
    return None if answer[2] else f"{url} refused the note: {answer[3]}"


def read(url: str, text: str) -> str | None:
    relay = connect(url)
    relay.send(json.dumps(["REQ", "notes", {"kinds": [1]}]))
    try:
        while (answer := json.loads(relay.recv()))[0] != "CLOSED":
            if answer[0] == "EVENT" and answer[2]["content"] == text:
                return None
    except websocket.WebSocketTimeoutException:
        return f"{url} does not have the note {text!r}"
    return f"{url} refused the query: {answer[2]}"


def knock(url: str, file: str) -> str | None:
    address = urlsplit(url)
    print("knocking", flush=True)
    while not os.path.exists(file):
        try:
            socket.create_connection((address.hostname, address.port or 80), TIMEOUT).close()
        except ConnectionRefusedError:
            return f"{url} refused a connection"
        time.sleep(0.02)
    return None


if __name__ == "__main__":
    sys.exit({"publish": publish, "read": read, "knock": knock}[sys.argv[1]](*sys.argv[2:]))
