"""The gateways and authors of one seed, and the record of what they did."""

import signal
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path

from faulty_relay import MAIL_PORT, UNLISTED_PORT, FaultyRelay
from gateways import Gateway, Key, wait_until
from model import DELETION, NOTE, PRIVATE_TOPIC, PROFILE, RELAY, SECOND_TOPIC, Event, Role, may_be_gone, obsoletes
from reports import Observation, Reading, Resolution, StatusReport, WaitReport
from tally import Tally
from tap import Tap
from web import FETCH, Web

# Name, owner and topics. The first is the admin of the private topic, and the last has little room.
GATEWAYS = [
    ("desktop", "alice", ["global", "cats", PRIVATE_TOPIC]),
    ("laptop", "bob", ["global", PRIVATE_TOPIC]),
    ("server", "carol", ["cats", "global", PRIVATE_TOPIC]),
    ("phone", "alice", ["cats"]),
    ("small", "dave", ["global"]),
]
GUESTS = ["gina", "hugo", "iris"]
AUTHORS = ["alice", "bob", "carol", "dave", *GUESTS]
# Users of the outside relay. The bridge has no reason to bring anything of the bystander.
POSTERS, REPLIERS, BYSTANDER = ["pam", "pete", "pia"], ["ray", "rita", "ron"], "ben"
RELAY_USERS = [*POSTERS, *REPLIERS, BYSTANDER]
# The guest of `topic allow`, and another author that writes only in private topics.
PHONE_GUEST, PRIVATE_AUTHOR = "guest", "quinn"
# The owner of the two gateways that the admin removes, a user with only a private relay list, and one under review.
FRIEND, MENTIONED, NEWCOMER = "fred", "mona", "nick"
# Two allowed keys, of which one never writes, and a stranger who comes through a tunnel.
ADMITTED, SILENT_FRIEND, VISITOR = "ada", "silas", "vera"
OTHER_USERS = [PHONE_GUEST, PRIVATE_AUTHOR, FRIEND, MENTIONED, NEWCOMER, Role.OWNER.value, Role.GUEST.value]
OTHER_USERS += [ADMITTED, SILENT_FRIEND, VISITOR]
SMALL_MAX_EVENTS = 12
# The size of each file, and how many of other members a gateway keeps.
FILE_BYTES, OTHERS_FILES = 15_000, 3


