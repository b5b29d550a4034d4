"""What users and operators do, and the faults. To add an operation, write a function with `@operation(weight)`.

An operation gets a running gateway. Its choices depend only on the dice and on earlier choices, never on a gateway's
answers, so that a seed always has the same operations. It records in the model what the checks must know, and
returns whether it took effect. It also needs a place in `sequences.py`.
"""

import json
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterable
from copy import deepcopy
from pathlib import Path
from random import Random

import losses
import rights
from gateways import Gateway, Key, separate, wait_until
from model import (
    ANSWERS,
    ARTICLE,
    DAY,
    DELETION,
    DRAFT,
    FOLLOWS,
    HASHTAG,
    NOTE,
    PRIVATE_TOPIC,
    PROFILE,
    PUBLIC_TOPICS,
    RELAY,
    RELAY_LIST,
    REQUESTS,
    SECOND_TOPIC,
    VANISH,
    Event,
    Loss,
    Role,
    allowed_topics,
    obsoletes,
    profiles,
)
from web import FETCH
from world import AUTHORS, BYSTANDER, GUESTS, POSTERS, RELAY_USERS, REPLIERS, World

STEP_INTERVAL = 0.15
# Events on `/` wait two seconds for a private copy.
SHARING_DELAY = 3

Operation = Callable[[World, Gateway, Random], bool]
# Seconds until connections have timed out, and their peers are dialed only in turns.
LONG_PARTITION = 50
OPERATIONS: dict[str, tuple[Operation, float]] = {}


def operation(weight: float) -> Callable[[Operation], Operation]:
    def register(function: Operation) -> Operation:
        OPERATIONS[function.__name__] = function, weight
        return function

    return register


def begin(world: World) -> None:
    dice = Random(world.seed)
    world.tally.operations.update(dict.fromkeys(OPERATIONS, 0))
    for gateway in world.gateways[::2]:
        gateway.create_earlier_database()
    separate([], [])
    for gateway in world.all:
        world.start(gateway)
        if gateway is world.admin:
            gateway.run("topic", "create", PRIVATE_TOPIC, "--private")
            gateway.joined.add(PRIVATE_TOPIC)
            world.renew_invite()
            world.admin_key = gateway.run("topic", "export-admin", PRIVATE_TOPIC).strip()
        elif gateway in world.friends:
            gateway.run("topic", "join", world.admin.run("topic", "invite", PRIVATE_TOPIC, "--for", gateway).strip())
            gateway.joined.add(PRIVATE_TOPIC)
        rejoin(world, gateway, dice)
    world.await_neighbors()
    for friend in world.friends:
        world.await_same_members(friend)
    # Unlike the first invite, this one has the friends' addresses.
    world.renew_invite()
    add_bridge(world, dice)
    for gateway in world.gateways:
        follow(world, gateway, dice)
        backup(world, gateway, dice)


def perform(world: World, step: int, without: list[str]) -> None:
    dice, ends_at = Random(f"{world.seed}/{step}"), time.monotonic() + STEP_INTERVAL
    gateway = dice.choice(world.gateways)
    functions, weights = zip(*OPERATIONS.values())
    function = dice.choices(functions, weights)[0]
    if gateway.state != "up":
        if dice.random() < 0.25:
            revive(world, gateway)
    elif function.__name__ not in without:
        apply(world, function, gateway, dice)
    time.sleep(max(0, ends_at - time.monotonic()))


def apply(world: World, function: Operation, at: Gateway, dice: Random) -> None:
    world.tally.operations[function.__name__] += function(world, at, dice)
    record_refusals(world)


def record_refusals(world: World) -> None:
    for at in world.gateways:
        at.refused |= {event.id for event in world.events if at.rules.may_refuse(event, False)}


def heal(world: World) -> None:
    """Ends all faults. Bans and plugins that refuse stay."""
    dice = Random(f"{world.seed}/heal")
    world.faulty.fault = None
    world.faulty.rejected.clear()
    world.log("the faults end")
    if world.partitioned_at:
        time.sleep(max(0, world.partitioned_at + LONG_PARTITION - time.monotonic()))
    reconnect(world, world.admin, dice)
    for gateway in world.gateways:
        revive(world, gateway)
        rejoin(world, gateway, dice)
        if gateway.rules.policy == "fail":
            end_policy(world, gateway, dice)
    converse(world, dice)
    record_refusals(world)
    time.sleep(SHARING_DELAY)
    world.await_neighbors()


