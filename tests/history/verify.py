"""Runs the checks on the healed gateways, until they pass or time out."""

import time
from typing import Callable, Iterator, Sequence, TypeVar

from checks import ALWAYS, EVENTUALLY, misbehaved, missing_file, obsolete_file, untrue_status
from gateways import Key
from operations import publish_follows
from snapshot import Snapshot, Violation
from world import World

AGREEMENT_TIMEOUT = 60
# Files get this much longer, because cleanups and the backoff after a failed dial take a minute.
FILE_DELAY = 70
POLL_INTERVAL = 3

Findings = dict[str, list[Violation]]
Subject = TypeVar("Subject")


def evaluate(checks: Sequence[Callable[[Subject], Iterator[Violation]]], subject: Subject) -> Findings:
    return {check.__name__: violations for check in checks if (violations := list(check(subject)))}


def await_agreement(world: World, earlier: Snapshot) -> Findings:
    deadline, found = time.monotonic() + AGREEMENT_TIMEOUT, {}
    while True:
        overdue, now = time.monotonic() - deadline, Snapshot(world, earlier)
        found.update(evaluate(ALWAYS, now))
        pending = evaluate(EVENTUALLY, now)
        only_files = pending.keys() <= {missing_file.__name__, obsolete_file.__name__}
        if not pending or overdue > (FILE_DELAY if only_files else 0):
            world.log("no agreement" if pending else "agreement")
            for event in {violation.event for some in (found | pending).values() for violation in some}:
                if event:
                    places = [f"{at} {sorted(now.topics(at, event))}" for at in world.all if event in now.stored[at]]
                    world.log(f"{event} is at: {', '.join(places)}", None, [event])
            return found | pending
        time.sleep(POLL_INTERVAL)


def verify(world: World) -> Findings:
    """Checks the healed gateways, first without `topic sync`."""
    earlier = Snapshot(world)
    # Gateways ask for followed authors every five minutes, and when the list changes.
    for at in world.gateways:
        publish_follows(world, at, Key(f"followed last at {at}"))
        world.log(f"ends with {at.rules}", at)
    found = await_agreement(world, earlier)
    agreed = not any(check.__name__ in found for check in EVENTUALLY)
    found |= evaluate([untrue_status], world)
    if agreed:
        for at in world.gateways:
            at.deferred.clear()
        found |= await_agreement(world, earlier)
    world.await_neighbors()
    return found | evaluate([misbehaved], world)
