"""Fixed sequences of operations. Together they let each operation take effect, and give each check a case."""

from random import Random
from typing import Callable

import background
import operations as op
from gateways import Gateway, wait_until
from model import NOTE, PRIVATE_TOPIC, Event
from world import GUESTS, World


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


def users(world: World) -> None:
    """What users and moderators do, without a fault that could undo it before the checks."""
    desktop, laptop, server, phone, small = world.gateways
    background.begin(world)
    do(world, desktop, op.profile, op.note, op.article, op.article, op.follow, op.visit, op.phone_guest)
    do(world, phone, op.look_up)
    do(world, server, op.timeline)
    do(world, desktop, op.relay_note, op.relay_answer, op.relay_delete, op.relay_unrelated, op.answer, op.delete)
    do(world, desktop, op.relay_note, op.relay_answer, op.answer, op.delete_foreign)

    share_file(world, desktop, laptop)
    do(world, desktop, op.delete)
    share_file(world, desktop, laptop)
    do(world, laptop, op.hide_file)

    for function in (op.hide, op.operator_delete):
        await_event(server, world.publish(desktop, GUESTS[1], NOTE, "global"))
        do(world, server, function)
    do(world, small, op.vanish, op.evict)
    do(world, phone, op.ban, op.unban, op.add_policy, op.end_policy, op.web_of_trust, op.web_of_trust)
    do(world, server, op.leave, op.rejoin)


def faults(world: World) -> None:
    """Each fault and each kind of restore, with events from before and after the backup."""
    desktop, laptop, server, phone, small = world.gateways
    do(world, phone, op.note, op.kill)
    do(world, small, op.stop)
    do(world, laptop, op.note, op.freeze)
    do(world, desktop, op.partition, op.note, op.reconnect, op.days_pass)
    for at in world.gateways:
        op.revive(world, at)
    do(world, desktop, op.recover_admin, op.note, op.backup, op.note, op.remove_member)
    do(world, server, op.note, op.backup, op.note, op.restore_and_import, op.export_and_import)
    do(world, phone, op.backup, op.note, op.restore)
    do(world, laptop, op.backup, op.note, op.restore_on_new_machine)


SEQUENCES: dict[str, Callable[[World], None]] = {"users": users, "faults": faults}
