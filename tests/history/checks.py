"""The guarantees. To add one, write a function that yields violations, and list it in ALWAYS or EVENTUALLY."""

from typing import Iterator

from gateways import Gateway
from losses import must_keep
from model import (
    ANSWERS,
    DELETION,
    LIVE_WINDOW,
    NOTE,
    POSTS,
    PRIVATE_TOPIC,
    PUBLIC_TOPICS,
    RELAY,
    REQUESTS,
    WINDOW,
    Event,
    allowed_topics,
    obsoletes,
    profiles,
)
from snapshot import Snapshot, Violation
from web import FETCH
from world import World


def leaked(now: Snapshot) -> Iterator[Violation]:
    """No outsider has a private event, or its id in any file, unless a user has named that id in public.

    The removed friend is an outsider for what informed members have written.
    """
    named = {id for event in now.world.events if not event.private for id in event.tags("e")}
    for at in [*now.world.gateways, now.world.relay, now.world.friend]:
        if PRIVATE_TOPIC not in at.topics:
            files = b"".join(file.read_bytes() for file in [at.log, *at.data.glob("*.db"), *at.data.glob("*.db-wal")])
            allowed = now.world.open_to_friend if at is now.world.friend else set()
            known = named | {id for event in now.world.events if event.id in allowed for id in event.tags("e")}
            for event in (event for event in now.world.events if event.private and event.id not in allowed):
                has_id = event.id.encode() in files or bytes.fromhex(event.id) in files
                if event in now.stored[at] or (has_id and event.id not in known):
                    yield Violation(f"{at} knows the private {event}", event, [at])


def leaked_file(now: Snapshot) -> Iterator[Violation]:
    """No outsider has or gets a private note's file, although its own notes name the hash."""
    world = now.world
    for at in (at for at in [*world.gateways, world.relay, world.friend] if PRIVATE_TOPIC not in at.topics):
        for digest, note in world.files.items():
            is_allowed = at is world.friend and note.id in world.open_to_friend
            if not is_allowed and (at.serves_file(digest) or at.has_file(digest)):
                yield Violation(f"{at} has the file of the private {note}", note, [at])


def missing_file(now: Snapshot) -> Iterator[Violation]:
    """A member serves the file of its note if a neighbor has both, unless one has paused or it hides the note."""
    members = [at for at in now.world.gateways if PRIVATE_TOPIC in at.topics and not at.membership()["paused"]]
    for digest, note in now.world.files.items():
        readers = [at for at in members if note in now.inside[at, PRIVATE_TOPIC] and note in now.current]
        sources = {at.id for at in readers if at.has_file(digest)}
        for at in readers:
            if note.id in at.rules.hidden:
                if note.origin != at.name and at.serves_file(digest):
                    yield Violation(f"{at} serves the file of the hidden {note}", note, [at])
            elif sources & {at.id, *now.neighbors[at][PRIVATE_TOPIC]} and not at.serves_file(digest):
                yield Violation(f"{at} does not serve the file of {note}", note, readers)


def obsolete_file(now: Snapshot) -> Iterator[Violation]:
    """A fetched file is deleted with its note. An upload may stay, if its note was refused or deleted at once."""
    for at in now.world.gateways:
        for digest, note in now.world.files.items():
            is_deleted = any(new.kind == DELETION and obsoletes(new, note) for new in now.stored[at])
            if is_deleted and note.origin != at.name and at.has_file(digest):
                yield Violation(f"{at} keeps the file of the deleted {note}", note, [at])


def leaked_by_plugin(now: Snapshot) -> Iterator[Violation]:
    """A plugin with HTTP cannot tell its server of a private note or a draft."""
    paths = set(now.world.web.paths)
    if "/draft" in paths:
        yield Violation("the HTTP server knows of a draft")
    for event in now.world.events:
        if event.private and event.signed["content"].removeprefix(FETCH) in paths:
            yield Violation(f"the HTTP server knows of the private {event}", event, [now.world.laptop])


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
        for event in must_keep(now.world, at):
            if event not in now.stored[at]:
                yield Violation(f"{at} has lost {event}", event)
            elif event.kind not in REQUESTS and (missing := event.topics - now.topics(at, event)):
                yield Violation(f"{at} does not have {event} in {missing}", event)


