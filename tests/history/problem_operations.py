"""Operations that ask a gateway what is wrong, or resolve failed deliveries. `problem_checks` reads the answers."""

import json
import time
from collections.abc import Iterable
from random import Random

from faulty_relay import URL
from gateways import Gateway
from losses import acknowledged, must_keep
from model import ANSWERS, FAULTY_HASHTAG, NOTE, Event, Loss
from operations import operation
from reports import Json, Location, Problem, Resolution, StatusReport, WaitReport
from world import World

DELIVERY_FAILED = "delivery_failed"
# Seconds. The gateway lists a waiting delivery after 20, and may defer the sharing by two.
OVERDUE_AFTER = 30
# `where` asks the neighbors, which takes long while one is frozen.
MAX_LOCATED = 4


def clock() -> str:
    return time.strftime("%T", time.gmtime())


def parse_problems(reply: Json) -> set[Problem]:
    return {Problem(one["code"], one["subject"].rstrip("/"), one["severity"]) for one in reply["problems"]}


def list_problems(at: Gateway) -> set[Problem]:
    return parse_problems(json.loads(at.run("problem", "list", "--json")))


def list_waiting(at: Gateway) -> Json:
    return json.loads(at.run("waiting", "--json"))


def locate(at: Gateway, id: str) -> Location:
    done = at.attempt("where", id, "--json")
    return Location({}, done.stdout + done.stderr) if done.returncode else Location(json.loads(done.stdout), "")


def missing_at_relay(world: World, notes: Iterable[Event]) -> list[Event]:
    # The relay holds its lock from the OK until it has stored the event.
    with world.faulty.lock:
        return [note for note in notes if note.id not in world.faulty.events]