# Users


def any_author(at: Gateway, dice: Random) -> str:
    return dice.choice([at.owner, dice.choice(GUESTS)])


def any_event(world: World, dice: Random, fits: Callable[[Event], object] = lambda _: True) -> Event | None:
    """Chooses a post or a profile; often the latest, which may still be in flight."""
    events = [e for e in world.events if e.kind in (*ANSWERS, ARTICLE, PROFILE) and e.is_eligible and fits(e)]
    return dice.choice(events[-1:] if dice.random() < 0.25 else events) if events else None


@operation(20)
def note(world: World, at: Gateway, dice: Random) -> bool:
    topic, age = dice.choice([None, *sorted(at.joined)]), dice.choice([0, 0, 0, 7200, 9 * DAY, 45 * DAY])
    # A large event is announced and fetched.
    tags = [["alt", "long " * 1500]] if dice.random() < 0.2 else []
    return world.publish(at, any_author(at, dice), NOTE, topic, tags, dice.choice(["ham", "spam"]), age).acknowledged


@operation(6)
def profile(world: World, at: Gateway, dice: Random) -> bool:
    topic = dice.choice([None, *sorted(at.joined)])
    event = world.publish(at, any_author(at, dice), PROFILE, topic)
    if not topic:
        written = [allowed_topics(other, world.events) for other in world.events if other.author == event.author]
        event.inherited_topics = set().union(*written) & at.joined & PUBLIC_TOPICS
    # A refused profile would become private by its second copy.
    if topic and PRIVATE_TOPIC in at.joined and dice.random() < 0.3 and not at.rules.may_refuse(event, False):
        event.topics.add(PRIVATE_TOPIC)
        world.send(at, event, PRIVATE_TOPIC)
    return event.acknowledged


@operation(12)
def article(world: World, at: Gateway, dice: Random) -> bool:
    """Writes or edits an article. It names a topic, because on `/` the audience depends on the stored versions."""
    topic, text = dice.choice(sorted(at.joined)), dice.choice(["ham", "ham", "spam"])
    return world.publish(at, any_author(at, dice), ARTICLE, topic, [["d", dice.choice("xy")]], text).acknowledged


@operation(10)
def answer(world: World, at: Gateway, dice: Random) -> bool:
    """Answers a public note, mostly one that the bridge selects."""
    selected = dice.random() < 0.75
    if parent := any_event(world, dice, lambda e: e.kind == NOTE and not e.private and e.selected == selected):
        topic = dice.choice([None, dice.choice(sorted(at.joined))])
        return publish_answer(world, at, any_author(at, dice), dice.choice(ANSWERS), topic, parent).acknowledged
    return False


def publish_answer(world: World, at: Gateway, author: str, kind: int, topic: str | None, parent: Event) -> Event:
    before = {name: at.export("--topic", name) for name in at.joined & PUBLIC_TOPICS}
    # Only its audience keeps a private answer from the relay.
    tags = [["e", parent.id], *([["t", HASHTAG]] if topic == PRIVATE_TOPIC else [])]
    event = world.publish(at, author, kind, topic, tags)
    event.parent = parent
    if not topic:
        event.inherited_topics = allowed_topics(parent, world.events) & at.joined
        at.due_context += [(event, parent, name) for name, ids in before.items() if parent.id in ids]
    for version in profiles(event, world.events):
        if any(version.id in ids for ids in before.values()):
            at.due_context += [(version, event, name) for name in at.joined]
    return event


