"""An acknowledged event is where it should be, or the gateway names why not. After healing, it names nothing."""

from collections.abc import Iterator

from faulty_operations import STREAM
from faulty_relay import REJECTION, URL
from gateways import Gateway
from model import PRIVATE_TOPIC, REMOVED_MEMBER, Event
from problem_operations import DELIVERY_FAILED, list_problems, list_waiting, locate
from reports import Json, Location, Problem, StatusReport, WaitReport
from snapshot import Case
from world import World


def undelivered_notes(world: World) -> Iterator[tuple[WaitReport, Event, Location]]:
    for report in world.wait_reports:
        yield from ((report, note, report.locations[note.id]) for note in report.undelivered)


def entries(waits: list[Json], id: str) -> set[tuple[str, str]]:
    return {(wait["queue"], wait["waits_for"]) for wait in waits if wait["id"] == id}


def unexplained_delivery(world: World) -> Iterator[Case]:
    """For a note that the owner's relay lacks, `where` names the wait or the failure."""
    for report, note, location in undelivered_notes(world):
        is_named = bool(location.queues() & {"sharing", "delivery"} or location.failure(URL))
        yield Case(is_named, f"{report} does not say why {note} is not delivered: {location}", note, [report.at])


def unexplained_stream(world: World) -> Iterator[Case]:
    """For a selected note that the stream's relay lacks, `where` names the wait, or why the note is not sent."""
    for report in world.wait_reports:
        for note in report.unsent:
            location = report.locations[note.id]
            reasons = [one["not_sent"] for one in location.reply.get("streams", []) if one["name"] == STREAM]
            is_named = bool(location.queues() & {"sharing", "stream"}) or (note in report.excused and any(reasons))
            yield Case(is_named, f"{report} does not say why {note} is not sent: {location}", note, [report.at])


def unexplained_locally(world: World) -> Iterator[Case]:
    """An event that is not in its gateway's topic waits for a job or for its sharing, and the gateway says so."""
    for report in world.wait_reports:
        for event in report.held:
            location, queues = report.locations[event.id], entries(report.lists[0]["events"], event.id)
            is_named = {queue for queue, _ in queues} == {"job"} and "wait" in location.error
            yield Case(is_named, f"{report} does not name the job of {event}: {queues}, {location}", event, [report.at])
        for event in report.unshared:
            location = report.locations[event.id]
            has_arrived = event.topics <= {topic["name"] for topic in location.reply.get("topics", [])}
            if not has_arrived:
                text = f"{report} does not say why {event} is not in {event.topics}: {location}"
                yield Case("sharing" in location.queues(), text, event, [report.at])


def disagreeing_waits(world: World) -> Iterator[Case]:
    """`waiting` and `where` show the same lasting waits, each with its cause, its start and its end."""
    for report in (report for report in world.wait_reports if report.lists):
        is_complete = all(reply["total"] <= len(reply["events"]) for reply in report.lists)
        for id, location in report.locations.items():
            before, after = ({queue for queue, _ in entries(reply["events"], id)} for reply in report.lists)
            if location.reply and (location.queues() or before & after):
                agrees = before & after <= location.queues() and bool(before or after or not is_complete)
                waits = location.reply["waits"]
                is_described = all(wait["waits_for"] and wait["since"] and wait["ends"] for wait in waits)
                text = f"{report}: `waiting` has {id[:8]} in {before}, then in {after}, and `where` says {location}"
                yield Case(agrees and is_described, text)


def unlisted_wait(world: World) -> Iterator[Case]:
    """A note that has waited long for the owner's relay is a serious problem."""
    for report, note, location in undelivered_notes(world):
        # A rejected note may have failed since `where`.
        if note in report.overdue and note not in world.rejected and location.failure(URL) is None:
            is_listed = Problem("delivery_waiting", URL, "serious") in report.problems
            yield Case(is_listed, f"{report} lists {report.problems}, while {note} waits", note, [report.at])


def unlisted_failure(world: World) -> Iterator[Case]:
    """A failed delivery is a serious problem until it is retried or dismissed, also after a restart or a restore."""
    for report, note, location in undelivered_notes(world):
        if location.failure(URL) is not None and note not in report.excused:
            is_listed = Problem(DELIVERY_FAILED, URL, "serious") in report.problems
            yield Case(is_listed, f"{report} lists {report.problems}, although {note} has failed", note, [report.at])


def abandoned(world: World) -> Iterator[Case]:
    """A delivery fails only if the relay has rejected the note, and `where` has the relay's words."""
    for report, note, location in undelivered_notes(world):
        if (failure := location.failure(URL)) is not None:
            is_due = note in world.rejected and REJECTION in failure
            yield Case(is_due, f"{report} has given up {note}: {failure}", note, [report.at])


def unresolved(world: World) -> Iterator[Case]:
    """`problem retry` queues the failed deliveries again, and `problem dismiss` ends their problem."""
    for done in world.resolutions:
        text = f"`problem {done.verb}` has exit code {done.exit_code}, and leaves {done.remaining}"
        yield Case(done.exit_code == 0 and not done.remaining, text, next(iter(done.notes)), [world.sender])


def disagreeing_problems(world: World) -> Iterator[Case]:
    """`status` and `/status` have the problems of `problem list`."""
    for report in world.status_reports:
        for place, problems in report.places.items():
            if problems or report.problems:
                yield Case(problems == report.problems, f"{report}: {place} has {problems}, not {report.problems}")


