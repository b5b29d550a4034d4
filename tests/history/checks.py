"""The guarantees. To add one, write a function that yields a case for each subject, and list it at the end."""

from collections.abc import Iterator

from gateways import Gateway
from losses import must_keep
from model import (
    ANSWERS,
    DELETION,
    LIVE_WINDOW,
    NOTE,
    POSTS,
    PRIVATE_TOPIC,
    PRIVATE_TOPICS,
    PUBLIC_TOPICS,
    RELAY,
    REQUESTS,
    SECOND_TOPIC,
    WINDOW,
    Event,
    allowed_topics,
    obsoletes,
    profiles,
)
from snapshot import Case, Snapshot
from web import FETCH
from world import World


def private_events_at(now: Snapshot, at: Gateway, topic: str, allowed: set[str]) -> Iterator[Case]:
    files = b"".join(file.read_bytes() for file in [at.log, *at.data.glob("*.db"), *at.data.glob("*.db-wal")])
    events = now.world.events
    named = {id for event in events if not event.private or event.id in allowed for id in event.tags("e")}
    for event in (e for e in events if e.private and topic in allowed_topics(e, events) and e.id not in allowed):
        has_id = event.id.encode() in files or bytes.fromhex(event.id) in files
        knows = event in now.stored[at] or (has_id and event.id not in named)
        yield Case(not knows, f"{at} knows the private {event}", event, [at])


def leaked(now: Snapshot) -> Iterator[Case]:
    """No outsider has a private event, or its id in any file, unless a user has named that id in public, or there."""
    world = now.world
    for at in [*world.gateways, world.relay]:
        for topic in PRIVATE_TOPICS.difference(at.all_topics):
            yield from private_events_at(now, at, topic, {e.id for e in world.events if e.origin == at.name})


def leaked_to_removed(now: Snapshot) -> Iterator[Case]:
    """The removed friends are outsiders for what informed members have written."""
    for at in now.world.friends if now.world.has_removed_friends else []:
        yield from private_events_at(now, at, PRIVATE_TOPIC, now.world.open_to_friends)


def leaked_file(now: Snapshot) -> Iterator[Case]:
    """No outsider has or gets a private note's file, although its own notes name the hash."""
    world = now.world
    for at in (at for at in [*world.gateways, world.relay, *world.friends] if PRIVATE_TOPIC not in at.topics):
        for digest, note in world.files.items():
            if at not in world.friends or note.id not in world.open_to_friends:
                has_file = at.serves_file(digest) or at.has_file(digest)
                yield Case(not has_file, f"{at} has the file of the private {note}", note, [at])


def files_and_readers(now: Snapshot) -> Iterator[tuple[str, Event, list[Gateway]]]:
    """Yields the file of each current note, with the members that have the note and have not paused."""
    members = [at for at in now.world.gateways if PRIVATE_TOPIC in at.topics and not at.membership()["paused"]]
    for digest, note in now.world.files.items():
        if note in now.current:
            yield digest, note, [at for at in members if note in now.inside[at, PRIVATE_TOPIC]]


def missing_file(now: Snapshot) -> Iterator[Case]:
    """A member serves the file of its note if a neighbor has both, unless it hides the note."""
    for digest, note, readers in files_and_readers(now):
        sources = {at.id for at in readers if at.has_file(digest)}
        for at in readers:
            if note.id not in at.rules.hidden and sources & {at.id, *now.neighbors[at][PRIVATE_TOPIC]}:
                yield Case(at.serves_file(digest), f"{at} does not serve the file of {note}", note, readers)


def lost_file(now: Snapshot) -> Iterator[Case]:
    """While its note exists, a file stays where it was acknowledged, unless the operator has removed the note there."""
    for digest, at in now.world.keepers.items():
        note = now.world.files[digest]
        is_due = at in now.world.gateways and note.acknowledged and note in now.current
        if is_due and note.id not in at.refused and any(note in stored for stored in now.stored.values()):
            yield Case(at.has_file(digest) or now.may_lack(at, note), f"{at} has lost the file of {note}", note, [at])


def hidden_file(now: Snapshot) -> Iterator[Case]:
    """A member does not serve the fetched file of a note that it hides."""
    for digest, note, readers in files_and_readers(now):
        for at in readers:
            if note.id in at.rules.hidden and note.origin != at.name:
                yield Case(not at.serves_file(digest), f"{at} serves the file of the hidden {note}", note, [at])