@operation(14)
def delete(world: World, at: Gateway, dice: Random) -> bool:
    """Deletes one or two events, wherever they were written."""
    author, is_member = any_author(at, dice), PRIVATE_TOPIC in at.topics
    chosen = [any_event(world, dice, lambda e: e.author == author and (is_member or not e.private)) for _ in range(2)]
    targets = [event for event in chosen[: dice.choice([1, 1, 2])] if event]
    tags = [
        [name, target.id if name == "e" else target.address]
        for target in targets
        for name in (dice.choice(["e", "a", "ea"]) if target.kind == ARTICLE else "e")
    ]
    if targets:
        before = at.export()
        request = world.publish(at, author, DELETION, None, tags)
        request.known_targets = {target for target in targets if target.id in before}
        # A gateway can keep only those ids private that it knows.
        request.private = any(target.private and target.id in request.tags("e") for target in request.known_targets)
        return request.acknowledged
    return False


@operation(2)
def delete_foreign(world: World, at: Gateway, dice: Random) -> bool:
    author = dice.choice(GUESTS)
    if target := any_event(world, dice, lambda event: event.author != author):
        return world.publish(at, author, DELETION, at.topics[0], [["e", target.id]]).acknowledged
    return False


@operation(0.5)
def vanish(world: World, at: Gateway, dice: Random) -> bool:
    return world.publish(at, dice.choice(GUESTS), VANISH, None, [["relay", "ALL_RELAYS"]]).acknowledged


@operation(5)
def follow(world: World, at: Gateway, dice: Random) -> bool:
    """Follows an author, or unfollows one."""
    world.follows[at.owner] ^= {dice.choice([author for author in AUTHORS if author != at.owner])}
    return publish_follows(world, at).acknowledged


def publish_follows(world: World, at: Gateway, *more: Key) -> Event:
    names = sorted(world.follows[at.owner])
    keys = [*(world.keys[name] for name in names), *more]
    event = world.publish(at, at.owner, FOLLOWS, at.topics[0], [["p", key.public] for key in keys])
    world.log(f"{at.owner} follows {names}", at)
    return event


@operation(8)
def look_up(world: World, at: Gateway, dice: Random) -> bool:
    if event := any_event(world, dice, lambda e: not e.private and (at.evicted_kinds or not e.topics & at.joined)):
        address = {"kinds": [event.kind], "authors": [event.signed["pubkey"]]}
        if event.kind == ARTICLE:
            address["#d"] = event.tags("d")
        at.query(address if event.address and dice.random() < 0.5 else {"ids": [event.id]})
        world.log(f"a client asks for {event}", at, [event])
        return True
    return False


@operation(3)
def visit(world: World, at: Gateway, _: Random) -> bool:
    """Reads through a tunnel after the owner has written. Visitors get public notes, but no private note or draft."""
    public = world.publish(at, at.owner, NOTE, at.topics[0])
    if PRIVATE_TOPIC in at.joined:
        world.publish(at, at.owner, NOTE, PRIVATE_TOPIC)
    draft = world.keys[at.owner].sign(DRAFT, at.now(), [["d", str(len(world.drafts))]], f"{FETCH}/draft")
    world.drafts.add(draft["id"])
    world.local.add(draft["id"])
    accepted, remark = at.publish(draft, None, None)
    assert accepted or at.rules.policy == "fail", f"{at} refused a draft: {remark}"
    at.has_seen_tunnel = True
    withheld = world.drafts | {event.id for event in world.events if event.private}
    for port, host, origin in [
        (at.proxy_port, f"127.0.0.1:{at.proxy_port}", None),
        (at.proxy_port, f"127.0.0.1:{at.port}", f"http://127.0.0.1:{at.port}"),
        (at.port, "relay.example.org", None),
    ]:
        ids = at.visit(port, host, origin, {"kinds": [NOTE, DRAFT], "limit": 5000})
        visitor = f"a visitor on port {port} with Host {host} and Origin {origin}"
        world.log(f"{visitor} reads {len(ids)} events", at, [public])
        assert not ids & withheld, f"{at}: {visitor} got the private notes or drafts {ids & withheld}"
        assert public.id in ids or not public.acknowledged, f"{at}: {visitor} did not get the public {public}"
    return public.acknowledged