def oldest_and_newest(events: list[Event]) -> list[Event]:
    return events if len(events) <= MAX_LOCATED else events[: MAX_LOCATED // 2] + events[-MAX_LOCATED // 2 :]


def undelivered_notes(world: World) -> list[Event]:
    at = world.sender
    notes = (note for note in acknowledged(world, at) if at.dropped.get(note.id) is not Loss.DELETE)
    return missing_at_relay(world, (note for note in notes if note in world.outbox))


def unsent_notes(world: World) -> list[Event]:
    notes = (event for event in must_keep(world, world.sender) if event.kind == NOTE and not event.private)
    return missing_at_relay(world, (note for note in notes if FAULTY_HASHTAG in note.tags("t")))


def unshared_events(world: World, at: Gateway) -> list[Event]:
    inside = {topic: at.export("--topic", topic) for topic in at.joined}
    events = [event for event in must_keep(world, at) if event.kind in ANSWERS and event not in at.held]
    return [event for event in events if any(event.id not in inside[topic] for topic in event.topics & at.joined)]


def failed_notes(world: World) -> set[Event]:
    """Returns the rejected notes whose delivery has ended."""
    notes = (note for note in undelivered_notes(world) if note in world.rejected)
    return {note for note in notes if locate(world.sender, note.id).failure(URL) is not None}


# Questions


@operation(4)
def waiting(world: World, at: Gateway, dice: Random) -> bool:
    """Asks about the acknowledged events that are missing somewhere. The sender has most of them."""
    if dice.random() > 0.5 and world.sender.state == "up":
        at = world.sender
    return inspect_waits(world, at)


def inspect_waits(world: World, at: Gateway) -> bool:
    """Records what `waiting`, `where` and `problem list` say. Returns whether any event was waiting."""
    report, started_at = WaitReport(at, clock(), [list_waiting(at)]), time.monotonic()
    report.unshared, report.held = oldest_and_newest(unshared_events(world, at)), list(at.held)
    if at is world.sender:
        report.undelivered, report.unsent = map(oldest_and_newest, (undelivered_notes(world), unsent_notes(world)))
    events = [*report.unshared, *report.held, *report.undelivered, *report.unsent]
    ids = [event.id for event in events] + [wait["id"] for wait in report.lists[0]["events"][:1]]
    report.locations = {id: locate(at, id) for id in dict.fromkeys(ids)}
    report.lists.append(list_waiting(at))
    report.problems = list_problems(at)

    report.undelivered, report.unsent = (missing_at_relay(world, some) for some in (report.undelivered, report.unsent))
    for note in report.undelivered:
        # An answer may have waited for its target first.
        if not note.parent and started_at - max(world.queued_at[note], at.running_since) > OVERDUE_AFTER:
            report.overdue.add(note)
    report.excused = {note for note in report.unsent if note.id in at.refused or note in world.hidden_unsent}
    report.excused |= {note for note in report.unsent if note.id in at.rules.hidden} | world.dismissed
    world.wait_reports.append(report)
    world.log(f"{report.lists[0]['total']} events wait; problems: {sorted(p.code for p in report.problems)}", at)
    return report.lists[0]["total"] > 0


@operation(2)
def status_check(world: World, at: Gateway, dice: Random) -> bool:
    """Reads the problems in each place. A list that changes meanwhile proves nothing."""
    if dice.random() > 0.5 and world.sender.state == "up":
        at = world.sender
    before = list_problems(at)
    replies = {"status --json": at.run("status", "--json"), "/status": at.admin_page("/status")}
    exit_code = at.attempt("status", "--check").returncode
    world.log(f"status --check: exit code {exit_code}; problems: {sorted(p.code for p in before)}", at)
    if is_stable := list_problems(at) == before:
        places = {place: parse_problems(json.loads(reply)) for place, reply in replies.items()}
        world.status_reports.append(StatusReport(at, clock(), before, places, exit_code))
    return is_stable


# Failed deliveries


@operation(3)
def rejected_note(world: World, _at: Gateway, _: Random) -> bool:
    """Publishes a note for the outbox, which the relay refuses for good."""
    if (at := world.sender).state != "up":
        return False
    note = world.write(at, at.owner, NOTE, None)
    world.rejected.add(note)
    world.faulty.rejected.add(note.id)
    world.send(at, note, None)
    return note.acknowledged


def resolve(world: World, verb: str, dice: Random) -> int:
    exit_code = world.sender.attempt("problem", verb, DELIVERY_FAILED, *dice.choice([[URL], []])).returncode
    world.log(f"problem {verb} {DELIVERY_FAILED}: exit code {exit_code}", world.sender)
    return exit_code


@operation(1.5)
def problem_retry(world: World, _: Gateway, dice: Random) -> bool:
    """Retries the failed deliveries, mostly after the relay has stopped refusing them."""
    if world.sender.state != "up":
        return False
    if is_accepted := dice.random() < 0.75:
        world.faulty.rejected.clear()
    notes = failed_notes(world) - world.dismissed
    exit_code = resolve(world, "retry", dice)
    if notes:
        remaining = notes & failed_notes(world) if is_accepted else set()
        world.resolutions.append(Resolution("retry", notes, exit_code, [str(note) for note in remaining]))
    return bool(notes)


@operation(1)
def problem_dismiss(world: World, _: Gateway, dice: Random) -> bool:
    """Gives up the failed deliveries."""
    if world.sender.state != "up":
        return False
    before = failed_notes(world)
    exit_code = resolve(world, "dismiss", dice)
    listed = [str(problem) for problem in list_problems(world.sender) if problem.code == DELIVERY_FAILED]
    notes = before - world.dismissed
    # A delivery that has failed meanwhile may be dismissed, or be listed.
    world.dismissed |= failed_notes(world)
    if notes:
        is_settled = before >= set(missing_at_relay(world, world.rejected))
        world.resolutions.append(Resolution("dismiss", notes, exit_code, listed if is_settled else []))
    return bool(notes)


def send_after_restore(world: World) -> None:
    """Runs the command that a restore on a new machine prints, for the streams that have stopped events since."""
    for at in (at for at in world.gateways if at.has_lost_machine):
        for problem in json.loads(at.run("problem", "list", "--json"))["problems"]:
            if problem["code"] == "stream_unsent" and "a restore or a repair" in problem["effect"]:
                exit_code = at.attempt("problem", "retry", problem["code"], problem["subject"]).returncode
                world.log(f"problem retry stream_unsent: exit code {exit_code}", at)


def before_healing(world: World) -> None:
    """Asks the running gateways while the faults last."""
    for at in world.gateways:
        if at.state == "up":
            inspect_waits(world, at)


def heal(world: World) -> None:
    """Retries what the relay has rejected. The last look before that shows if anything else was given up."""
    if world.rejected:
        at = world.sender
        notes = undelivered_notes(world)
        locations = {note.id: locate(at, note.id) for note in notes}
        report = WaitReport(at, clock(), locations=locations, problems=list_problems(at), excused=set(world.dismissed))
        report.undelivered = missing_at_relay(world, notes)
        world.wait_reports.append(report)
        resolve(world, "retry", Random(f"{world.seed}/retry"))
