"""Operations with plugins that work in the background. Each seed runs them once, before the random faults."""

import json
import shutil
import signal
import time
from pathlib import Path
from random import Random

from gateways import Gateway, wait_until
from model import NOTE, Event
from operations import backup, restore, revive, visit
from problem_operations import inspect_waits
from web import FETCH, HOST
from world import GUESTS, World

EPHEMERAL = 21234
# Owners are exempt from verdicts.
AUTHOR = GUESTS[0]
COMPONENT = Path(__file__).resolve().parents[2] / "plugins/fixtures-jobs/fixtures-jobs.wasm"
MANIFEST = f"""id = "jobs"
version = "1.0.0"
world = "event-filter"
file = "{COMPONENT.name}"
capabilities = ["log", "config", "clock", "facts", "kv", "lookup", "hiding", "jobs", "http:{HOST}"]
optional_capabilities = ["downloads"]
download_urls = "urls"
on_failure = "pass"
limits.time_ms = 1000
"""


def begin(world: World) -> None:
    """Leaves `fixtures-jobs` on the laptop and in its backup, where it reports each note and draft that it sees."""
    at, dice = world.laptop, Random(f"{world.seed}/background")
    download_list(world, at)
    add_fixture(world, at)
    wait_for_job(world, at, dice)
    visit(world, at, dice)
    public = world.publish(at, at.owner, NOTE, at.topics[0])
    wait_until(lambda: public.signed["content"].removeprefix(FETCH) in world.web.paths, f"{at} reports {public}")
    backup(world, at, dice)
    world.await_neighbors()


def crash(world: World, at: Gateway) -> None:
    world.stop(at, signal.SIGKILL)
    world.log("killed", at)
    revive(world, at)


def download_list(world: World, at: Gateway) -> None:
    """`blocklist` follows a list that changes, and keeps the last one when the server and the gateway die."""

    def blocks(word: str) -> bool:
        signed = world.keys[AUTHOR].sign(EPHEMERAL, at.now(), [], f"{word} {time.monotonic()}")
        return at.publish(signed, at.topics[0], None)[1].startswith("blocked")

    def await_list(word: str) -> None:
        wait_until(lambda: list(filter(blocks, ["casino", "lottery"])) == [word], f"{at} blocks only {word}")

    at.run("plugin", "add", "blocklist", "--grant", "downloads")
    at.run("plugin", "set", "blocklist", f"kinds={EPHEMERAL}", "download_interval_s=1", "time_ms=1000")
    world.web.body = b"casino"
    at.run("plugin", "config", "blocklist", f"lists=http://{HOST}/list")
    await_list("casino")
    world.web.body = b"lottery"
    await_list("lottery")
    world.web.body = None
    before = len(world.web.paths)
    wait_until(lambda: len(world.web.paths) > before + 1, f"{at} repeats a failed download")
    await_list("lottery")
    crash(world, at)
    await_list("lottery")
    at.run("plugin", "remove", "blocklist")


def add_fixture(world: World, at: Gateway) -> None:
    (folder := at.home / "jobs").mkdir()
    shutil.copy(COMPONENT, folder)
    (folder / "plugin.toml").write_text(MANIFEST)
    sha256, file = at.run("plugin", "pack", folder).strip().split(maxsplit=1)
    world.web.body = Path(file).read_bytes()
    at.run("plugin", "add", f"http://{HOST}/package", "--sha256", sha256, "--grant", f"kv,lookup,hiding,http:{HOST}")
    world.web.body = b"ok"


def wait_for_job(world: World, at: Gateway, dice: Random) -> None:
    """An event waits for its job across a kill and a restore. Once released, it is due like any other."""

    def publish(content: str, *tags: list[str]) -> tuple[Event, str]:
        event = Event(world.keys[AUTHOR].sign(NOTE, at.now(), tags, content), AUTHOR, at.name, at.topics[0])
        world.events.append(event)
        event.acknowledged, remark = at.publish(event.signed, at.topics[0], None)
        world.log(f"{event} {content}: OK {event.acknowledged} {remark}", at, [event])
        return event, remark

    event, remark = publish("wait gate")
    assert "held for a check" in remark, f"{at} has not held {event}: {remark}"
    deleted, _ = publish("wait gate", ["alt", "to be deleted"])
    at.run("delete", json.dumps({"ids": [deleted.id]}), "--yes")
    at.held.add(event)
    inspect_waits(world, at)
    crash(world, at)
    backup(world, at, dice)
    restore(world, at, dice)
    inspect_waits(world, at)
    at.held.clear()
    assert not any(event.id in gateway.export() for gateway in world.all), f"{event} is stored before its release"
    publish("queue set gate release")
    wait_until(lambda: event.id in at.export(), f"{at} releases {event}")
    assert deleted.id not in at.export(), f"{at} has released {deleted}, which its operator deleted"
    event.acknowledged = True
