"""Operations around the faulty relay. It is the write relay of one gateway's owner, and that gateway bridges it."""

import json
from collections.abc import Iterable
from random import Random

from faulty_relay import URL, Fault
from gateways import Gateway, Key
from model import (
    DAY,
    DELETION,
    DRAFT,
    FAULTY_HASHTAG,
    FAULTY_RELAY,
    LIVE_WINDOW,
    NOTE,
    PRIVATE_TOPIC,
    PROFILE,
    RELAY_LIST,
    Event,
)
from operations import backup, hide_event, operation
from world import GUESTS, World

STREAM = "faulty"
SELECTED = ["t", FAULTY_HASHTAG]


def begin(world: World) -> None:
    at = world.sender
    world.publish(at, at.owner, RELAY_LIST, at.topics[0], [["r", URL]])
    flags = ["--context", "--direction=both", "--topic", at.topics[0], "--filter", json.dumps({"#t": [FAULTY_HASHTAG]})]
    at.run("upstream", "add", URL, "--name", STREAM, *flags)
    at.sending_since = at.now()
    world.log(f"bridges the faulty relay and {at.topics[0]}", at)
    backup(world, at, Random(world.seed))


# Faults


def set_fault(world: World, fault: Fault | None) -> bool:
    is_change = world.faulty.fault is not fault
    if is_change:
        world.faulty.fault = fault
        world.log(f"the faulty relay's fault is now {fault.name if fault else 'over'}")
    return is_change


@operation(1.5)
def relay_stalls(world: World, _at: Gateway, _: Random) -> bool:
    return set_fault(world, Fault.STALL)


@operation(1.5)
def relay_cuts(world: World, _at: Gateway, _: Random) -> bool:
    return set_fault(world, Fault.CUT)


@operation(1.5)
def relay_throttles(world: World, _at: Gateway, _: Random) -> bool:
    return set_fault(world, Fault.THROTTLE)


@operation(1.5)
def relay_refuses(world: World, _at: Gateway, _: Random) -> bool:
    return set_fault(world, Fault.REFUSE)


@operation(5)
def relay_recovers(world: World, _at: Gateway, _: Random) -> bool:
    return set_fault(world, None)


# The relay's users


def write_outside(world: World, author: str, kind: int, tags: Iterable = (), age: int = 0) -> Event:
    """Signs and records an event for the faulty relay."""
    at, content = world.sender, json.dumps({"name": f"{author}-{len(world.events)}"})
    event = Event(world.keys[author].sign(kind, at.now() - age, tags, content), author, FAULTY_RELAY, at.topics[0])
    world.events.append(event)
    world.log(f"{event} is written at the faulty relay", None, [event])
    return event


def write_as_new_user(world: World, tags: Iterable, parent: Event | None = None, age: int = 0) -> list[Event]:
    """Returns a profile and a note. The profile is old, so that only a request for context finds it."""
    author = f"user{len(world.keys)}"
    world.keys[author] = Key(f"{world.seed}/{author}")
    profile, note = write_outside(world, author, PROFILE, age=90 * DAY), write_outside(world, author, NOTE, tags, age)
    note.parent = parent
    return [profile, note]


@operation(4)
def faulty_thread(world: World, _at: Gateway, _: Random) -> bool:
    """Posts a selected note. Its reply is stored first, so that no live subscription brings it."""
    profile, note = write_as_new_user(world, [SELECTED])
    events = [*write_as_new_user(world, [["e", note.id]], note), profile, note]
    world.faulty.store(*(event.signed for event in events))
    return True


@operation(4)
def faulty_reply(world: World, _: Gateway, dice: Random) -> bool:
    notes = [event for event in world.events if event.origin == FAULTY_RELAY and event.tags("t")]
    if recent := [note for note in reversed(notes) if note.created_at > world.sender.now() - LIVE_WINDOW]:
        note = dice.choice(recent)
        world.faulty.store(*(event.signed for event in write_as_new_user(world, [["e", note.id]], note)))
    return bool(recent)


# The gateway's users


@operation(6)
def owner_note(world: World, _at: Gateway, _: Random) -> bool:
    """Publishes a note for the outbox."""
    at = world.sender
    return at.state == "up" and world.publish(at, at.owner, NOTE, None).acknowledged


@operation(2)
def member_note(world: World, _: Gateway, dice: Random) -> bool:
    """Publishes a note that the stream selects."""
    at = world.sender
    return at.state == "up" and world.publish(at, dice.choice(GUESTS), NOTE, at.topics[0], [SELECTED]).acknowledged


@operation(2)
def old_thread(world: World, _: Gateway, dice: Random) -> bool:
    """Publishes an old selected note that has replies at the relay. Unlike recent ones, these are requested once."""
    if (at := world.sender).state != "up":
        return False
    note = world.write(at, dice.choice(GUESTS), NOTE, at.topics[0], [SELECTED], age=9 * DAY)
    for _reply in range(3):
        world.faulty.store(*(event.signed for event in write_as_new_user(world, [["e", note.id]], note, 8 * DAY)))
    world.send(at, note, at.topics[0])
    return note.acknowledged


@operation(1.5)
def hidden_note(world: World, _: Gateway, dice: Random) -> bool:
    """Hides a note that the stream selects. A pause keeps the stream from sending it before that."""
    if (at := world.sender).state != "up":
        return False
    at.run("upstream", "pause", STREAM)
    note = world.publish(at, dice.choice(GUESTS), NOTE, at.topics[0], [SELECTED])
    if is_hidden := hide_event(world, at, note):
        world.hidden_unsent.add(note)
    at.run("upstream", "resume", STREAM)
    return is_hidden


@operation(2)
def private_thread(world: World, _at: Gateway, _: Random) -> bool:
    """The owner writes a private note with the stream's hashtag, answers it on `/`, and deletes the answer there."""
    at = world.sender
    if at.state != "up" or PRIVATE_TOPIC not in at.joined:
        return False
    note = world.publish(at, at.owner, NOTE, PRIVATE_TOPIC, [SELECTED])
    answer = world.write(at, at.owner, NOTE, PRIVATE_TOPIC, [SELECTED, ["e", note.id]])
    if note.acknowledged:
        world.send(at, answer, None)
    request = world.write(at, at.owner, DELETION, PRIVATE_TOPIC, [["e", answer.id]])
    request.known_targets = {answer}
    if answer.acknowledged:
        world.send(at, request, None)
    return request.acknowledged


@operation(2)
def local_notes(world: World, _at: Gateway, _: Random) -> bool:
    """The owner writes a draft, and a note for a group (NIP-29). Both have the stream's hashtag, and stay local."""
    if (at := world.sender).state != "up":
        return False
    name, accepted = str(len(world.local)), []
    for kind, tag in [(DRAFT, "d"), (NOTE, "h")]:
        signed = world.keys[at.owner].sign(kind, at.now(), [[tag, f"local-{name}"], SELECTED])
        world.local.add(signed["id"])
        accepted.append(at.publish(signed, None, None)[0])
        world.log(f"the local {signed['id'][:8]} (kind {kind}): OK {accepted[-1]}", at)
    return all(accepted)