@operation(1)
def evict(world: World, _: Gateway, dice: Random) -> bool:
    """Fills the small gateway with notes. Then a client asks it for what its operator has hidden."""
    if (at := world.small).state == "up":
        for number in range(13):
            event = world.publish(at, dice.choice(GUESTS), NOTE, at.topics[0])
            if number < 3:
                hide_event(world, at, event)
        time.sleep(1.5)
        at.query({"ids": [world.events[-1].id, *at.rules.hidden]}, listen=1)
        world.log("filled; a client asks for the hidden events", at)
        return True
    return False


# The outside relay


def add_bridge(world: World, dice: Random) -> None:
    """Starts the relay with events for the backfill, and bridges it."""
    world.relay.start()
    for author in RELAY_USERS:
        publish_outside(world, author, PROFILE, age=90 * DAY)
    for author in (POSTERS[0], BYSTANDER):
        publish_outside(world, author, RELAY_LIST, [["r", world.relay_url]], 90 * DAY)
    for function in (relay_note, relay_answer, relay_unrelated):
        function(world, world.bridge, dice)
    flags = ["--context", "--direction=both", "--topic", world.bridged_topic, "--filter", json.dumps({"#t": [HASHTAG]})]
    world.bridge.run("upstream", "add", world.relay_url, *flags)
    world.bridge.sending_since = world.bridge.now()
    world.log(f"bridges the relay and {world.bridged_topic}", world.bridge)


def converse(world: World, dice: Random) -> None:
    """Adds a thread without faults. The member's profile and answer begin outside the bridged topic."""
    at = next(gateway for gateway in world.gateways if world.bridged_topic in gateway.topics[1:])
    world.publish(at, at.owner, PROFILE, at.topics[0])
    parent = publish_outside(world, dice.choice(POSTERS), NOTE, [["t", HASHTAG]], is_bridged=True)
    if not any(gateway.rules.may_refuse(parent, False) for gateway in world.gateways):
        wait_until(lambda: parent.id in at.export("--topic", world.bridged_topic), f"{at} has {parent}", 1)
    for topic in (None, PRIVATE_TOPIC):
        publish_answer(world, at, at.owner, NOTE, topic, parent)
    publish_outside(world, dice.choice(REPLIERS), NOTE, [["e", parent.id]], is_bridged=True).parent = parent


def publish_outside(
    world: World, author: str, kind: int, tags: Iterable = (), age: int = 0, is_bridged: bool = False
) -> Event:
    event = world.publish(world.relay, author, kind, RELAY, tags, age=age)
    event.topics = {world.bridged_topic} if is_bridged else set()
    return event


@operation(5)
def relay_note(world: World, _: Gateway, dice: Random) -> bool:
    """Posts a selected note in an old thread. Its parent is context, but the parent's parent is not."""
    root = publish_outside(world, BYSTANDER, NOTE, age=70 * DAY)
    parent = publish_outside(world, dice.choice(REPLIERS), NOTE, [["e", root.id]], 60 * DAY, is_bridged=True)
    tags = [["t", HASHTAG], ["e", parent.id]]
    publish_outside(world, dice.choice(POSTERS), NOTE, tags, is_bridged=True).parent = parent
    return True


@operation(5)
def relay_answer(world: World, _: Gateway, dice: Random) -> bool:
    if parent := any_event(world, dice, lambda event: event.selected):
        author, kind = dice.choice(REPLIERS), dice.choice(ANSWERS)
        publish_outside(world, author, kind, [["e", parent.id]], is_bridged=True).parent = parent
        return True
    return False


@operation(3)
def relay_delete(world: World, _: Gateway, dice: Random) -> bool:
    if target := any_event(world, dice, lambda e: e.origin == RELAY and e.kind in ANSWERS and e.topics):
        return publish_outside(world, target.author, DELETION, [["e", target.id]]).acknowledged
    return False


@operation(3)
def relay_unrelated(world: World, _: Gateway, dice: Random) -> bool:
    """Posts a note that only timelines read, and may delete such a note."""
    publish_outside(world, dice.choice([BYSTANDER, POSTERS[0]]), NOTE)
    if dice.random() < 0.5 and (target := any_event(world, dice, lambda e: e.kind == NOTE and not e.topics)):
        publish_outside(world, target.author, DELETION, [["e", target.id]])
    return True