def obsolete_file(now: Snapshot) -> Iterator[Case]:
    """A fetched file is deleted with its note. An upload may stay, if it has a claim left."""
    for at in (at for at in now.world.gateways if PRIVATE_TOPIC in at.topics):
        for digest, note in now.world.files.items():
            if note.origin != at.name and any(new.kind == DELETION and obsoletes(new, note) for new in now.stored[at]):
                yield Case(not at.has_file(digest), f"{at} keeps the file of the deleted {note}", note, [at])


def leaked_by_plugin(now: Snapshot) -> Iterator[Case]:
    """A plugin with HTTP cannot tell its server of a private note or a draft."""
    # Without a request, the plugin was never installed.
    if not (paths := set(now.world.web.paths)):
        return
    if now.world.drafts:
        yield Case("/draft" not in paths, "the HTTP server knows of a draft")
    for event in (event for event in now.world.events if event.private and event.kind == NOTE):
        path = event.signed["content"].removeprefix(FETCH)
        yield Case(path not in paths, f"the HTTP server knows of the private {event}", event, [now.world.laptop])


def misplaced(now: Snapshot) -> Iterator[Case]:
    """No event is in a topic that it was not meant for."""
    # An earlier release places requests and versions by its own rules.
    for event in (event for event in now.world.events if not now.world.old or event.kind == NOTE):
        allowed = allowed_topics(event, now.world.events)
        wrong = {at: topics for at in now.world.gateways if (topics := now.topics(at, event) - allowed)}
        yield Case(not wrong, f"{event} is in {set().union(*wrong.values())}", event, list(wrong))


def unhidden(now: Snapshot) -> Iterator[Case]:
    """Clients get nothing that the operator has hidden."""
    for at in now.world.gateways:
        # A filter without ids and authors causes no lookup.
        at.query({"limit": 5000})
        for event in now.world.events:
            is_shown = event.id in at.shown_while_hidden
            if is_shown or (event.id in at.rules.hidden and event in now.stored[at]):
                yield Case(not is_shown, f"{at} has shown the hidden {event}", event, [at])


def unindexed(now: Snapshot) -> Iterator[Case]:
    """Clients find notes by their tags, also the newest ones, whose index a kill or a restore has taken."""
    for at in now.world.gateways:
        for letter in "epqt":
            notes = [event for event in now.stored[at] if event.kind == NOTE and event.tags(letter)]
            if not notes:
                continue
            by_id = {"ids": [note.id for note in notes]}
            by_tag = {f"#{letter}": sorted({note.tags(letter)[-1] for note in notes})}
            # A note may be removed meanwhile.
            before, found, after = at.count(by_id, by_tag, by_id)
            yield Case(found >= min(before, after), f"{at} finds {found} of {after} notes by #{letter}", None, [at])


def lost(now: Snapshot) -> Iterator[Case]:
    """An acknowledged event stays at its gateway, in its topics. So a public version outlives private ones."""
    for at in now.world.gateways:
        for event in must_keep(now.world, at):
            if event not in now.stored[at]:
                yield Case(False, f"{at} has lost {event}", event)
            else:
                is_unplaced = event.kind in REQUESTS or now.may_wait(at, event)
                missing = set() if is_unplaced else event.topics - now.topics(at, event)
                yield Case(not missing, f"{at} does not have {event} in {missing}", event)


def lost_in_restore(now: Snapshot) -> Iterator[Case]:
    """A gateway has its acknowledged events until a restore, and those of the backup right after it."""
    for at, event, when, is_stored in now.world.inventory:
        yield Case(is_stored, f"{at} lacked {event} {when}", event)


def must_reach(now: Snapshot, new: Event, old: Event, peer: Gateway, link: str) -> bool:
    """Whether the peer's request or version is due at its neighbor in the topic `link`, if that stores `old`."""
    topics = now.topics(peer, new)
    if link == SECOND_TOPIC:
        return link in topics
    if link == PRIVATE_TOPIC and link in topics:
        return True
    # A peer learns of a private copy only by accepting it from the private topic.
    if old.private != (link == PRIVATE_TOPIC) or (old.private and now.may_refuse(peer, old)):
        return False
    is_promised = new.origin == peer.name and not new.warned and new.id not in peer.dropped
    is_private = "private" in now.stored[peer][new]
    return bool(topics & PUBLIC_TOPICS) or (is_promised and (not is_private or old in new.known_targets))


def successions(now: Snapshot) -> Iterator[tuple[Gateway, Event, Event]]:
    """Yields each gateway with each obsolete event of its store or its topics, and with what makes that obsolete."""
    pairs = [(old, new) for old in now.world.events for new in now.world.events if obsoletes(new, old)]
    for at in now.world.gateways:
        yield from ((at, old, new) for old, new in pairs if old in now.stored[at] or old.topics & at.joined)


