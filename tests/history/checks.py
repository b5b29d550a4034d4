"""The guarantees. To add one, write a function that yields violations, and list it in ALWAYS or EVENTUALLY."""

import time
from typing import Callable, Iterator, NamedTuple, Optional, Sequence, TypeVar

from gateways import Gateway, Key
from model import NOTE, PRIVATE_TOPIC, PUBLIC_TOPICS, REQUESTS, WINDOW, Event, allowed_topics, may_be_gone, obsoletes
from operations import publish_follows
from world import World

AGREEMENT_TIMEOUT = 60
POLL_INTERVAL = 3


class Violation(NamedTuple):
    text: str
    event: Optional[Event] = None
    gateways: Sequence[Gateway] = ()


class Snapshot:
    """What the gateways store, and how they are connected. `earlier` is from before the owners' last follows."""

    def __init__(self, world: World, earlier: Optional["Snapshot"] = None):
        self.world, self.earlier = world, earlier or self
        by_id = {event.id: event for event in world.events}
        self.stored = {at: {by_id[id]: line for id, line in at.export().items()} for at in world.all}
        self.inside = {(at, t): {by_id[id] for id in at.export("--topic", t)} for at in world.all for t in at.topics}
        self.neighbors = {at: at.neighbors() for at in world.all}
        self.current = [event for event in world.events if not may_be_gone(event, world.events)]

    def links(self, at: Gateway) -> Iterator[tuple[Gateway, str]]:
        """Yields each neighbor with each topic in which it is one."""
        return ((peer, t) for t in at.topics for peer in self.world.gateways if peer.id in self.neighbors[at][t])

    def topics(self, at: Gateway, event: Event) -> set[str]:
        return {topic for topic in at.topics if event in self.inside[at, topic]}

    def follows(self, at: Gateway, event: Event) -> bool:
        return event.author == at.owner or event.author in self.world.follows[at.owner]

    def may_refuse(self, at: Gateway, event: Event) -> bool:
        return event.id in at.deferred or at.rules.may_refuse(event, self.follows(at, event))

    def may_lack(self, at: Gateway, event: Event) -> bool:
        return self.may_refuse(at, event) or may_evict(at, event)


def may_evict(at: Gateway, event: Event) -> bool:
    return event.kind in at.evicted_kinds and event.author != at.owner


def leaked(now: Snapshot) -> Iterator[Violation]:
    """No outsider has a private event, or its id in any file, unless a user has named that id in public."""
    named = {id for event in now.world.events if not event.private for id in event.tags("e")}
    for at in now.world.gateways:
        if PRIVATE_TOPIC not in at.topics:
            files = b"".join(file.read_bytes() for file in [at.log, *at.data.glob("*.db"), *at.data.glob("*.db-wal")])
            for event in (event for event in now.world.events if event.private):
                has_id = event.id.encode() in files or bytes.fromhex(event.id) in files
                if event in now.stored[at] or (has_id and event.id not in named):
                    yield Violation(f"{at} knows the private {event}", event, [at])


def misplaced(now: Snapshot) -> Iterator[Violation]:
    """No event is in a topic that it was not meant for."""
    # An earlier release places requests and versions by its own rules.
    for event in (event for event in now.world.events if not now.world.old or event.kind == NOTE):
        allowed = allowed_topics(event, now.world.events)
        if wrong := {at: topics for at in now.world.gateways if (topics := now.topics(at, event) - allowed)}:
            yield Violation(f"{event} is in {set().union(*wrong.values())}", event, list(wrong))


def unhidden(now: Snapshot) -> Iterator[Violation]:
    """Clients get nothing that the operator has hidden."""
    for at in now.world.gateways:
        # A filter without ids and authors causes no lookup.
        at.query({"limit": 5000})
        for event in now.world.events:
            if event.id in at.shown_while_hidden:
                yield Violation(f"{at} has shown the hidden {event}", event, [at])


def lost(now: Snapshot) -> Iterator[Violation]:
    """An acknowledged event stays at its gateway, in its topics. So a public version outlives private ones."""
    for at in now.world.gateways:
        for event in now.current:
            if event.origin != at.name or not event.acknowledged or event.id in at.dropped or may_evict(at, event):
                continue
            if event not in now.stored[at]:
                yield Violation(f"{at} has lost {event}", event)
            elif event.kind not in REQUESTS and (missing := event.topics - now.topics(at, event)):
                yield Violation(f"{at} does not have {event} in {missing}", event)


def must_reach(now: Snapshot, new: Event, old: Event, peer: Gateway, link: str) -> bool:
    """Whether the peer's request or version is due at its neighbor in the topic `link`, which stores `old`."""
    topics = now.topics(peer, new)
    if link == PRIVATE_TOPIC and link in topics:
        return True
    # A peer learns of a private copy only by accepting it from the private topic.
    if old.private != (link == PRIVATE_TOPIC) or (old.private and now.may_refuse(peer, old)):
        return False
    is_promised = new.origin == peer.name and not new.warned and new.id not in peer.dropped
    is_private = "private" in now.stored[peer][new]
    return bool(topics & PUBLIC_TOPICS) or (is_promised and (not is_private or old in new.known_targets))


