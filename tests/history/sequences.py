"""Fixed sequences of operations. Together they let each operation take effect, and give each check a case."""

import time
from collections.abc import Callable
from random import Random

import access_operations as access
import answer_operations as answers
import background
import community_operations as community
import context_operations as context
import faulty_operations as faulty
import file_operations as files
import mail_operations as mail
import member_operations as members
import operations as op
import problem_operations as problems
import review_operations as reviews
import room_operations as rooms
import timeline_operations as timelines
from faulty_relay import Fault
from gateways import Gateway, happens_within, wait_until
from model import NOTE, PRIVATE_TOPIC, Event
from world import GUESTS, World

# Seconds. A fault of the relay must outlast a few quick retries.
FAULT_DURATION = 12
# Seconds in which the outbox repeats a delivery that was refused a few times.
RETRY_TIMEOUT = 90


class FirstChoice(Random):
    """Dice that always choose the first option. So an operation uses the gateway's owner, and the latest event."""

    def random(self) -> float:
        return 0.0


def do(world: World, at: Gateway, *functions: op.Operation) -> None:
    for function in functions:
        op.apply(world, function, at, FirstChoice())


def await_event(at: Gateway, event: Event) -> None:
    wait_until(lambda: event.id in at.export(), f"{at} has {event}", 0.5)


def share_file(world: World, at: Gateway, reader: Gateway) -> None:
    """Publishes the owner's private note with a file, and waits until the reader serves that."""
    while (note := world.publish(at, at.owner, NOTE, PRIVATE_TOPIC)) not in world.files.values():
        pass
    await_event(reader, note)
    wait_until(lambda: reader.serves_file(note.tags("x")[0]), f"{reader} serves the file of {note}", 0.5)


def fail_delivery(world: World) -> None:
    """Lets the relay reject a note, and asks the sender about it before and after the failure."""
    do(world, world.sender, problems.rejected_note, problems.waiting)
    note = world.events[-1]
    wait_until(lambda: note in problems.failed_notes(world), f"the delivery of {note} has failed", 0.5)
    do(world, world.sender, problems.waiting, problems.status_check)


def users(world: World) -> None:
    """What users and moderators do, without a fault that could undo it before the checks."""
    desktop, laptop, server, phone, small = world.gateways
    background.begin(world)
    do(world, desktop, op.profile, op.note, op.article, op.article, op.follow, op.visit, access.phone_guest)
    do(world, phone, op.look_up)
    do(world, server, community.allow_friend, op.timeline)
    do(world, desktop, op.relay_note, op.relay_answer, op.relay_delete, op.relay_unrelated, op.answer, op.delete)
    do(world, desktop, op.relay_note, op.relay_answer, op.answer, op.delete_foreign)
    do(world, server, timelines.late_note, timelines.quote, timelines.mistaken_ban)

    share_file(world, desktop, laptop)
    do(world, desktop, op.delete)
    share_file(world, desktop, laptop)
    do(world, laptop, op.hide_file, files.correct_typo, files.damage_file, files.album, files.ask_to_retire)

    for function in (op.hide, op.operator_delete):
        await_event(server, world.publish(desktop, GUESTS[1], NOTE, "global"))
        do(world, server, function)
    do(world, small, community.crowd_out, op.vanish, op.evict)
    do(world, phone, op.ban, op.unban, op.add_policy, op.end_policy, op.web_of_trust, op.web_of_trust)
    do(world, server, op.leave, op.rejoin)

    for function in (problems.problem_retry, problems.problem_dismiss):
        fail_delivery(world)
        do(world, server, function, problems.waiting, problems.status_check)


def faults(world: World) -> None:
    """Each fault and each kind of restore, with events from before and after the backup."""
    desktop, laptop, server, phone, small = world.gateways
    # The failure must outlast a restart and a restore, until healing retries it.
    fail_delivery(world)
    do(world, laptop, context.ask_in_vain)
    do(world, phone, op.note, op.kill)
    do(world, small, op.stop)
    do(world, laptop, op.note, op.freeze)
    do(world, desktop, op.partition, op.note, op.reconnect, op.days_pass)
    for at in world.gateways:
        op.revive(world, at)
    share_file(world, desktop, laptop)
    do(world, desktop, members.recover_admin, op.note, op.backup, op.note, members.remove_member)
    do(world, server, op.note, op.backup, op.note, files.album, op.restore_and_import, op.export_and_import)
    do(world, phone, op.backup, op.note, op.restore)
    do(world, laptop, op.backup, op.note, members.restore_on_new_machine)


def suffer(world: World, fault: Fault, verb: str, *functions: op.Operation) -> None:
    """Applies the operations, and waits until the relay's fault has hit a message of this type."""
    before = world.faulty.hits[fault, verb]
    do(world, world.sender, *functions)
    wait_until(lambda: world.faulty.hits[fault, verb] > before, f"the faulty relay has {fault.value} a {verb}")


