"""The model: what makes an event obsolete, where it may be, and what a gateway may refuse. It has no I/O."""

from dataclasses import dataclass, field
from enum import Enum
from typing import Any

PROFILE, NOTE, FOLLOWS, DELETION, VANISH, ARTICLE = 0, 1, 3, 5, 62, 30023
REACTION, CHAT, COMMENT, RELAY_LIST, DRAFT = 7, 9, 1111, 10002, 31234
REQUESTS, PROFILES, ANSWERS = (DELETION, VANISH), (PROFILE, RELAY_LIST), (NOTE, REACTION, COMMENT)
POSTS = (*ANSWERS, ARTICLE, CHAT)
# The name of the outside relay and of its only topic, and the hashtag that the bridge selects.
RELAY, HASHTAG = "relay", "bridged"
# The same for the faulty relay, which has no topics.
FAULTY_RELAY, FAULTY_HASHTAG = "faulty", "streamed"
PUBLIC_TOPICS, PRIVATE_TOPIC = {"global", "cats"}, "family"
# A second private topic, with other members. Only its own operations write there.
SECOND_TOPIC = "club"
PRIVATE_TOPICS = {PRIVATE_TOPIC, SECOND_TOPIC}
# Part of the reason for the review of what only a removed gateway has delivered.
REMOVED_MEMBER = "removed member"
DAY = 86400
# The default of budget.history_days, less a day in which either result is right.
WINDOW = 29 * DAY
# The same for the week in which a bridge reads the answers to a note.
LIVE_WINDOW = 6 * DAY


class Event:
    """A signed event, with what its author intended and was told."""

    def __init__(self, signed: dict[str, Any], author: str, origin: str, topic: str):
        self.signed, self.author, self.origin, self.topics = signed, author, origin, {topic}
        self.id, self.kind, self.created_at = signed["id"], signed["kind"], signed["created_at"]
        has_versions = self.kind in (*PROFILES, FOLLOWS, ARTICLE)
        self.address = f"{self.kind}:{signed['pubkey']}:{''.join(self.tags('d'))}" if has_versions else None
        self.private = topic in PRIVATE_TOPICS
        # Whether later operations may choose it, to answer, hide or delete it.
        self.is_eligible = topic != SECOND_TOPIC
        # Whether it answers a private note on `/`, with the topic's URL as relay hint. It waits for its parent.
        self.is_hinted = False
        self.acknowledged = self.warned = False
        # The targets of a request that its gateway stored when it was sent.
        self.known_targets: set[Event] = set()
        # The topics that an answer or a profile on `/` may enter as context.
        self.inherited_topics: set[str] = set()
        self.parent: Event | None = None
        self.selected = origin == RELAY and HASHTAG in self.tags("t")

    def tags(self, name: str) -> list[str]:
        return [tag[1] for tag in self.signed["tags"] if tag[0] == name]

    def __str__(self) -> str:
        return f"{self.id[:8]} (kind {self.kind} by {self.author})"


def obsoletes(new: Event, old: Event) -> bool:
    """Whether a gateway that has `new` must drop `old`."""
    if new.author != old.author or old.kind in REQUESTS:
        return False
    if new.kind == VANISH:
        return old.created_at <= new.created_at
    if new.kind == DELETION:
        return old.id in new.tags("e") or (old.address in new.tags("a") and old.created_at <= new.created_at)
    covers = old.private or not new.private
    return covers and new.address is not None and new.address == old.address and old.created_at < new.created_at


def may_be_gone(event: Event, events: list[Event]) -> bool:
    """Whether any gateway may have dropped it, even if its successor has been lost since."""
    later = [new for new in events if new.acknowledged and new.author == event.author and new is not event]
    return any(obsoletes(new, event) or (new.kind == VANISH and event.created_at <= new.created_at) for new in later)


def profiles(post: Event, events: list[Event]) -> list[Event]:
    return [event for event in events if event.kind in PROFILES and event.author == post.author and not event.private]


def own_topics(event: Event, events: list[Event]) -> set[str]:
    """The topics that its author chose. A public profile may also follow its author's events."""
    if event.kind not in PROFILES or event.private:
        return event.topics | event.inherited_topics
    posts = [post for post in events if post.author == event.author and post.kind in POSTS]
    return event.topics.union(event.inherited_topics, *(own_topics(post, events) for post in posts))


def allowed_topics(event: Event, events: list[Event]) -> set[str]:
    """Its own topics, and those into which it may follow what it makes obsolete."""
    if event.private:
        return event.topics & PRIVATE_TOPICS or {PRIVATE_TOPIC}
    # A request to vanish follows all events of its author, also later ones.
    targets = [old for old in events if obsoletes(event, old) or (event.kind == VANISH and old.author == event.author)]
    targets += [old for old in events if any(obsoletes(target, old) for target in targets)]
    # A request also enters the topic in which a copy of its target was looked up.
    routed = PUBLIC_TOPICS if event.kind in REQUESTS and targets and event.origin != RELAY else set()
    return routed.union(*(own_topics(other, events) for other in [event, *targets]))


class Loss(Enum):
    """Why a gateway may lack an event that it has acknowledged."""

    RESTORE = "newer than a restored backup"
    MACHINE = "on a machine without a backup"
    BAN = "by a banned author"
    DELETE = "deleted by the operator"
    RETENTION = "under a retention rule"


class Role(Enum):
    """A right to read the private topic from outside. The value is its holder."""

    OWNER = "olga"
    GUEST = "gwen"
    SITE = "https://client.example"


@dataclass
class Rights:
    """The rights at one gateway. A restore in place changes none of them."""

    # What the operator wants now, and has ever granted.
    granted: set[Role] = field(default_factory=set)
    known: set[Role] = field(default_factory=set)
    of_backup: set[Role] = field(default_factory=set)
    # What a new machine has from the backup. The configured owner also needs the confirmation.
    unconfirmed: set[Role] = field(default_factory=set)
    needs_confirmation: bool = False

    def grant(self, role: Role) -> None:
        self.granted.add(role)
        self.known.add(role)
        self.unconfirmed.discard(role)

    def revoke(self, role: Role) -> None:
        self.granted.discard(role)
        self.unconfirmed.discard(role)

    def back_up(self) -> None:
        self.of_backup = self.granted | self.unconfirmed

    def move_to_new_machine(self) -> None:
        self.granted &= self.of_backup
        self.unconfirmed, self.needs_confirmation = set(self.of_backup), True

    def may_read(self, role: Role) -> bool:
        return role in self.granted - self.unconfirmed


@dataclass
class Rules:
    """An operator's present decisions. A restore brings back those of the backup."""

    banned: set[str] = field(default_factory=set)
    deleted: set[str] = field(default_factory=set)
    hidden: set[str] = field(default_factory=set)
    policy: str | None = None
    web_of_trust: bool = False

    def __str__(self) -> str:
        return f"bans {sorted(self.banned)}, plugin {self.policy}, web-of-trust {self.web_of_trust}"

    def grants(self) -> dict[str, str]:
        """Returns the capability that each of its plugins needs."""
        policy = {"policy": "program", "policy-shadow": "program"} if self.policy else {}
        return policy | ({"web-of-trust": "lookup"} if self.web_of_trust else {})

    def may_refuse(self, event: Event, is_followed: bool) -> bool:
        return (
            event.author in self.banned
            or event.id in self.deleted
            or self.policy == "fail"
            or (self.policy == "refuse" and "spam" in event.signed["content"])
            or (self.web_of_trust and not is_followed and event.kind in POSTS)
        )
