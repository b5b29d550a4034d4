"""The guarantees for the faulty relay: its faults delay events but lose none, and it gets nothing local or hidden."""

from collections.abc import Iterator

from losses import acknowledged
from model import FAULTY_HASHTAG, FAULTY_RELAY, NOTE, Event, Loss, profiles
from snapshot import Case, Snapshot


def undelivered(now: Snapshot) -> Iterator[Case]:
    """The outbox delivers each public note that the owner has published on `/`, unless it is deleted or given up."""
    world, at = now.world, now.world.sender
    for note in acknowledged(world, at):
        if note in world.outbox and note not in world.dismissed and at.dropped.get(note.id) is not Loss.DELETE:
            yield Case(note.id in world.faulty.events, f"the outbox has not delivered {note}", note, [at])


def undeleted(now: Snapshot) -> Iterator[Case]:
    """The outbox delivers the owner's public request to delete such a note, also across a restore."""
    world = now.world
    for request in (request for request in world.outbox_requests if not request.private):
        for note in request.known_targets & world.outbox:
            text = f"the outbox has not delivered {request} for {note}"
            yield Case(note.id not in world.faulty.events, text, note, [world.sender])


def selected_notes(now: Snapshot) -> list[Event]:
    notes = [event for event in now.current if event.kind == NOTE and FAULTY_HASHTAG in event.tags("t")]
    return [note for note in notes if not note.private and not now.may_withhold(now.world.sender, note)]


def unsent(now: Snapshot) -> Iterator[Case]:
    """The stream sends the selected notes of its topic, also those that were hidden for a time."""
    at = now.world.sender
    for note in selected_notes(now):
        if note.origin != FAULTY_RELAY and note in now.inside[at, at.topics[0]] and not now.predates_stream(at, note):
            yield Case(note.id in now.world.faulty.events, f"the stream has not sent {note}", note, [at])


def unread(now: Snapshot) -> Iterator[Case]:
    """The stream brings the relay's selected notes, its replies to those of the topic, and the authors' profiles."""
    at = now.world.sender
    events = [event for event in now.current if event.origin == FAULTY_RELAY and not now.may_skip(at, event)]
    inside = now.inside[at, at.topics[0]]
    notes = {note for note in selected_notes(now) if note.origin == FAULTY_RELAY or note in inside}
    notes = {note for note in notes if not now.may_skip(at, note)}
    posts = {event for event in events if event in notes or event.parent in notes}
    for event in posts.union(*(profiles(post, events) for post in posts)):
        yield Case(event in inside, f"{at} lacks {event} of the faulty relay", event, [at])


def sent_local(now: Snapshot) -> Iterator[Case]:
    """The relay is offered no draft, and no note for a group."""
    for id in now.world.local:
        yield Case(id not in now.world.faulty.offered, f"the faulty relay was offered the local {id[:8]}")


def sent_hidden(now: Snapshot) -> Iterator[Case]:
    """The relay is not offered a note that the operator has hidden before the stream could send it."""
    world = now.world
    for note in world.hidden_unsent:
        text = f"the faulty relay was offered the hidden {note}"
        yield Case(note.id not in world.faulty.offered, text, note, [world.sender])


ALWAYS = [sent_local, sent_hidden]
EVENTUALLY = [undelivered, undeleted, unsent, unread]
