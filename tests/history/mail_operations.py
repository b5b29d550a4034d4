"""Operations in which members of the private topic reach each other only by mail."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from random import Random

from faulty_relay import MAIL_URL
from gateways import Gateway, happens_within
from member_operations import alone_with, remove_friends
from model import NOTE, PRIVATE_TOPIC, Event
from operations import backup, operation
from world import World

# Seconds in which connected members have each other's cards.
CARD_TIMEOUT = 10
# Seconds. A letter may wait for the rate limit, and a member whose roster is on another chain needs two.
MAIL_TIMEOUT = 90


def turn_on(at: Gateway) -> None:
    at.run("topic", "mailbox", PRIVATE_TOPIC, MAIL_URL, tolerate="no member has admitted")


def begin(world: World) -> None:
    world.keeps_mailboxes = True
    for at in [*world.gateways, *world.friends]:
        if PRIVATE_TOPIC in at.joined:
            turn_on(at)
            if at in world.gateways:
                backup(world, at, Random(world.seed))


def is_paired(one: Gateway, other: Gateway) -> bool:
    """Whether it sends events, and has the other's card."""
    shown = one.membership()
    return not shown["paused"] and any(mail["id"] == other.id for mail in shown["mailbox"]["members"])


@contextmanager
def mailboxes(world: World, one: Gateway, other: Gateway, *further: Gateway) -> Iterator[bool]:
    """Turns the mailboxes on for a while. Yields whether the first two can mail to each other."""
    for at in (one, other, *further):
        turn_on(at)
        world.log("mailbox on", at)
    yield happens_within(CARD_TIMEOUT, lambda: is_paired(one, other) and is_paired(other, one))
    if not world.keeps_mailboxes:
        for at in (one, other, *further):
            at.run("topic", "mailbox", PRIVATE_TOPIC, "--off")
            world.log("mailbox off", at)


def is_collected(at: Gateway, note: Event, reader: Gateway) -> bool:
    topics = json.loads(at.run("where", note.id, "--json"))["topics"]
    return any(mail["id"] == reader.id and mail["state"] == "collected" for one in topics for mail in one.get("mail", []))


def is_ready(at: Gateway) -> bool:
    return at.state == "up" and PRIVATE_TOPIC in at.joined and not at.rules.policy


@operation(1.5)
def mailed_note(world: World, at: Gateway, _: Random) -> bool:
    """Writes a note while it is cut off from all other gateways."""
    reader = world.laptop if at is world.admin else world.admin
    if not is_ready(at) or not is_ready(reader):
        return False
    with mailboxes(world, at, reader) as can_mail, alone_with(world, at, []):
        note = world.publish(at, at.owner, NOTE, PRIVATE_TOPIC)
        if not can_mail or not note.acknowledged:
            return False
        is_received = happens_within(MAIL_TIMEOUT, lambda: is_collected(at, note, reader))
        world.observe("lost_mail", is_received, f"{at} has no receipt of {reader} for {note}", note)
        is_stored = note.id in reader.export() or reader.rules.may_refuse(note, False)
        world.observe("lost_mail", is_stored, f"{reader} lacks {note}", note)
    return True


@operation(1)
def mailed_removal(world: World, _: Gateway, __: Random) -> bool:
    """The admin removes the friends while it is cut off. Then a member writes, which they must not get."""
    admin = world.admin
    member = world.laptop
    if world.has_removed_friends or not is_ready(admin) or not is_ready(member):
        return False
    with mailboxes(world, admin, member, *world.friends) as can_mail, alone_with(world, admin, []):
        remove_friends(world, one_by_one=False)
        if can_mail:
            is_informed = happens_within(MAIL_TIMEOUT, lambda: world.is_informed(member))
            world.observe("lost_mail", is_informed, f"{member} has not collected the removal")
        world.publish(member, member.owner, NOTE, PRIVATE_TOPIC)
    return can_mail
