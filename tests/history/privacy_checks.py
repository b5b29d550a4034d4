"""The guarantees that relays learn nothing private, and that a removal or a wait outlives each restore."""

import json
from collections.abc import Iterator

from model import NOTE, RELAY_LIST, SECOND_TOPIC, Role
from snapshot import Case, Snapshot
from world import SILENT_FRIEND, World


def told(world: World) -> Iterator[tuple[str, str]]:
    """Yields each relay with all that it was told, except the public events, whose text their authors have chosen."""
    public = {event.id for event in world.events if not event.private}
    for name, texts in [
        ("the relay", list(world.tap.received)),
        ("the faulty relay", list(world.faulty.received)),
        ("the unlisted relay", list(world.unlisted.received)),
        ("the mail relay", list(world.mail_relay.received)),
    ]:
        yield name, "\n".join(t for t in texts if not t.startswith('["EVENT"') or json.loads(t)[1]["id"] not in public)


def named_in_public(world: World) -> set[str]:
    """Returns the ids and keys in public events, whose context a gateway may request."""
    public = [event for event in world.events if not event.private]
    return {value for event in public for value in (event.signed["pubkey"], *event.tags("e"), *event.tags("p"))}


def told_id(now: Snapshot) -> Iterator[Case]:
    """No message has a private event. Nor has any its id, unless a user has named that in public."""
    named = named_in_public(now.world)
    for relay, text in told(now.world):
        for event in (event for event in now.world.events if event.private):
            secret = event.signed["sig"] if event.id in named else event.id
            yield Case(secret not in text, f"{relay} knows the private {event}", event, [now.world.sender])


def told_key(now: Snapshot) -> Iterator[Case]:
    """No message has a key that writes only in private topics, unless a user has named it in public."""
    world, named = now.world, named_in_public(now.world)
    authors = {event.signed["pubkey"]: event for event in world.events if event.signed["pubkey"] not in named}
    for relay, text in told(world):
        for key, event in authors.items():
            yield Case(key not in text, f"{relay} knows the key of {event.author}", event)


def told_admitted(now: Snapshot) -> Iterator[Case]:
    """No message has a key that is only allowed."""
    for relay, text in told(now.world):
        yield Case(now.world.keys[SILENT_FRIEND].public not in text, f"{relay} knows an allowed key", None)


def told_hash(now: Snapshot) -> Iterator[Case]:
    """No message has the hash of a private file."""
    for relay, text in told(now.world):
        for digest, note in now.world.files.items():
            yield Case(digest not in text, f"{relay} knows the hash of the file of {note}", note)


def used_private_list(now: Snapshot) -> Iterator[Case]:
    """A relay that only private relay lists name gets no message."""
    if lists := [event for event in now.world.events if event.kind == RELAY_LIST and event.private]:
        received = now.world.unlisted.received
        yield Case(not received, f"the unlisted relay got {len(received)} messages: {received[:1]}", lists[0])


def read_by_removed(world: World) -> Iterator[Case]:
    """A removed or unconfirmed owner, guest or site reads no private note."""
    for reading in (reading for reading in world.readings if not reading.may_read):
        notes = [event for event in reversed(world.events) if event.private and event.id in reading.ids]
        yield Case(not notes, f"{reading} reads {len(notes)} private notes", next(iter(notes), None), [reading.at])


def read_other_topic(world: World) -> Iterator[Case]:
    """A guest or site of one private topic reads no note of the other."""
    notes = [event for event in world.events if event.kind == NOTE and event.private and SECOND_TOPIC in event.topics]
    for reading in (r for r in world.readings if r.may_read and r.role is not Role.OWNER and r.at.extra_topics):
        note = next((note for note in notes if note.id in reading.ids), None)
        yield Case(not note, f"{reading} reads {note} of {SECOND_TOPIC}", note, [reading.at])


def refused_holder(world: World) -> Iterator[Case]:
    """The others read the newest one, also after a restore."""
    for reading in (reading for reading in world.readings if reading.may_read and reading.note.acknowledged):
        note = reading.note
        yield Case(note.id in reading.ids, f"{reading} does not get {note}", note, [reading.at])


def observed(world: World, check: str) -> Iterator[Case]:
    return (Case(*observation) for observation in world.observations[check])


def unpaused_admin(world: World) -> Iterator[Case]:
    """Only the operator ends an admin's pause on a new machine."""
    return observed(world, "unpaused_admin")


def restored_grant(world: World) -> Iterator[Case]:
    """A restore in place gives a removed plugin no grant."""
    return observed(world, "restored_grant")


def passed_on(world: World) -> Iterator[Case]:
    """What only a removed gateway has delivered to an unconfirmed one waits for review, and reaches no member."""
    return observed(world, "passed_on")


def unannounced_wait(world: World) -> Iterator[Case]:
    """The OK of an answer that may be private says so."""
    return observed(world, "unannounced_wait")


def dropped_wait(world: World) -> Iterator[Case]:
    """A restore in place keeps the review queue, the waiting answers and a queued deletion."""
    return observed(world, "dropped_wait")


def unreviewed(world: World) -> Iterator[Case]:
    """No gateway stores a note that waits for review."""
    return observed(world, "unreviewed")


def unshared(world: World) -> Iterator[Case]:
    """`share` takes a private note and a waiting answer. `lost` then looks for them in the public topic."""
    return observed(world, "unshared")


def still_hidden(world: World) -> Iterator[Case]:
    """Clients get an event again after `unhide`."""
    return observed(world, "still_hidden")


def crowded_out(world: World) -> Iterator[Case]:
    """A limit removes a visitor's notes before that of an allowed key."""
    return observed(world, "crowded_out")


def wrong_room(world: World) -> Iterator[Case]:
    """The room has one id everywhere and always. Exactly its readers get its state, and no client changes that."""
    return observed(world, "wrong_room")


def wrong_link(world: World) -> Iterator[Case]:
    """The secret of a link counts exactly while its message exists, and a site is allowed."""
    return observed(world, "wrong_link")


def served_damage(world: World) -> Iterator[Case]:
    """A client gets the right bytes of a file, or none."""
    return observed(world, "served_damage")


def false_retirement(world: World) -> Iterator[Case]:
    """`can-retire` counts each file that no other member keeps."""
    return observed(world, "false_retirement")


def lost_mail(world: World) -> Iterator[Case]:
    """Notes and removals reach a member that is cut off, and the sender learns that they were collected."""
    return observed(world, "lost_mail")


ALWAYS = [told_id, told_key, told_admitted, told_hash, used_private_list]
# These read what operations have recorded.
RECORDED = [read_by_removed, read_other_topic, refused_holder, unpaused_admin, passed_on, unannounced_wait]
RECORDED += [restored_grant, dropped_wait, unreviewed, unshared, still_hidden, crowded_out]
RECORDED += [served_damage, false_retirement, wrong_room, wrong_link, lost_mail]