@operation(3)
def timeline(world: World, at: Gateway, dice: Random) -> bool:
    """Turns the owner's timeline on or off."""
    at.has_timeline = not at.has_timeline
    if at.has_timeline:
        world.follows[at.owner] |= {BYSTANDER, dice.choice(POSTERS)}
        publish_follows(world, at)
        flags = dice.choice([[], ["--allow-private-relays"]])
        command = ["on", world.keys[at.owner].public, "--relay", world.relay_url, *flags]
    else:
        command = ["off"]
    at.run("timeline", *command)
    world.log(f"timeline {' '.join(command)}", at)
    return True


# Operators


@operation(2)
def ban(world: World, at: Gateway, dice: Random) -> bool:
    author = dice.choice([author for author in AUTHORS if author != at.owner])
    at.run("ban", "--key", world.keys[author].public)
    at.rules.banned.add(author)
    losses.drop(at, (event for event in world.events if event.author == author), Loss.BAN)
    world.log(f"ban {author}", at)
    return True


@operation(5)
def unban(world: World, at: Gateway, _: Random) -> bool:
    authors = sorted(at.rules.banned)
    for author in authors:
        at.run("unban", "--key", world.keys[author].public)
        world.log(f"unban {author}", at)
    at.rules.banned.clear()
    return bool(authors)


@operation(5)
def hide(world: World, at: Gateway, dice: Random) -> bool:
    if event := any_event(world, dice, lambda event: event.author != at.owner and event.topics & at.joined):
        return hide_event(world, at, event)
    return False


@operation(2)
def hide_file(world: World, at: Gateway, dice: Random) -> bool:
    """Hides a private note whose file was uploaded at another member."""
    notes = [note for note in world.files.values() if note.author != at.owner and note.origin != at.name]
    return PRIVATE_TOPIC in at.joined and bool(notes) and hide_event(world, at, dice.choice(notes[::-1]))


def hide_event(world: World, at: Gateway, event: Event) -> bool:
    # This fails if the event is not stored.
    if (code := at.attempt("hide", event.id).returncode) == 0:
        at.rules.hidden.add(event.id)
    world.log(f"hide {event}: exit code {code}", at, [event])
    return code == 0


@operation(1.5)
def operator_delete(world: World, at: Gateway, dice: Random) -> bool:
    if event := any_event(world, dice, lambda event: event.topics & at.joined):
        was_stored = event.id in at.export()
        at.run("delete", json.dumps({"ids": [event.id]}), "--yes")
        at.rules.deleted.add(event.id)
        losses.drop(at, [event], Loss.DELETE)
        if at is world.sender:
            # No restore queues its delivery again.
            world.outbox.discard(event)
        world.log(f"the operator deletes {event}", at, [event])
        return was_stored
    return False


def set_policy(at: Gateway, mode: str | None) -> None:
    """Changes what policy.py does, without a change that the gateway could notice."""
    at.rules.policy = mode
    (at.home / "mode.new").write_text(mode or "accept")
    (at.home / "mode.new").replace(at.home / "mode")


def install_policy(at: Gateway, version: str, mode_file: str, *flags: str, id: str = "policy") -> None:
    (folder := at.home / id).mkdir(exist_ok=True)
    shutil.copy(Path(__file__).with_name("policy.py"), folder)
    program = json.dumps([sys.executable, "policy.py", str(at.home / mode_file)])
    manifest = f'id = "{id}"\nversion = "{version}"\nworld = "event-filter"\nprogram = {program}\n'
    (folder / "plugin.toml").write_text(manifest)
    at.run("plugin", "add", folder, "--grant", "program", *flags)


def check_policy(at: Gateway, version: str) -> None:
    """Checks that this version is installed, with the operator's choices."""
    shown = json.loads(at.run("plugin", "show", "policy", "--json"))
    assert (shown["version"], shown["order"], shown["dry_run"]) == (version, 7, False), f"{at}: {shown}"


