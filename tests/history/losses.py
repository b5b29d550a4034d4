"""Tracks which acknowledged events their gateway must keep, and why it may lose the others."""

from collections import Counter
from collections.abc import Container, Iterable

from gateways import Gateway
from model import ANSWERS, REMOVED_MEMBER, Event, Loss, may_be_gone
from world import World


def may_evict(at: Gateway, event: Event) -> bool:
    return event.kind in at.evicted_kinds and event.author != at.owner


def exemption(at: Gateway, event: Event) -> Loss | None:
    return at.dropped.get(event.id, Loss.RETENTION if may_evict(at, event) else None)


def acknowledged(world: World, at: Gateway) -> list[Event]:
    """Returns the events that the gateway has acknowledged, and that their authors have not deleted or replaced."""
    events = [event for event in world.events if event.origin == at.name and event.acknowledged]
    return [event for event in events if not may_be_gone(event, world.events)]


def must_keep(world: World, at: Gateway) -> list[Event]:
    return [event for event in acknowledged(world, at) if not exemption(at, event)]


def count_exemptions(world: World) -> Counter[str]:
    """Counts the acknowledged events by their exemption. Those without one count as "checked"."""
    losses = (exemption(at, event) for at in world.gateways for event in acknowledged(world, at))
    return Counter(loss.value if loss else "checked" for loss in losses)


def drop(at: Gateway, events: Iterable[Event], loss: Loss) -> None:
    at.dropped = {event.id: loss for event in events} | at.dropped


def record_backup(world: World, at: Gateway) -> None:
    """Precedes a backup. A note or answer that has returned to its topics must be kept again."""
    returned = [event for event in acknowledged(world, at) if event.id in at.dropped and event.kind in ANSWERS]
    inside = {topic: at.export("--topic", topic) for topic in set().union(*(event.topics for event in returned))}
    for event in returned:
        if all(event.id in inside[topic] for topic in event.topics):
            del at.dropped[event.id]
    at.rights.back_up()
    at.dropped_of_backup, at.events_before_backup = dict(at.dropped), len(world.events)


def record_restore(world: World, at: Gateway, is_in_place: bool) -> None:
    """Precedes a restore. It sets aside what is newer than the backup, and undoes later `ban`, `hide` and `delete`."""
    later = world.events[at.events_before_backup :]
    at.dropped = dict(at.dropped_of_backup)
    drop(at, later, Loss.RESTORE)
    if at is world.sender:
        if not is_in_place:
            # The outbox gets the queue of the backup.
            world.outbox -= {note for note in later if note.id not in world.faulty.events}
            world.outbox_requests -= set(later)
        shown = {note for note in world.hidden_unsent if note.id not in at.rules_of_backup.hidden}
        world.hidden_unsent -= {note for note in shown if note.id not in world.faulty.offered}


def record_import(world: World, at: Gateway, dropped_of_export: dict[str, Loss]) -> None:
    """Follows the import of what a restore has set aside, which brings back all that the restored rules accept."""
    refused = {event.id for event in world.events if at.rules.may_refuse(event, event.author == at.owner)}
    at.dropped = {id: loss for id, loss in at.dropped.items() if id in dropped_of_export or id in refused}


def check_waits(world: World, at: Gateway, reviews: Iterable[str], set_aside: Container[str]) -> None:
    """Follows a restore in place. What waited for a review or for its parent must wait still, or have arrived."""
    stored, in_review = at.export(), at.review_queue()
    for id in (id for id in reviews if id not in set_aside):
        text = f"the restore of {at} has dropped {id[:8]} from the review queue"
        world.observe("dropped_wait", id in in_review or id in stored, text)
    for event in (event for event in acknowledged(world, at) if event.is_hinted and event.id in set_aside):
        # The parent's id stays known as private after its removal, so an answer without it need not have waited.
        if event.parent and event.topics.isdisjoint(at.all_topics):
            world.observe("dropped_wait", event.id in stored, f"the restore of {at} has dropped {event}", event)


def take_inventory(world: World, at: Gateway, when: str) -> None:
    """Records which events the gateway has kept, before a later exemption or a neighbor's copy can hide a loss.

    A note that came back to a new machine from a member that is removed now may wait for review, until another copy
    frees it. `lost` demands that.
    """
    events, kept = must_keep(world, at), set(at.export())
    if any(event.id not in kept for event in events):
        kept.update(id for id, reason in at.review_queue().items() if REMOVED_MEMBER in reason)
        # It may have been freed since the first export.
        kept.update(at.export())
    world.inventory += [(at, event, when, event.id in kept) for event in events]
