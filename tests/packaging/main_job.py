#!/usr/bin/python3
"""Uses a built gateway as its users do, on any system and only on loopback. Needs websocket-client.

main_job.py [--windows] [--peer PROGRAM] -- [EMULATOR...] PROGRAM

Paths of programs must be absolute. The peer is another build, which shares a topic with this one.
"""

import argparse
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import client

# Only guards against hanging. Emulators compile plugins slowly.
TIMEOUT = 600
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("NOSTR_GATEWAY_")}


def free_port(kind: socket.SocketKind) -> int:
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def check(step: str, problem: object) -> None:
    if problem:
        sys.exit(f"failed: {step}: {problem}")
    print(f"ok: {step}", flush=True)


class Gateway:
    def __init__(self, program: list[str], folder: Path, peers: list[str]) -> None:
        self.folder, self.port, self.udp = folder, free_port(socket.SOCK_STREAM), free_port(socket.SOCK_DGRAM)
        self.url = f"ws://127.0.0.1:{self.port}/topic/town"
        # Relative paths mean the same under Wine.
        self.program = [*program, "--config", "config.toml", "--data-dir", "data"]
        folder.mkdir()
        (folder / "config.toml").write_text(f"""
relay = {{ listen = "127.0.0.1:{self.port}" }}
admin = {{ listen = "127.0.0.1:0" }}
endpoint = {{ bind = "127.0.0.1:{self.udp}", iroh_relays = "disabled" }}
discovery = {{ dht = false, mdns = false, peers = {json.dumps(peers)} }}
secrets = {{ store = "file" }}
topics = {{ join = ["town"], default = ["town"] }}
""")

    def command(self, *words: str, code: int = 0, says: str = "") -> str:
        """Runs a command, checks its exit code and a text in its output, and returns standard output."""
        done = subprocess.run(
            [*self.program, *words],
            check=False,
            cwd=self.folder,
            env=ENVIRONMENT,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            timeout=TIMEOUT,
        )
        is_expected = done.returncode == code and says in done.stdout + done.stderr
        check(" ".join(words) + (f": {says}" if says else ""), not is_expected and done)
        return done.stdout

    @contextmanager
    def running(self) -> Iterator["subprocess.Popen[bytes]"]:
        """Kills the gateway at the end, unless it has stopped. Shows its log after a failure."""
        log = self.folder / "log"
        with log.open("wb") as output:
            process = subprocess.Popen(
                [*self.program, "run"],
                cwd=self.folder,
                env=ENVIRONMENT,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
            )
        try:
            deadline = time.monotonic() + TIMEOUT
            while b"ready" not in log.read_bytes().splitlines():
                if process.poll() is not None or time.monotonic() > deadline:
                    check("start", f"exit code {process.poll()}")
                time.sleep(0.1)
            yield process
        except BaseException:
            print(f"---- the log of the {self.folder.name}\n{log.read_text('utf-8', 'replace')}", file=sys.stderr)
            raise
        finally:
            process.kill()
            process.wait()


def interrupt(process: "subprocess.Popen[bytes]") -> None:
    # Windows can send only Ctrl-Break to a single program. Wine turns SIGINT into Ctrl-C.
    process.send_signal(getattr(signal, "CTRL_BREAK_EVENT", signal.SIGINT))
    check("Ctrl-C stops it", process.wait(TIMEOUT))


def share_a_topic(gateway: Gateway, peer_program: list[str]) -> None:
    endpoint = json.loads(gateway.command("peers", "--json"))["endpoint"]
    peer = Gateway(peer_program, gateway.folder.parent / "peer", [f"{endpoint}@127.0.0.1:{gateway.udp}"])
    with peer.running():
        check("the peer gets a stored note", client.read(peer.url, "first"))
        check("a note from the peer", client.publish(peer.url, "inbound") or client.read(gateway.url, "inbound"))
        check("a note to the peer", client.publish(gateway.url, "outbound") or client.read(peer.url, "outbound"))
        gateway.command("topic", "create", "--private", "club")
        peer.command("topic", "join", gateway.command("topic", "invite", "club").strip())
        local, remote = (url.replace("town", "club") for url in (gateway.url, peer.url))
        check("a note in a private topic", client.publish(local, "private") or client.read(remote, "private"))


