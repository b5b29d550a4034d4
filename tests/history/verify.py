"""Runs the checks on the healed gateways, until they pass or time out."""

import time
from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

import checks
import faulty_checks
import privacy_checks
import problem_checks
from faulty_relay import HITS
from gateways import Key
from losses import count_exemptions
from operations import publish_follows
from problem_operations import send_after_restore
from snapshot import Case, Snapshot
from world import World

AGREEMENT_TIMEOUT = 60
# Cleanups of files, and the backoff after a failed dial, take a minute.
FILE_TIMEOUT = AGREEMENT_TIMEOUT + 70
# After a relay's fault, a request may take 30 seconds to time out, and then waits for a backoff of up to a minute.
RELAY_TIMEOUT = AGREEMENT_TIMEOUT + 90
POLL_INTERVAL = 3

ALWAYS = checks.ALWAYS + faulty_checks.ALWAYS + privacy_checks.ALWAYS
# The checks that must pass in the end, with their timeouts.
EVENTUALLY = dict.fromkeys(checks.EVENTUALLY, AGREEMENT_TIMEOUT) | dict.fromkeys(checks.EVENTUALLY_FILES, FILE_TIMEOUT)
EVENTUALLY |= dict.fromkeys(faulty_checks.EVENTUALLY, RELAY_TIMEOUT)

Findings = dict[str, list[Case]]
Subject = TypeVar("Subject")


def evaluate(world: World, some: Sequence[Callable[[Subject], Iterator[Case]]], subject: Subject) -> Findings:
    """Returns the violated cases of each check that has any, and counts all cases."""
    found = {}
    for check in some:
        cases = list(check(subject))
        world.tally.checks[check.__name__] = len(cases)
        if violations := [case for case in cases if not case.holds]:
            found[check.__name__] = violations
    return found


def await_agreement(world: World, earlier: Snapshot) -> Findings:
    started_at, found = time.monotonic(), {}
    while True:
        send_after_restore(world)
        elapsed, now = time.monotonic() - started_at, Snapshot(world, earlier)
        found.update(evaluate(world, ALWAYS, now))
        pending = evaluate(world, list(EVENTUALLY), now)
        overdue = [check.__name__ for check, timeout in EVENTUALLY.items() if elapsed > timeout]
        found |= {name: pending[name] for name in overdue if name in pending}
        if pending.keys() <= set(overdue):
            world.log("no agreement" if pending else "agreement")
            for event in {case.event for cases in found.values() for case in cases}:
                if event:
                    places = [f"{at} {sorted(now.topics(at, event))}" for at in world.all if event in now.stored[at]]
                    world.log(f"{event} is at: {', '.join(places)}", None, [event])
            return found
        time.sleep(POLL_INTERVAL)


def await_no_problems(world: World, timeout: float) -> Findings:
    deadline = time.monotonic() + timeout
    while (found := evaluate(world, problem_checks.HEALED, world)) and time.monotonic() < deadline:
        send_after_restore(world)
        time.sleep(POLL_INTERVAL)
    return found


def verify(world: World) -> Findings:
    """Checks the healed gateways, first without `topic sync`."""
    earlier = Snapshot(world)
    # Gateways ask for followed authors every five minutes, and when the list changes.
    for at in world.gateways:
        publish_follows(world, at, Key(f"followed last at {at}"))
        world.log(f"ends with {at.rules}", at)
    found = await_agreement(world, earlier)
    agreed = not any(check.__name__ in found for check in EVENTUALLY)
    # Without agreement, the problems have had their time already.
    found |= await_no_problems(world, RELAY_TIMEOUT if agreed else 0)
    found |= evaluate(world, problem_checks.RECORDED + privacy_checks.RECORDED, world)
    found |= evaluate(world, [checks.untrue_status], world)
    if agreed:
        for at in world.gateways:
            at.deferred.clear()
        found |= await_agreement(world, earlier)
    world.await_neighbors()
    world.tally.faults.update({f"{verb}_{fault.value}": world.faulty.hits[fault, verb] for fault, verb in HITS})
    world.tally.exemptions = count_exemptions(world)
    return found | evaluate(world, [checks.misbehaved], world)