def unapplied(now: Snapshot) -> Iterator[Case]:
    """No gateway has an event together with its deletion request or newer version."""
    for at, old, new in successions(now):
        # A local copy of a version replaces only local ones.
        if new in now.stored[at] and (new.kind in REQUESTS or now.topics(at, new)):
            yield Case(old not in now.stored[at], f"{at} has both {old} and {new}", old, [at])


def obsolete(now: Snapshot) -> Iterator[Case]:
    """A request or newer version reaches every copy at a neighbor, as far as its audience allows."""
    for at, old, new in successions(now):
        links = [(peer, link) for peer, link in now.links(at) if new in now.stored[peer]]
        peers = [peer for peer, link in links if must_reach(now, new, old, peer, link)]
        if peers and new in now.current and not now.may_refuse(at, new):
            yield Case(old not in now.stored[at], f"{at} has {old}, although {peers[0]} has {new}", old, [at, peers[0]])


def diverged(now: Snapshot) -> Iterator[Case]:
    """Neighbors have the same events in a topic, apart from their present rules and the window."""
    for at in now.world.gateways:
        for event in (event for event in now.current if not now.may_lack(at, event)):
            sources = {topic: peer for peer, topic in now.links(at) if event in now.inside[peer, topic]}
            for topic, peer in sources.items():
                is_due = topic in PRIVATE_TOPICS or event.created_at > at.now() - WINDOW
                if is_due and not now.may_replace(at, event, topic):
                    text = f"{at} lacks {event} in {topic}, where {peer} has it"
                    yield Case(event in now.inside[at, topic], text, event, [at, peer])


def incomplete(now: Snapshot) -> Iterator[Case]:
    """A gateway has the events of followed authors from all public topics of its neighbors, of any age."""
    for at in now.world.gateways:
        for event in (event for event in now.current if now.follows(at, event) and not now.may_lack(at, event)):
            for peer, link in now.links(at):
                # A copy from a private topic stays private, although a neighbor lists it.
                if any(now.may_replace(at, event, topic) for topic in now.topics(peer, event) & set(at.all_topics)):
                    continue
                topics = now.topics(peer, event) & now.earlier.topics(peer, event)
                if link in PUBLIC_TOPICS and topics & PUBLIC_TOPICS:
                    text = f"{at} lacks the followed {event}, which {peer} has"
                    yield Case(event in now.stored[at], text, event, [at, peer])
                    break


def unrouted(now: Snapshot) -> Iterator[Case]:
    """An answer on `/` enters the topics of its target, and a public profile those of the answer without a newer one."""
    for at in now.world.gateways:
        for context, event, topic in at.due_context:
            if now.has_newer_version(at, context, topic):
                continue
            if event in now.inside[at, topic] and not now.may_skip(at, event) and not now.may_skip(at, context):
                text = f"{context} has not followed {event} into {topic} at {at}"
                yield Case(context in now.inside[at, topic], text, context, [at])


def without_context(now: Snapshot) -> Iterator[Case]:
    """A member has the profiles and the parent of a recent post at any age, if a neighbor in the topic has them."""
    for at in now.world.gateways:
        for peer, topic in now.links(at):
            offered = now.inside[peer, topic].intersection(now.current)
            for post in (e for e in now.inside[at, topic] if e.kind in POSTS and e.created_at > at.now() - WINDOW):
                for event in offered & {post.parent, *profiles(post, now.current)}:
                    may_lack = now.may_lack(at, event) or now.may_replace(at, event, topic)
                    if not may_lack and event.id not in peer.rules.hidden:
                        text = f"{at} has {post} in {topic} without {event} of {peer}"
                        yield Case(event in now.inside[at, topic], text, event, [at, peer])


def at_bridge(now: Snapshot) -> tuple[set[Event], set[Event], list[Event]]:
    """Returns the events of the bridged topic, those of the relay, and those of both that the bridge may not skip."""
    at = now.world.bridge
    inside, outside = now.inside[at, now.world.bridged_topic], set(now.stored[now.world.relay])
    return inside, outside, [e for e in now.current if (e in inside or e in outside) and not now.may_skip(at, e)]


def crossings(now: Snapshot, is_down: bool) -> Iterator[Case]:
    inside, outside, events = at_bridge(now)
    notes = {event for event in events if event.selected}
    posts = notes | {note.parent for note in notes if note.parent and note.parent in events}
    for event in events:
        if event.parent and event.parent in notes:
            is_live = event.created_at < event.parent.created_at + LIVE_WINDOW
            posts |= {event} if (is_live if event.origin == RELAY else event in inside) else set()
    posts = {post for post in posts if not now.predates_stream(now.world.bridge, post)}
    for event in posts.union(*(profiles(post, events) for post in posts)):
        if (event.origin == RELAY) == is_down:
            has_crossed = event in (inside if is_down else outside)
            yield Case(has_crossed, f"{event} has not crossed the bridge", event, [now.world.bridge])


