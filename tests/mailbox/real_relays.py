"""strfry and nostr-rs-relay with their shipped settings, each behind a tap."""

import glob
import os
import shutil
import socket
import subprocess
from pathlib import Path

from gateways import wait_until
from tap import Tap


class Relay:
    """Its settings name the port, and a database in the working folder."""

    def __init__(self, command: list[str], port: int, folder: Path):
        self.command = command
        self.port = port
        self.folder = folder
        self.process: subprocess.Popen[bytes] | None = None
        self.purge()
        self.tap = Tap(port, folder.with_suffix(".tap"), port + 1)
        self.url = self.tap.url

    def start(self, clock_offset: int = 0) -> None:
        self.stop()
        env = dict(os.environ)
        if clock_offset:
            library = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")[0]
            env.update(LD_PRELOAD=library, FAKETIME=f"{clock_offset:+}", FAKETIME_DONT_FAKE_MONOTONIC="1")
            env.update(FAKETIME_FORCE_MONOTONIC_FIX="0")
        with self.folder.with_suffix(".log").open("a") as log:
            self.process = subprocess.Popen(self.command, cwd=self.folder, env=env, stdout=log, stderr=log)
        wait_until(self.is_listening, f"{self.command[0]} listens")

    def is_listening(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def stop(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def purge(self) -> None:
        """Stops it, and deletes its database."""
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)
        (self.folder / "strfry-db").mkdir(parents=True)


def start_both(strfry: list[str], nostr_rs_relay: list[str], folder: Path) -> list[Relay]:
    """Each list has a program and its shipped configuration file."""
    relays = [
        Relay([strfry[0], f"--config={strfry[1]}", "relay"], 7777, folder / "strfry"),
        Relay([nostr_rs_relay[0], f"--config={nostr_rs_relay[1]}"], 8080, folder / "nostr-rs-relay"),
    ]
    for relay in relays:
        relay.start()
    return relays