def outbox(world: World) -> None:
    """Each fault of the relay hits each type of message that it can."""
    at = world.sender
    do(world, at, problems.status_check, faulty.private_thread, faulty.local_notes, faulty.hidden_note)
    # The owner's client has used the private topic, so the sharing of this note is deferred.
    do(world, at, faulty.owner_note, problems.waiting)
    # The backup has a note in the queue of the outbox.
    suffer(world, Fault.THROTTLE, "EVENT", faulty.relay_throttles, faulty.owner_note)
    do(world, at, op.backup, op.restore, faulty.relay_recovers)
    wait_until(lambda: all(note.id in world.faulty.events for note in world.outbox), f"{at} delivers its queue")

    # No restart follows these faults, because it could make up for a loss.
    suffer(world, Fault.CUT, "REQ", faulty.relay_cuts, faulty.old_thread)
    time.sleep(FAULT_DURATION)
    do(world, at, faulty.relay_refuses)
    for function in (faulty.owner_note, faulty.member_note):
        suffer(world, Fault.REFUSE, "EVENT", function)
    time.sleep(FAULT_DURATION)
    do(world, at, problems.waiting, problems.status_check)
    for fault, switch in [(Fault.THROTTLE, faulty.relay_throttles), (Fault.STALL, faulty.relay_stalls)]:
        suffer(world, fault, "REQ", switch, faulty.faulty_thread)
        suffer(world, fault, "EVENT", faulty.owner_note, faulty.member_note)
        time.sleep(FAULT_DURATION)
        do(world, at, problems.waiting, problems.status_check)
    do(world, at, faulty.relay_recovers, faulty.faulty_reply)
    # The relay gets the first note after the stream has skipped it, and never the second one.
    do(world, at, reviews.unhide, faulty.hidden_note)


def removals(world: World) -> None:
    """Each kind of reader is removed after a backup, and meets each kind of restore and an old invite."""
    desktop, laptop, server, phone, _ = world.gateways
    do(world, phone, op.add_policy, op.backup, op.end_policy, op.restore)
    do(world, laptop, members.shift_clock)
    do(world, server, answers.club_note, access.grant_access, rooms.chat, rooms.chat_picture)
    do(world, desktop, access.grant_access, access.revoke_access, rooms.chat_picture)
    do(world, desktop, members.remove_member)
    world.await_same_members(laptop)
    do(world, laptop, members.rejoin_with_old_invite)
    do(world, server, members.leave_and_restore, members.restore_on_new_machine, rooms.chat, rooms.chat_picture)
    do(world, desktop, members.restore_among_removed, access.confirm_access)


def private_answers(world: World) -> None:
    """Answers and reviews that wait, and a deletion in the queue of the outbox, each across a restore."""
    desktop, laptop, server, phone, _ = world.gateways
    # The friends need the rest of the sequence to list the problem.
    members.remove_friends(world, one_by_one=True)
    do(world, server, answers.club_note)
    do(world, laptop, answers.private_reply)
    do(world, desktop, answers.private_note)
    await_event(server, world.events[-1])
    do(world, server, answers.private_reply, answers.early_reply, answers.early_public_reply)
    # Alice reads at her desktop, and answers at her phone.
    do(world, desktop, answers.private_note)
    do(world, phone, answers.private_reply, reviews.hold_for_review, op.restore, reviews.decide_review)
    do(world, laptop, answers.share_note, answers.share_answer)
    await_event(laptop, world.publish(desktop, GUESTS[1], NOTE, "global"))
    do(world, laptop, op.hide, reviews.unhide)

    # The stream would send the request, too.
    server.run("upstream", "pause", faulty.STREAM)
    do(world, server, op.backup, faulty.owner_note)
    note = world.events[-1]
    wait_until(lambda: note.id in world.faulty.events, f"{server} delivers {note}")
    suffer(world, Fault.REFUSE, "EVENT", faulty.relay_refuses, op.delete)
    do(world, server, faulty.owner_note, op.restore, faulty.relay_recovers)
    is_deleted = happens_within(RETRY_TIMEOUT, lambda: note.id not in world.faulty.events)
    world.observe("dropped_wait", is_deleted, f"the restore of {server} has dropped the deletion of {note}", note)
    server.run("upstream", "resume", faulty.STREAM)
    do(world, server, answers.private_relay_list)


def mailboxes(world: World) -> None:
    """Notes and a removal by mail, with a restore in between."""
    desktop, laptop, server, _, _ = world.gateways
    do(world, laptop, mail.mailed_note)
    do(world, desktop, mail.mailed_removal, op.restore)
    # The friends need the rest of the sequence to list the problem.
    do(world, server, mail.mailed_note)


SEQUENCES: dict[str, Callable[[World], None]] = {
    "users": users,
    "faults": faults,
    "outbox": outbox,
    "removals": removals,
    "answers": private_answers,
    "mailboxes": mailboxes,
}