def exit_codes(world: World, expected: int) -> Iterator[Case]:
    def is_serious(report: StatusReport) -> bool:
        return any(problem.severity == "serious" for problem in report.problems)

    for report in (report for report in world.status_reports if is_serious(report) == bool(expected)):
        text = f"{report}: `status --check` has exit code {report.exit_code} with {report.problems or 'no problem'}"
        yield Case(report.exit_code == expected, text)


def missed_alarm(world: World) -> Iterator[Case]:
    """`status --check` fails on a serious problem."""
    return exit_codes(world, 1)


def false_alarm(world: World) -> Iterator[Case]:
    """`status --check` passes without one."""
    return exit_codes(world, 0)


def orphans(world: World, at: Gateway) -> set[str]:
    """Returns the ids of the stored answers whose private parent the gateway lacks."""
    stored = at.export()
    return {e.id for e in world.events if e.is_hinted and e.parent and e.id in stored and e.parent.id not in stored}


def unlisted_answer(world: World) -> Iterator[Case]:
    """An answer to a note of another gateway's private topic waits for good, and the problem list says so."""
    for at in world.gateways:
        ids = orphans(world, at)
        for event in (e for e in world.events if e.id in ids and e.topics.isdisjoint(at.all_topics)):
            location, codes = locate(at, event.id), {problem.code for problem in list_problems(at)}
            text = f"{at} lists {codes or 'nothing'}, and says of {event}: {location}"
            yield Case(bool(location.queues()) and "target_missing" in codes, text, event, [at])


def unlisted_removal(world: World) -> Iterator[Case]:
    """A removed gateway lists that no member accepts it, unless the other removed one does."""
    for at in world.friends if world.has_removed_friends else []:
        if not at.neighbors()[PRIVATE_TOPIC]:
            codes = {problem.code for problem in list_problems(at)}
            yield Case("topic_not_accepted" in codes, f"the removed {at} lists {codes or 'nothing'}")


def has_evicted_unsent(world: World, at: Gateway) -> bool:
    """Whether a retention rule has removed an event that `where` names as unsent. Only a dismissal ends that problem."""
    stored = at.export() if at.evicted_kinds else {}
    evicted = (event for event in world.events if event.kind in at.evicted_kinds and event.id not in stored)
    return any("a limit has removed it before" in locate(at, event.id).error for event in evicted)


def has_set_aside_unsent(world: World, at: Gateway) -> bool:
    """Whether a restore has removed an event that `where` names as unsent, and no one has brought it back."""
    stored = at.export()
    lacking = (event for event in world.events if event.id not in stored)
    return any("a restore has removed it before" in locate(at, event.id).error for event in lacking)


def stale_problem(world: World) -> Iterator[Case]:
    """A healed gateway lists no problem, unless the cause remains.

    Healing confirms no members, so a pause may remain, and must be listed. Nor does it restart a running gateway,
    which alone ends the warning about a tunnel, because a restart could make up for a loss.
    """
    for at in world.gateways:
        is_paused = PRIVATE_TOPIC in at.topics and at.membership()["paused"]
        listed = {(problem.code, problem.subject) for problem in list_problems(at)}
        may_remain = {"answers_waiting": is_paused, "tunnel_detected": at.has_seen_tunnel}
        may_remain["target_missing"] = bool(orphans(world, at))
        if any(code == "unsent_removed" for code, _ in listed):
            may_remain["unsent_removed"] = has_evicted_unsent(world, at) or has_set_aside_unsent(world, at)
        # Each recovery of the admin removes a member, too, and the limit for others' files stays small.
        may_remain["files_orphaned"] = bool(world.old_invites) or world.has_removed_friends
        may_remain["files_missing"] = any(digest not in world.keepers and not at.has_file(digest) for digest in world.files)
        listed = {(code, subject) for code, subject in listed if not may_remain.get(code)}
        expected = {("topic_paused", PRIVATE_TOPIC)} if is_paused else set()
        yield Case(listed == expected, f"the healed {at} lists {listed or 'nothing'}, not {expected or 'nothing'}")


def stale_wait(world: World) -> Iterator[Case]:
    """No event waits at a healed gateway, except answers during a pause or without their private parent.

    What only a removed member has delivered waits for a review. `diverged` fails if a member has a copy.
    """
    for at in world.gateways:
        is_paused = PRIVATE_TOPIC in at.topics and at.membership()["paused"]
        waits = [wait for wait in list_waiting(at)["events"] if not (is_paused and wait["queue"] == "sharing")]
        may_wait = orphans(world, at) | {id for id, reason in at.review_queue().items() if REMOVED_MEMBER in reason}
        waits = [wait for wait in waits if wait["id"] not in may_wait]
        yield Case(not waits, f"{len(waits)} events wait at the healed {at}, such as {waits[:2]}")


# These read the recorded answers.
RECORDED = [unexplained_delivery, unexplained_stream, unexplained_locally, disagreeing_waits, unlisted_wait]
RECORDED += [unlisted_failure, abandoned, unresolved, disagreeing_problems, missed_alarm, false_alarm]
# These ask the healed gateways, and must pass in the end.
HEALED = [stale_problem, stale_wait, unlisted_answer, unlisted_removal]