@operation(2)
def add_policy(world: World, at: Gateway, dice: Random) -> bool:
    if at.rules.policy not in (None, "accept"):
        return False
    if not at.rules.policy:
        set_policy(at, "accept")
        install_policy(at, "1.0.0", "mode", "--shadow")
        at.run("plugin", "set", "policy", "shadow=false", "order=7")
    install_policy(at, "1.1.0", "mode", "--replace")
    check_policy(at, "1.1.0")
    at.run("plugin", "rollback", "policy")
    check_policy(at, "1.0.0")
    # The model leaves this shadow out, because its refusals must have no effect.
    (at.home / "shadow-mode").write_text("refuse")
    install_policy(at, "2.0.0", "shadow-mode", "--shadow")
    set_policy(at, dice.choice(["refuse", "fail"]))
    world.log(f"the plugin begins to {at.rules.policy}", at)
    return True


@operation(6)
def end_policy(world: World, at: Gateway, dice: Random) -> bool:
    if not at.rules.policy:
        return False
    if dice.random() < 0.5:
        at.run("plugin", "remove", "policy-shadow")
        at.run("plugin", "remove", "policy")
        set_policy(at, None)
        world.log("the plugin is removed", at)
    else:
        at.deferred |= {event.id for event in world.events if at.rules.may_refuse(event, True)}
        set_policy(at, "accept")
        at.run("plugin", "enable", "policy")
        world.log("the plugin accepts again", at)
    return True


@operation(1)
def web_of_trust(world: World, at: Gateway, _: Random) -> bool:
    at.rules.web_of_trust = not at.rules.web_of_trust
    command = ["add", "web-of-trust", "--grant", "lookup"] if at.rules.web_of_trust else ["remove", "web-of-trust"]
    at.run("plugin", *command)
    world.log(" ".join(command[:2]), at)
    return True


@operation(3)
def leave(world: World, at: Gateway, dice: Random) -> bool:
    if topics := sorted(at.joined - {at.topics[0], PRIVATE_TOPIC if at is world.admin else ""}):
        leave_topic(world, at, dice.choice(topics))
    return bool(topics)


def leave_topic(world: World, at: Gateway, topic: str) -> None:
    if topic == PRIVATE_TOPIC:
        world.is_informed(at)
        at.rights.revoke(Role.GUEST)
    at.run("topic", "leave", topic)
    at.joined.remove(topic)
    at.due_context = [due for due in at.due_context if due[2] != topic]
    world.log(f"leave {topic}", at)


@operation(6)
def rejoin(world: World, at: Gateway, _: Random) -> bool:
    topics = sorted(set(at.topics) - at.joined)
    for topic in topics:
        at.run("topic", "join", world.invite if topic == PRIVATE_TOPIC else topic)
        at.joined.add(topic)
        world.log(f"join {topic}", at)
    return bool(topics)


@operation(2)
def backup(world: World, at: Gateway, dice: Random) -> bool:
    rejoin(world, at, dice)
    (at.home / "backup").unlink(missing_ok=True)
    losses.record_backup(world, at)
    at.run("backup", at.home / "backup")
    at.rules_of_backup = deepcopy(at.rules)
    world.log("backup", at)
    return True


@operation(1)
def restore(world: World, at: Gateway, dice: Random) -> bool:
    rejoin(world, at, dice)
    restore_in_place(world, at)
    return True


def restore_in_place(world: World, at: Gateway) -> None:
    world.save_metrics(at)
    for folder in at.data.glob("before-restore*"):
        shutil.rmtree(folder)
    revoked = {id: grant for id, grant in at.rules_of_backup.grants().items() if id not in at.rules.grants()}
    at.rules = deepcopy(at.rules_of_backup)
    set_policy(at, at.rules.policy)
    world.is_informed(at)
    before, reviews = at.export(), at.review_queue()
    losses.take_inventory(world, at, "before a restore")
    losses.record_restore(world, at, is_in_place=True)
    at.run("restore", at.home / "backup", "--force")
    at.running_since, at.joined = time.monotonic(), set(at.topics)
    rights.grant_again(world, at, revoked)
    losses.take_inventory(world, at, "after a restore")
    requests, after = [e for e in world.events if e.kind in REQUESTS and e.id in before], at.export()
    for event in (event for event in world.events if event.id in after):
        assert not any(obsoletes(request, event) for request in requests), f"{at} has restored the deleted {event}"
    at.due_context.clear()
    world.log(f"restore, with {at.rules}", at)
    losses.check_waits(world, at, reviews, at.export(data=next(at.data.glob("before-restore*"))))
    rights.read_as_holders(world, at, "after a restore")