def use_files(gateway: Gateway) -> None:
    # As Windows PowerShell redirects output.
    (gateway.folder / "my notes.jsonl").write_bytes(f"{json.dumps(client.note('imported'))}\r\n".encode("utf-16"))
    gateway.command("import", "my notes.jsonl", says="1 new")
    gateway.command("export", "--output", "all notes.jsonl.zst")
    gateway.command("import", "--no-topics", "all notes.jsonl.zst", says="0 new")
    gateway.command("config", "set", "topics.join", "town,city", says="in effect now")
    gateway.command("topic", "list", says="city")
    gateway.command("repair", code=1, says="stop it first")


def remove_a_program(gateway: Gateway) -> None:
    """Windows locks the folder of a running program. This one waits for its input, and gets no events."""
    (gateway.folder / "idle").mkdir()
    (gateway.folder / "idle/plugin.toml").write_text("""
id = "idle"
version = "1.0.0"
world = "event-filter"
program = ["cmd", "/c", "set", "/p", "line="]
applies_to = { kinds = [9999] }
""")
    gateway.command("plugin", "add", r".\idle", "--grant", "program", says="in the running gateway it is ready")
    gateway.command("plugin", "add", "idle", "--replace", code=1, says="plugin disable idle")
    gateway.command("plugin", "remove", "idle", says="removed idle")


def main_job(gateway: Gateway, peer_program: list[str], is_windows: bool, is_emulated: bool) -> None:
    gateway.command("status", code=1, says="no gateway is running")
    with gateway.running() as process:
        check("publish", client.publish(gateway.url, "first"))
        check("query", client.read(gateway.url, "first"))
        gateway.command("status", says=str(gateway.port))
        gateway.command("run", code=1, says="is in use")
        link = gateway.command("open", "--print", says="#token=").strip()
        with build_opener(ProxyHandler({})).open(link, timeout=TIMEOUT) as page:
            check("the page", page.status != 200)
        share_a_topic(gateway, peer_program)
        use_files(gateway)
        if is_windows:
            gateway.command("scan", "{kinds:[1]}", code=2, says="removed its quotation marks")
            remove_a_program(gateway)
        gateway.command("plugin", "add", "blocklist", says="in the running gateway it is ready")
        interrupt(process)

    manifest = gateway.folder / "data/plugins/blocklist/plugin.toml"
    manifest.write_bytes(manifest.read_bytes().replace(b"words = []", b'words = ["casino"]'))
    with gateway.running() as process:
        check("the plugin refuses", "blocked" not in (client.publish(gateway.url, "a casino") or ""))
        gateway.command("backup", "saved.backup")
        check("the plugin accepts", client.publish(gateway.url, "after the backup"))
        if is_windows:
            gateway.command("restore", "--force", "saved.backup", code=1, says="stop the gateway")
        elif not is_emulated:
            # The gateway executes itself again, which the kernel cannot do for a program of another processor.
            gateway.command("restore", "--force", "saved.backup", says="running again")
        check("publish before a kill", client.publish(gateway.url, "before the kill"))

    gateway.command("repair", says="lost 0")
    gateway.command("export", says="before the kill")
    gateway.command("restore", "--force", "saved.backup", says="restored")
    with gateway.running() as process:
        check("the backup is in place", "before the kill" in gateway.command("export", says="first"))
        check("the plugin is restored", "blocked" not in (client.publish(gateway.url, "a casino") or ""))
        interrupt(process)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--windows", action="store_true", default=os.name == "nt")
    parser.add_argument("--peer")
    parser.add_argument("program", nargs="+")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as work:
        tested = Gateway(given.program, Path(work) / "gateway", [])
        main_job(tested, [given.peer] if given.peer else given.program, given.windows, len(given.program) > 1)
