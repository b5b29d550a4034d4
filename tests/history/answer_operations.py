"""Operations that could make something private public: answers, `share`, relay lists and a second private topic."""

from random import Random

from faulty_relay import UNLISTED_URL
from gateways import Gateway, wait_until
from model import ANSWERS, NOTE, PRIVATE_TOPIC, PRIVATE_TOPICS, RELAY_LIST, SECOND_TOPIC, Event
from operations import backup, operation
from world import MENTIONED, PRIVATE_AUTHOR, World

WAITS = "may be private"


def begin(world: World) -> None:
    admin, member = world.club
    admin.run("topic", "create", SECOND_TOPIC, "--private")
    member.run("topic", "join", admin.run("topic", "invite", SECOND_TOPIC).strip())
    wait_until(lambda: member.id in admin.neighbors()[SECOND_TOPIC], f"{member} has joined {SECOND_TOPIC}")
    for at in world.club:
        at.extra_topics.append(SECOND_TOPIC)
        backup(world, at, Random(world.seed))


@operation(3)
def private_note(world: World, at: Gateway, _: Random) -> bool:
    """Publishes a note by a key that no relay may learn."""
    return PRIVATE_TOPIC in at.joined and world.publish(at, PRIVATE_AUTHOR, NOTE, PRIVATE_TOPIC).acknowledged


@operation(3)
def club_note(world: World, _: Gateway, dice: Random) -> bool:
    at = dice.choice(world.club)
    author = dice.choice([PRIVATE_AUTHOR, at.owner])
    return at.state == "up" and world.publish(at, author, NOTE, SECOND_TOPIC).acknowledged


def write_answer(world: World, at: Gateway, author: str, kind: int, parent: Event, hint: str) -> Event:
    """Signs and records an answer for `/`, with the tags of a client that has read the parent at this URL."""
    event = world.write(at, author, kind, None, [["e", parent.id, hint, "root"], ["p", parent.signed["pubkey"]]])
    event.parent = parent
    return event


def reply(world: World, at: Gateway, author: str, kind: int, parent: Event) -> tuple[Event, str]:
    """Answers a private note on `/`. Returns the answer, and the text of its OK."""
    (topic,) = parent.topics & PRIVATE_TOPICS
    source = next(gateway for gateway in world.gateways if topic in gateway.all_topics)
    event = write_answer(world, at, author, kind, parent, source.url(topic))
    event.private, event.topics, event.is_hinted, event.is_eligible = True, {topic}, True, parent.is_eligible
    return event, world.send(at, event, None)


def expect_wait(world: World, at: Gateway, event: Event, remark: str) -> None:
    if event.acknowledged:
        world.observe("unannounced_wait", WAITS in remark, f'{at} says "{remark}" to {event}, without its parent', event)


@operation(8)
def private_reply(world: World, at: Gateway, dice: Random) -> bool:
    """Answers a private note, often the latest. The gateway may lack it, or be a member of the other topic only."""
    notes = [event for event in world.events if event.private and event.kind == NOTE]
    # A gateway without private topics cannot recognize the answer.
    if not notes or not at.has_private_topic():
        return False
    parent = dice.choice(notes[-1:] if dice.random() < 0.5 else notes)
    event, remark = reply(world, at, dice.choice([at.owner, PRIVATE_AUTHOR]), dice.choice(ANSWERS), parent)
    if parent.topics.isdisjoint(at.all_topics):
        expect_wait(world, at, event, remark)
    return event.acknowledged


def sender_or(world: World, at: Gateway, dice: Random) -> Gateway | None:
    """Prefers the gateway with the outbox. Returns none that lacks the private topic, or refuses its owner."""
    at = world.sender if dice.random() > 0.5 else at
    return at if at.state == "up" and PRIVATE_TOPIC in at.joined and at.rules.policy != "fail" else None


@operation(2)
def early_reply(world: World, chosen: Gateway, dice: Random) -> bool:
    """Answers a private note that the admin gets only afterwards, as if its delivery took long."""
    source = world.admin
    if not (at := sender_or(world, chosen, dice)) or source.state != "up":
        return False
    parent = world.write(source, PRIVATE_AUTHOR, NOTE, PRIVATE_TOPIC)
    event, remark = reply(world, at, at.owner, NOTE, parent)
    expect_wait(world, at, event, remark)
    world.send(source, parent, PRIVATE_TOPIC)
    return event.acknowledged


@operation(1.5)
def early_public_reply(world: World, chosen: Gateway, dice: Random) -> bool:
    """Answers a note from a topic that is unknown here. That note turns out to be public, which frees the answer."""
    if not (at := sender_or(world, chosen, dice)):
        return False
    parent = world.write(at, at.owner, NOTE, at.topics[0])
    event = write_answer(world, at, at.owner, NOTE, parent, at.url("dogs"))
    expect_wait(world, at, event, world.send(at, event, None))
    world.send(at, parent, at.topics[0])
    return event.acknowledged


def share(world: World, at: Gateway, event: Event, *flags: str) -> bool:
    """Shares a private or waiting event. Other members may still take it for private, so no operation chooses it."""
    done = at.attempt("share", event.id, *flags)
    world.log(f"share {event}: exit code {done.returncode}", at, [event])
    world.observe("unshared", done.returncode == 0, f"{at} does not share {event}: {done.stderr}", event)
    if done.returncode == 0:
        event.private = False
        event.topics.add(at.topics[0])
    event.is_eligible = False
    return done.returncode == 0


@operation(1.5)
def share_note(world: World, chosen: Gateway, dice: Random) -> bool:
    """Makes a private note public."""
    if not (at := sender_or(world, chosen, dice)):
        return False
    # Written for `/`, it has no file.
    note = world.write(at, at.owner, NOTE, None)
    note.private, note.topics = True, {PRIVATE_TOPIC}
    world.send(at, note, PRIVATE_TOPIC)
    return share(world, at, note, "--topic", at.topics[0])


@operation(1.5)
def share_answer(world: World, chosen: Gateway, dice: Random) -> bool:
    """Ends the wait of an answer whose parent never arrives."""
    if not (at := sender_or(world, chosen, dice)):
        return False
    event = world.write(at, at.owner, NOTE, None, [["e", f"{len(world.events):064x}", at.url(PRIVATE_TOPIC)]])
    event.private = True
    expect_wait(world, at, event, world.send(at, event, None))
    return share(world, at, event)


@operation(1.5)
def private_relay_list(world: World, _at: Gateway, _: Random) -> bool:
    """The outbox's owner, and a user whom that owner then mentions in public, write a relay list only in private."""
    if (at := world.sender).state != "up" or PRIVATE_TOPIC not in at.joined:
        return False
    tags = [["r", UNLISTED_URL]]
    lists = [world.publish(at, author, RELAY_LIST, PRIVATE_TOPIC, tags) for author in (at.owner, MENTIONED)]
    note = world.publish(at, at.owner, NOTE, None, [["p", world.keys[MENTIONED].public]])
    return all(event.acknowledged for event in [*lists, note])