@operation(1)
def restore_and_import(world: World, at: Gateway, dice: Random) -> bool:
    """Follows the manual, which loses no event that the restored rules accept."""
    time.sleep(SHARING_DELAY)
    dropped = dict(at.dropped)
    restore(world, at, dice)
    lines = at.run("export", data=next(at.data.glob("before-restore*")))
    import_lines(world, at, lines, *(["--budget"] if "--budget" in at.run("import", "--help") else []))
    losses.record_import(world, at, dropped)
    return True


@operation(1)
def export_and_import(world: World, at: Gateway, dice: Random) -> bool:
    """Takes a file to another gateway. One with private events goes only to a member."""
    to = dice.choice([gateway for gateway in world.gateways if gateway is not at])
    if to.state == "up":
        time.sleep(SHARING_DELAY)
        events = at.export(*([] if PRIVATE_TOPIC in to.joined else ["--topic", at.topics[0]]))
        for event in (event for event in world.events if event.private and SECOND_TOPIC in event.topics):
            events.pop(event.id, None)
        if PRIVATE_TOPIC in to.joined and not world.is_informed(to):
            world.open_to_friends.update(events)
        world.log(f"gets the export of {at}", to)
        import_lines(world, to, "\n".join(map(json.dumps, events.values())))
        return True
    return False


def import_lines(world: World, at: Gateway, lines: str, *flags: str) -> None:
    (file := at.home / "events.jsonl").write_text(lines)
    done = at.attempt("import", file, "--skip-undecided", *flags)
    # Exit code 1 means that some events were refused.
    assert done.returncode in (0, 1), done.stderr
    world.log(f"import: {' '.join(done.stdout.split())[:100]}", at)


# Faults


@operation(1.5)
def kill(world: World, at: Gateway, dice: Random) -> bool:
    dice.choice([note, article, delete])(world, at, dice)
    world.stop(at, signal.SIGKILL)
    world.log("killed", at)
    return True


@operation(1)
def stop(world: World, at: Gateway, _: Random) -> bool:
    world.stop(at, signal.SIGTERM)
    world.log("stopped", at)
    return True


@operation(1)
def freeze(world: World, at: Gateway, _: Random) -> bool:
    at.process.send_signal(signal.SIGSTOP)
    at.state = "frozen"
    world.log("frozen", at)
    return True


def revive(world: World, at: Gateway) -> None:
    if at.state == "down":
        world.start(at)
        world.log("started", at)
    elif at.state == "frozen":
        at.process.send_signal(signal.SIGCONT)
        at.state, at.running_since = "up", time.monotonic()
        world.log("thawed", at)


@operation(1.5)
def partition(world: World, _: Gateway, dice: Random) -> bool:
    side = dice.sample(world.gateways, dice.randint(1, 2)) + dice.choice([[], world.friends[:1], world.friends])
    separate(side, [gateway for gateway in world.all if gateway not in side])
    world.partitioned_at = time.monotonic()
    world.log(f"a partition cuts off {' and '.join(map(str, side))}")
    return True


@operation(3)
def reconnect(world: World, _at: Gateway, _: Random) -> bool:
    if world.partitioned_at:
        separate([], [])
        world.partitioned_at = 0
        world.log("the partition ends")
        return True
    return False


@operation(0.8)
def days_pass(world: World, _: Gateway, dice: Random) -> bool:
    """Restarts the gateways with a later clock. One that is down stays down."""
    days, running = dice.choice([2, 35]), [gateway for gateway in world.all if gateway.state != "down"]
    for gateway in running:
        revive(world, gateway)
    for gateway in running:
        world.stop(gateway, signal.SIGTERM)
    world.relay.stop(signal.SIGTERM)
    for gateway in [*world.all, world.relay]:
        gateway.days += days
    world.relay.start()
    for gateway in running:
        world.start(gateway)
    world.log(f"{days} days have passed")
    return True