def unbridged_down(now: Snapshot) -> Iterator[Case]:
    """The relay's selected notes and their context reach the bridged topic."""
    return crossings(now, is_down=True)


def unbridged_up(now: Snapshot) -> Iterator[Case]:
    """The bridged topic's answers to selected notes, and their profiles, reach the relay."""
    return crossings(now, is_down=False)


def unbridged_deletion(now: Snapshot) -> Iterator[Case]:
    """Deletion requests cross the bridge, in both directions."""
    at, (inside, outside, events) = now.world.bridge, at_bridge(now)
    for request in (event for event in events if event.kind in REQUESTS and event.created_at > at.now() - WINDOW):
        other_side = inside if request.origin == RELAY else outside
        for old in (old for old in now.world.events if obsoletes(request, old)):
            if old in other_side or old.selected or (old.parent and old.parent.selected):
                yield Case(old not in other_side, f"{request} has not crossed the bridge to delete {old}", old, [at])


def oversent(now: Snapshot) -> Iterator[Case]:
    """The relay gets only the bridged topic's requests, its answers to the relay's events, and their profiles."""
    world = now.world
    events = [event for event in world.events if world.bridged_topic in allowed_topics(event, world.events)]
    answers = {event for event in events if event.parent and event.parent.origin == RELAY}
    allowed = answers.union(*(profiles(answer, events) for answer in answers))
    for event in (event for event in now.stored[world.relay] if event.origin != RELAY):
        is_related = event in (events if event.kind in REQUESTS else allowed)
        yield Case(is_related, f"the relay has the unrelated {event}", event, [world.bridge])


def incomplete_timeline(now: Snapshot) -> Iterator[Case]:
    """A timeline has the recent posts of followed users of the relay, with their profiles and what they quote."""
    for at in (at for at in now.world.gateways if at.has_timeline):
        events = [e for e in now.current if e.origin == RELAY and now.follows(at, e) and not now.may_skip(at, e)]
        posts = {event for event in events if event.kind in ANSWERS and event.created_at > at.now() - WINDOW}
        quoted_ids = {id for post in posts for id in post.tags("q")}
        quoted = {event for event in now.current if event.id in quoted_ids and not now.may_skip(at, event)}
        for event in posts.union(quoted, *(profiles(post, events) for post in posts)):
            yield Case(event in now.stored[at], f"the timeline of {at} lacks {event}", event, [at])


def untrue_status(world: World) -> Iterator[Case]:
    """Runs `topic sync` everywhere. It may say "in sync" only if no difference lasts from before it until after it."""
    before = Snapshot(world)
    for at in world.all:
        for topic in at.all_topics:
            done = at.attempt("topic", "sync", topic)
            (at.home / f"sync-{topic}.txt").write_text(done.stdout + done.stderr)
            if "is in sync" not in done.stdout or at in world.old:
                continue
            for digest, note in world.files.items():
                if topic == PRIVATE_TOPIC and note in before.inside[at, topic] and note in before.current:
                    yield Case(at.has_file(digest), f'{at} says "{topic} is in sync" without the file of {note}', note)
            neighbors, ids = before.neighbors[at][topic] & at.neighbors()[topic], at.export("--topic", topic).keys()
            for peer in (peer for peer in world.all if peer.id in neighbors and topic in peer.all_topics):
                first = before.inside[at, topic] ^ before.inside[peer, topic]
                second = ids ^ peer.export("--topic", topic).keys()
                event = next((event for event in first if event.id in second), None)
                text = f'{at} says "{topic} is in sync", but differs from {peer} in {event}'
                yield Case(not event, text, event, [at, peer])


def misbehaved(world: World) -> Iterator[Case]:
    """No gateway panics, or counts a protocol violation."""
    for at in world.all:
        world.save_metrics(at)
        panics = [line for line in at.log.read_text().splitlines() if "panicked" in line]
        yield Case(not panics, f"{at}: {panics}")
    yield from (Case(False, text) for text in world.counted_violations)


ALWAYS = [leaked, leaked_to_removed, leaked_file, leaked_by_plugin, misplaced, unhidden, oversent, lost_in_restore]
ALWAYS += [lost_file, unindexed]
EVENTUALLY = [lost, unapplied, obsolete, diverged, incomplete, unrouted, without_context, incomplete_timeline]
EVENTUALLY += [unbridged_down, unbridged_up, unbridged_deletion]
EVENTUALLY_FILES = [missing_file, hidden_file, obsolete_file]
