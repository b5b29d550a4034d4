"""The state of all gateways at one time, which the checks read."""

from collections.abc import Iterator, Sequence
from typing import NamedTuple, Optional

from gateways import Gateway
from losses import may_evict
from model import FAULTY_RELAY, POSTS, PRIVATE_TOPICS, RELAY, Event, may_be_gone
from world import World


class Case(NamedTuple):
    """One subject of a check. The text describes the violation, and the history of the event and gateways follows."""

    holds: bool
    text: str
    event: Event | None = None
    gateways: Sequence[Gateway] = ()


class Snapshot:
    """What the gateways store, and how they are connected. `earlier` is from before the owners' last follows."""

    def __init__(self, world: World, earlier: Optional["Snapshot"] = None):
        self.world, self.earlier = world, earlier or self
        by_id = {event.id: event for event in world.events}
        self.stored = {
            at: {by_id[id]: line for id, line in at.export().items() if id not in world.local}
            for at in [*world.all, world.relay]
        }
        self.inside = {
            (at, topic): {by_id[id] for id in at.export("--topic", topic) if id not in world.written_by_removed}
            for at in world.all
            for topic in at.all_topics
        }
        self.neighbors = {at: at.neighbors() for at in world.all}
        self.current = [event for event in world.events if not may_be_gone(event, world.events)]

    def links(self, at: Gateway) -> Iterator[tuple[Gateway, str]]:
        """Yields each neighbor with each topic in which it is one."""
        return ((peer, t) for t in at.all_topics for peer in self.world.gateways if peer.id in self.neighbors[at][t])

    def topics(self, at: Gateway, event: Event) -> set[str]:
        return {topic for topic in at.all_topics if event in self.inside[at, topic]}

    def may_wait(self, at: Gateway, event: Event) -> bool:
        """Whether it is an answer whose private parent has not arrived."""
        return event.is_hinted and event.parent not in self.stored[at]

    def follows(self, at: Gateway, event: Event) -> bool:
        return event.author == at.owner or event.author in self.world.follows[at.owner]

    def may_refuse(self, at: Gateway, event: Event) -> bool:
        return event.id in at.deferred or at.rules.may_refuse(event, self.follows(at, event))

    def may_lack(self, at: Gateway, event: Event) -> bool:
        return self.may_refuse(at, event) or may_evict(at, event)

    def has_newer_version(self, at: Gateway, event: Event, topic: str) -> bool:
        versions = (other for other in self.inside[at, topic] if other.address and other.address == event.address)
        return any(version.created_at > event.created_at for version in versions)

    def may_replace(self, at: Gateway, event: Event, topic: str) -> bool:
        """Whether a newer private version replaces it, because the gateway gets it only from this private topic."""
        return topic in PRIVATE_TOPICS and event not in self.stored[at] and self.has_newer_version(at, event, topic)

    def may_skip(self, at: Gateway, event: Event) -> bool:
        """Whether a stream or the routing of context may have left it out."""
        return event.id in at.shown_again or self.may_withhold(at, event)

    def predates_stream(self, at: Gateway, event: Event) -> bool:
        """Whether another gateway has dated a post before this one's stream began, as with a clock that is behind."""
        is_from_peer = event.origin not in (at.name, RELAY, FAULTY_RELAY)
        return event.kind in POSTS and is_from_peer and event.created_at < at.sending_since

    def may_withhold(self, at: Gateway, event: Event) -> bool:
        """Whether a stream that selects it need not send it."""
        may_be_kept_back = event.id in at.refused and event.origin not in (RELAY, FAULTY_RELAY)
        is_excluded = may_be_kept_back or event.id in at.rules.hidden
        return event not in self.current or is_excluded or self.may_lack(at, event)