def obsolete(now: Snapshot) -> Iterator[Violation]:
    """A request or newer version reaches every copy at a neighbor, as far as its audience allows."""
    for at in now.world.gateways:
        for old in now.stored[at]:
            for new in (new for new in now.world.events if obsoletes(new, old)):
                links = [(peer, link) for peer, link in now.links(at) if new in now.stored[peer]]
                peers = [peer for peer, link in links if must_reach(now, new, old, peer, link)]
                # A local copy of a version replaces only local ones.
                if new in now.stored[at] and (new.kind in REQUESTS or now.topics(at, new)):
                    yield Violation(f"{at} has both {old} and {new}", old, [at])
                elif peers and new in now.current and not now.may_refuse(at, new):
                    yield Violation(f"{at} has {old}, although {peers[0]} has {new}", old, [at, peers[0]])


def diverged(now: Snapshot) -> Iterator[Violation]:
    """Neighbors have the same events in a topic, apart from their present rules and the window."""
    for at in now.world.gateways:
        for event in (event for event in now.current if not now.may_lack(at, event)):
            for peer, topic in now.links(at):
                is_due = topic == PRIVATE_TOPIC or event.created_at > at.now() - WINDOW
                if is_due and event in now.inside[peer, topic] and event not in now.inside[at, topic]:
                    yield Violation(f"{at} lacks {event} in {topic}, where {peer} has it", event, [at, peer])
                    break


def incomplete(now: Snapshot) -> Iterator[Violation]:
    """A gateway has the events of followed authors from all public topics of its neighbors, of any age."""
    for at in now.world.gateways:
        for event in now.current:
            if now.follows(at, event) and event not in now.stored[at] and not now.may_lack(at, event):
                for peer, link in now.links(at):
                    topics = now.topics(peer, event) & now.earlier.topics(peer, event)
                    if link in PUBLIC_TOPICS and topics & PUBLIC_TOPICS:
                        yield Violation(f"{at} lacks the followed {event}, which {peer} has", event, [at, peer])
                        break


def untrue_status(world: World) -> Iterator[Violation]:
    """Runs `topic sync` everywhere. It may say "in sync" only if no difference lasts from before it until after it."""
    before, claims = Snapshot(world), []
    for at in world.all:
        for topic in at.topics:
            done = at.attempt("topic", "sync", topic)
            (at.home / f"sync-{topic}.txt").write_text(done.stdout + done.stderr)
            if "is in sync" in done.stdout and at not in world.old:
                claims.append((at, topic, Snapshot(world)))
    for at, topic, after in claims:
        for peer in (peer for peer in world.all if peer.id in before.neighbors[at][topic] & after.neighbors[at][topic]):
            first, second = (now.inside[at, topic] ^ now.inside[peer, topic] for now in (before, after))
            for event in list(first & second)[:1]:
                yield Violation(
                    f'{at} says "{topic} is in sync", but differs from {peer} in {event}', event, [at, peer]
                )


def misbehaved(world: World) -> Iterator[Violation]:
    """No gateway panics, or counts a protocol violation."""
    for at in world.all:
        world.save_metrics(at)
        yield from (Violation(f"{at}: {line}") for line in at.log.read_text().splitlines() if "panicked" in line)
    yield from map(Violation, world.counted_violations)


ALWAYS = [leaked, misplaced, unhidden]
EVENTUALLY = [lost, obsolete, diverged, incomplete]
Findings = dict[str, list[Violation]]
Subject = TypeVar("Subject")


def evaluate(checks: Sequence[Callable[[Subject], Iterator[Violation]]], subject: Subject) -> Findings:
    return {check.__name__: violations for check in checks if (violations := list(check(subject)))}


def await_agreement(world: World, earlier: Snapshot) -> Findings:
    deadline, found = time.monotonic() + AGREEMENT_TIMEOUT, {}
    while True:
        is_last, now = time.monotonic() > deadline, Snapshot(world, earlier)
        found.update(evaluate(ALWAYS, now))
        pending = evaluate(EVENTUALLY, now)
        if is_last or not pending:
            world.log("no agreement" if pending else "agreement")
            for event in {violation.event for some in (found | pending).values() for violation in some}:
                if event:
                    places = [f"{at} {sorted(now.topics(at, event))}" for at in world.all if event in now.stored[at]]
                    world.log(f"{event} is at: {', '.join(places)}", None, [event])
            return found | pending
        time.sleep(POLL_INTERVAL)


def verify(world: World) -> Findings:
    """Checks the healed gateways, first without `topic sync`."""
    earlier = Snapshot(world)
    # Gateways ask for followed authors every five minutes, and when the list changes.
    for at in world.gateways:
        publish_follows(world, at, Key(f"followed last at {at}"))
        world.log(f"ends with {at.rules}", at)
    found = await_agreement(world, earlier)
    agreed = not any(check.__name__ in found for check in EVENTUALLY)
    found |= evaluate([untrue_status], world)
    if agreed:
        for at in world.gateways:
            at.deferred.clear()
        found |= await_agreement(world, earlier)
    world.await_neighbors()
    return found | evaluate([misbehaved], world)
