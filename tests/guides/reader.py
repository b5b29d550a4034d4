"""The Nostr client of a guide's reader: see shell.sh. It authenticates when a relay requires it."""

import json
import os
import sys
import time
from typing import Any

import client

KEYS = {
    # The example of NIP-19.
    "example": 0x67DEA2ED018072D675F5415ECFAED7D2597555E202D85B3D65EA4E58D2D92FFA,
    # The first test vector of BIP 340.
    "other": 3,
}
KEY = KEYS[os.environ.get("AS", "example")]
RECEIVE_TIMEOUT = 60


def request(url: str, message: list[object]) -> tuple[list[str], str | None]:
    """Sends an EVENT or a REQ. Returns the contents of the events in the reply, and the reason of a refusal."""
    relay = client.connect(url)
    challenge, contents = "", []

    def exchange(message: list[object]) -> str | None:
        nonlocal challenge
        relay.send(json.dumps(message))
        while True:
            reply: list[Any] = json.loads(relay.recv())
            if reply[0] == "AUTH":
                challenge = reply[1]
            elif reply[0] == "EVENT":
                contents.append(reply[2]["content"])
            elif reply[0] == "EOSE" or (reply[0] == "OK" and reply[2]):
                return None
            elif reply[0] in ("OK", "CLOSED"):
                return reply[-1]

    refusal = exchange(message)
    if refusal and refusal.startswith("auth-required:"):
        proof = client.note("", 22242, [["relay", url], ["challenge", challenge]], KEY)
        refusal = exchange(["AUTH", proof]) or exchange(message)
    relay.close()
    return contents, refusal


def publish(url: str, text: str, kind: str = "1", tags: str = "[]") -> str | None:
    event = client.note(text, int(kind), json.loads(tags), KEY)
    if (refusal := request(url, ["EVENT", event])[1]) is not None:
        return f"{url} refused the event: {refusal}"
    print(event["id"])
    return None


def why_absent(url: str, text: str) -> str | None:
    contents, refusal = request(url, ["REQ", "guide", {}])
    return None if any(text in content for content in contents) else refusal or "no event has this text"


def received(url: str, text: str) -> str | None:
    deadline = time.monotonic() + RECEIVE_TIMEOUT
    while (reason := why_absent(url, text)) and time.monotonic() < deadline:
        time.sleep(0.5)
    return reason and f"{url} does not serve {text!r}: {reason}"


def absent(url: str, text: str) -> str | None:
    return None if why_absent(url, text) else f"{url} serves {text!r}"


if __name__ == "__main__":
    commands: dict[str, Any] = {"publish": publish, "received": received, "absent": absent}
    sys.exit(commands[sys.argv[1]](*sys.argv[2:]))