class World:
    def __init__(self, seed: int, folder: Path, binary: str, old: str | None):
        self.seed, self.folder, self.web = seed, folder, Web()
        self.keys = {name: Key(f"{seed}/{name}") for name in AUTHORS + RELAY_USERS + OTHER_USERS}
        self.gateways = [Gateway(number, *plan, binary, folder) for number, plan in enumerate(GATEWAYS)]
        for gateway in self.gateways:
            gateway.settings["relay.proxy_listen"] = f"127.0.0.1:{gateway.proxy_port}"
            gateway.settings["relay.phone_listen"] = f"127.0.0.1:{gateway.phone_port}"
            gateway.settings |= {"access.read": "open", "access.write": "open"}
            gateway.settings["files.others_bytes"] = str(OTHERS_FILES * FILE_BYTES)
        # An earlier release is only a neighbor: no operation chooses it, and the model does not apply to it.
        places = {len(GATEWAYS): ("old", "bob"), len(GATEWAYS) + 3: ("old2", "carol")}
        self.old = [Gateway(n, *who, ["global", PRIVATE_TOPIC], old, folder) for n, who in places.items() if old]
        # So are the two gateways of the person whom the admin removes. They keep running, and stay in `global`.
        names = {len(GATEWAYS) + 2: "friend", len(GATEWAYS) + 4: "friend2"}
        self.friends = [Gateway(n, name, FRIEND, ["global", PRIVATE_TOPIC], binary, folder) for n, name in names.items()]
        self.has_removed_friends = False
        # The private events that they may have: all but those that an informed member wrote.
        self.open_to_friends: set[str] = set()
        self.all = [*self.gateways, *self.old, *self.friends]
        self.admin, self.laptop, self.small = self.gateways[0], self.gateways[1], self.gateways[-1]
        self.relay = Gateway(len(GATEWAYS) + 1, RELAY, "", [RELAY], binary, folder)
        # Gateways reach the relay through the tap, and its users directly.
        self.tap = Tap(self.relay.port, folder / "relay-tap.log")
        self.relay_url = f"{self.tap.url}/topic/{RELAY}"
        self.unlisted = FaultyRelay(folder / "unlisted-relay.log", UNLISTED_PORT)
        self.mail_relay = FaultyRelay(folder / "mail-relay.log", MAIL_PORT)
        # Whether the members keep their mailboxes on between the operations that need them.
        self.keeps_mailboxes = False
        # The members of the second private topic. The first is its admin.
        self.club = [self.gateways[3], self.gateways[2]]
        self.bridge = self.gateways[2] if seed % 2 else self.admin
        self.bridged_topic = self.bridge.topics[0]
        # The sender has the outbox, and a stream with the faulty relay. Its owner writes at no other gateway.
        self.faulty, self.sender = FaultyRelay(folder / "faulty-relay.log"), self.gateways[2]
        self.sender.settings |= {"outbox.enabled": "true", "outbox.allow_private_relays": "true"}
        # The notes that the outbox must deliver, and those that were hidden before the stream could send them.
        self.outbox: set[Event] = set()
        self.hidden_unsent: set[Event] = set()
        # The owner's deletion requests, which the outbox must deliver unless they are private.
        self.outbox_requests: set[Event] = set()
        # The monotonic time at which each note of the outbox was acknowledged.
        self.queued_at: dict[Event, float] = {}
        # The notes that the relay was ever told to reject, and those whose failure the operator may have dismissed.
        self.rejected: set[Event] = set()
        self.dismissed: set[Event] = set()
        self.wait_reports: list[WaitReport] = []
        self.status_reports: list[StatusReport] = []
        self.resolutions: list[Resolution] = []
        self.room_ids: set[str] = set()
        self.readings: list[Reading] = []
        # By the name of the check that reads them.
        self.observations: defaultdict[str, list[Observation]] = defaultdict(list)
        self.small.evicted_kinds = [NOTE, DELETION]
        self.small.settings["retention"] = f"[{{ kinds = {self.small.evicted_kinds}, max_events = {SMALL_MAX_EVENTS} }}]"
        self.invite, self.admin_key, self.partitioned_at = "", "", 0.0
        # The earlier invites, newest first. A removal ends them.
        self.old_invites: list[str] = []
        self.tally = Tally()
        self.events: list[Event] = []
        # Each hash with the last private note that names it.
        self.files: dict[str, Event] = {}
        # The gateway that must keep each file. A lost machine ends that duty, and a recovered file renews it.
        self.keepers: dict[str, Gateway] = {}
        # Ids of events that enter no topic, so that the model leaves them out, and of the drafts for visitors.
        self.local: set[str] = set()
        self.drafts: set[str] = set()
        # Among them, the notes that a friend wrote after its removal. An uninformed member may pass them on.
        self.written_by_removed: set[str] = set()
        self.follows: dict[str, set[str]] = {gateway.owner: set() for gateway in self.gateways}
        self.last_created_at = dict.fromkeys(self.keys, 0)
        self.counted_violations: list[str] = []
        # Each event that a gateway had to keep around a restore: when that was, and whether it was stored.
        self.inventory: list[tuple[Gateway, Event, str, bool]] = []
        self.lines: list[tuple[str, Gateway | None, Sequence[Event]]] = []

    def log(self, text: str, gateway: Gateway | None = None, events: Sequence[Event] = ()) -> None:
        line = f"{time.strftime('%T', time.gmtime())} {gateway or 'all'}: {text}"
        self.lines.append((line, gateway, events))
        with (self.folder / "history.log").open("a") as file:
            print(line, file=file)

    def observe(self, check: str, holds: bool, text: str, event: Event | None = None) -> None:
        self.observations[check].append(Observation(holds, text, event))

    def history(self, event: Event | None, gateways: Sequence[Gateway]) -> list[str]:
        """Returns what happened to the event, its versions, requests and targets, its origin and these gateways."""
        if not event:
            return []
        related = {event, *(other for other in self.events if obsoletes(other, event) or obsoletes(event, other))}
        related |= {other for other in self.events if event.address and other.address == event.address}
        related |= {other for other in self.events if other is event.parent or other.parent is event}
        first = next(number for number, (_, _, events) in enumerate(self.lines) if related.intersection(events))
        return [
            line
            for line, at, events in self.lines[first:]
            if (related.intersection(events) if events else not at or at in gateways or at.name == event.origin)
        ]

    def start(self, gateway: Gateway) -> None:
        gateway.settings["relay.owners"] = self.keys[gateway.owner].public
        if peers := [f"{peer.id}@127.0.0.1:{peer.udp_port}" for peer in self.all if peer.id and peer is not gateway]:
            gateway.settings["discovery.peers"] = ",".join(peers)
        gateway.start()

    def stop(self, gateway: Gateway, how: signal.Signals) -> None:
        self.save_metrics(gateway)
        gateway.stop(how)
        # A profile follows a note only after the OK.
        gateway.due_context = [due for due in gateway.due_context if due[0].kind != PROFILE]

    def save_metrics(self, gateway: Gateway) -> None:
        """Saves the counters that a restart would reset."""
        self.counted_violations += [f"{gateway} counts {line}" for line in gateway.counted_violations()]

    def await_neighbors(self) -> None:
        def is_connected() -> bool:
            neighbors = {gateway.id: gateway.neighbors() for gateway in self.all}
            for topic in [*self.admin.topics, *self.club[0].extra_topics]:
                members = {gateway.id for gateway in self.all if topic in gateway.all_topics}
                reached = {self.club[0].id if topic == SECOND_TOPIC else self.admin.id}
                for _ in members:
                    links = [(a, b) for a in reached for b in neighbors[a][topic] if b in neighbors]
                    reached |= {b for a, b in links if a in neighbors[b].get(topic, ())}
                if reached != members:
                    return False
            return True

        wait_until(is_connected, "the members of each topic are connected", 1)
        self.log("connected")

    def await_same_members(self, at: Gateway) -> None:
        wait_until(lambda: at.members() == self.admin.members(), f"{at} and the admin list the same members")

    def renew_invite(self) -> None:
        self.old_invites[:0] = [self.invite] if self.invite else []
        self.invite = self.admin.run("topic", "invite", PRIVATE_TOPIC).strip()

    def is_informed(self, at: Gateway) -> bool:
        if not at.is_informed and PRIVATE_TOPIC in at.joined and self.has_removed_friends:
            members = at.members()
            at.is_informed = bool(members) and not any(friend.id in members for friend in self.friends)
        return at.is_informed

    def write(
        self, at: Gateway, author: str, kind: int, topic: str | None, tags: Iterable = (), text: str = "", age: int = 0
    ) -> Event:
        """Signs and records a new event. Without an age, it is its author's newest.

        Most private notes carry a file, and the notes of non-members name the latest of these.
        """
        if not age:
            self.last_created_at[author] = max(self.last_created_at[author] + 1, at.now())
        created_at = at.now() - age if age else self.last_created_at[author]
        name = f"{text}-{len(self.events)}"
        content = f"{FETCH}/{name}" if kind == NOTE else f'{{"name":"{name}"}}'
        digest = None
        gets_file = len(self.events) % 3 and author not in at.rules.banned and all(tag[0] != "x" for tag in tags)
        if kind == NOTE and topic == PRIVATE_TOPIC and gets_file:
            digest = at.upload(self.keys[author], name.encode().ljust(FILE_BYTES))
            tags = [*tags, ["x", digest]]
        elif kind == NOTE and PRIVATE_TOPIC not in at.topics:
            # An uploader who names a file in the second private topic shares it there.
            may_share = at in self.club and topic in (None, SECOND_TOPIC)
            foreign = [named for named, note in self.files.items() if not (may_share and note.author == author)]
            tags = [*tags, *(["x", named] for named in foreign[-2:])]
        signed = self.keys[author].sign(kind, created_at, tags, content)
        event = Event(signed, author, at.name, topic or at.topics[0])
        self.events.append(event)
        if digest:
            self.files[digest] = event
            self.keepers[digest] = at
        if not self.is_informed(at):
            self.open_to_friends.add(event.id)
        return event

    def publish(
        self, at: Gateway, author: str, kind: int, topic: str | None, tags: Iterable = (), text: str = "", age: int = 0
    ) -> Event:
        """Publishes a new event at the topic's URL, or on `/`."""
        event = self.write(at, author, kind, topic, tags, text, age)
        self.send(at, event, topic)
        return event

    def send(self, at: Gateway, event: Event, topic: str | None) -> str:
        """Returns the text of the OK."""
        login = None if topic or event.author == at.owner else self.keys[event.author]
        accepted, remark = at.publish(event.signed, topic, login)
        event.acknowledged |= accepted
        is_owners_note = event.author == at.owner and event.kind == NOTE
        if accepted and at is self.sender and is_owners_note and not topic and not event.private:
            self.outbox.add(event)
            self.queued_at[event] = time.monotonic()
        if accepted and at is self.sender and event.author == at.owner and event.kind == DELETION and not topic:
            self.outbox_requests.add(event)
        event.warned |= "does not reach all copies" in remark
        tags = [
            f"{name}={value[:8] if name == 'e' else value.split(':')[-1]}"
            for name in "ead"
            for value in event.tags(name)
        ]
        details = " ".join([event.signed["content"], *tags, f"{max(0, at.now() - event.created_at) // 3600} h old"])
        self.log(f"{event} {details} to {topic or '/'}: OK {accepted} {remark}", at, [event])
        may_refuse = at.rules.may_refuse(event, False) or event.kind in at.evicted_kinds
        assert accepted or may_refuse or may_be_gone(event, self.events), f"{at} refused {event}: {remark}"
        return remark