def lost_in_restore(now: Snapshot) -> Iterator[Violation]:
    """A gateway has its acknowledged events until a restore, and those of the backup right after it."""
    for at, event, when, is_stored in now.world.inventory:
        if not is_stored:
            yield Violation(f"{at} lacked {event} {when}", event)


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


def unrouted(now: Snapshot) -> Iterator[Violation]:
    """An answer on `/` enters the topics of its target, and a public profile those of the answer."""
    for at in now.world.gateways:
        for context, event, topic in at.due_context:
            is_due = event in now.inside[at, topic] and not now.may_skip(at, event) and not now.may_skip(at, context)
            if is_due and context not in now.inside[at, topic]:
                yield Violation(f"{context} has not followed {event} into {topic} at {at}", context, [at])


def without_context(now: Snapshot) -> Iterator[Violation]:
    """A member has the profiles and the parent of a recent post at any age, if a neighbor in the topic has them."""
    for at in now.world.gateways:
        for peer, topic in now.links(at):
            missing = (now.inside[peer, topic] - now.inside[at, topic]).intersection(now.current)
            for post in (e for e in now.inside[at, topic] if e.kind in POSTS and e.created_at > at.now() - WINDOW):
                for event in missing & {post.parent, *profiles(post, now.current)}:
                    if not now.may_lack(at, event) and event.id not in peer.rules.hidden:
                        yield Violation(f"{at} has {post} in {topic} without {event} of {peer}", event, [at, peer])


def unbridged(now: Snapshot) -> Iterator[Violation]:
    """Selected notes, their context and its deletions cross the bridge, in both directions."""
    at, relay = now.world.bridge, now.world.relay
    inside, outside = now.inside[at, now.world.bridged_topic], set(now.stored[relay])
    events = [event for event in now.current if event in inside | outside and not now.may_skip(at, event)]
    notes = {event for event in events if event.selected}
    posts = notes | {note.parent for note in notes if note.parent and note.parent in events}
    for event in events:
        if event.parent and event.parent in notes:
            is_live = event.created_at < event.parent.created_at + LIVE_WINDOW
            posts |= {event} if (is_live if event.origin == RELAY else event in inside) else set()
    for event in posts.union(*(profiles(post, events) for post in posts)):
        if event not in (inside if event.origin == RELAY else outside):
            yield Violation(f"{event} has not crossed the bridge", event, [at])
    for request in (event for event in events if event.kind in REQUESTS and event.created_at > at.now() - WINDOW):
        for old in inside if request.origin == RELAY else outside:
            if obsoletes(request, old):
                yield Violation(f"{request} has not crossed the bridge to delete {old}", old, [at])


def oversent(now: Snapshot) -> Iterator[Violation]:
    """The relay gets only the bridged topic's requests, its answers to the relay's events, and their profiles."""
    world = now.world
    events = [event for event in world.events if world.bridged_topic in allowed_topics(event, world.events)]
    answers = {event for event in events if event.parent and event.parent.origin == RELAY}
    allowed = answers.union(*(profiles(answer, events) for answer in answers))
    for event in now.stored[world.relay]:
        if event.origin != RELAY and event not in (events if event.kind in REQUESTS else allowed):
            yield Violation(f"the relay has the unrelated {event}", event, [world.bridge])


def incomplete_timeline(now: Snapshot) -> Iterator[Violation]:
    """A timeline has the recent posts of followed users of the relay, with their profiles."""
    for at in (at for at in now.world.gateways if at.has_timeline):
        events = [e for e in now.current if e.origin == RELAY and now.follows(at, e) and not now.may_skip(at, e)]
        posts = {event for event in events if event.kind in ANSWERS and event.created_at > at.now() - WINDOW}
        for event in posts.union(*(profiles(post, events) for post in posts)).difference(now.stored[at]):
            yield Violation(f"the timeline of {at} lacks {event}", event, [at])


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


ALWAYS = [leaked, leaked_file, leaked_by_plugin, misplaced, unhidden, oversent, lost_in_restore]
EVENTUALLY = [lost, obsolete, diverged, incomplete, unrouted, without_context, unbridged, incomplete_timeline]
EVENTUALLY += [missing_file, obsolete_file]
