"""What a gateway has said about its problems and waiting events, beside what was true at that time."""

from dataclasses import dataclass, field
from typing import Any, NamedTuple

from gateways import Gateway
from model import Event, Role

Json = dict[str, Any]


class Problem(NamedTuple):
    code: str
    subject: str
    severity: str


class Location(NamedTuple):
    """The result of `where --json`. The reply is empty if the command has failed."""

    reply: Json
    error: str

    def queues(self) -> set[str]:
        return {wait["queue"] for wait in self.reply.get("waits", [])}

    def failure(self, url: str) -> str | None:
        """Returns why the delivery to this relay has failed for good."""
        failed = (sent for sent in self.reply.get("deliveries", []) if sent["state"] == "failed")
        return next((sent["detail"] for sent in failed if sent["to"].rstrip("/") == url), None)

    def __str__(self) -> str:
        shown = {key: self.reply.get(key) for key in ("waits", "deliveries", "streams", "local")}
        return str(shown) if self.reply else self.error.strip()


@dataclass
class WaitReport:
    """The gateway's explanations for acknowledged events that were missing somewhere, before and after it gave them."""

    at: Gateway
    time: str
    # The replies of `waiting --json`, before and after those of `where`.
    lists: list[Json] = field(default_factory=list)
    locations: dict[str, Location] = field(default_factory=dict)
    problems: set[Problem] = field(default_factory=set)
    # Missing in a topic of the gateway, and held for a plugin's job.
    unshared: list[Event] = field(default_factory=list)
    held: list[Event] = field(default_factory=list)
    # Missing at the faulty relay: notes for the outbox, and notes for the stream.
    undelivered: list[Event] = field(default_factory=list)
    unsent: list[Event] = field(default_factory=list)
    # Those of them for which the gateway has had time to list a problem, and those that it need not send.
    overdue: set[Event] = field(default_factory=set)
    excused: set[Event] = field(default_factory=set)

    def __str__(self) -> str:
        return f"{self.at} at {self.time}"


@dataclass
class StatusReport:
    """The problems in each place that shows them, while `problem list` has not changed."""

    at: Gateway
    time: str
    problems: set[Problem]
    places: dict[str, set[Problem]]
    # That of `status --check`.
    exit_code: int

    def __str__(self) -> str:
        return f"{self.at} at {self.time}"


class Reading(NamedTuple):
    """The notes that the holder of a present or former right has read, right after the owner wrote a private one."""

    at: Gateway
    role: Role
    when: str
    may_read: bool
    note: Event
    ids: set[str]

    def __str__(self) -> str:
        return f"the {self.role.name.lower()} of {self.at}, {self.when},"


class Observation(NamedTuple):
    """A fact that only an operation can see, because later ones change it. The text describes the violation."""

    holds: bool
    text: str
    event: Event | None = None


@dataclass
class Resolution:
    """A `problem retry` or `problem dismiss` for notes whose delivery had failed."""

    verb: str
    notes: set[Event]
    exit_code: int
    # What the command should have ended, but has not.
    remaining: list[str]
