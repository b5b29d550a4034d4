"""Operations on the files of the private topic. Each member has room for only a few files of others."""

import json
from random import Random

from gateways import Gateway
from model import DELETION, NOTE, PRIVATE_TOPIC, Event, may_be_gone
from operations import operation
from world import OTHERS_FILES, World


def post(world: World, at: Gateway) -> Event | None:
    """Publishes the owner's notes until one has a file. Returns it, unless the gateway refuses it."""
    if PRIVATE_TOPIC not in at.joined or at.owner in at.rules.banned:
        return None
    while (note := world.publish(at, at.owner, NOTE, PRIVATE_TOPIC)) not in world.files.values():
        pass
    return note if note.acknowledged else None


@operation(3)
def album(world: World, at: Gateway, _: Random) -> bool:
    """Posts more files than the other members have room for. That must not displace recovered files of their owners."""
    for digest, note in world.files.items():
        for member in world.gateways:
            if note.author == member.owner and member.has_file(digest):
                world.keepers.setdefault(digest, member)
    return all(post(world, at) for _ in range(OTHERS_FILES + 1))


@operation(2)
def correct_typo(world: World, at: Gateway, _: Random) -> bool:
    """Uploads a note's file again, deletes the note, and posts the file with a new one."""
    if not (old := post(world, at)):
        return False
    digest = at.upload(world.keys[at.owner], at.http("GET", f"/{old.tags('x')[0]}")[1])
    request = world.publish(at, at.owner, DELETION, None, [["e", old.id]])
    request.known_targets, request.private = {old}, True
    # This waits for the cleanup.
    at.attempt("status")
    world.files[digest] = world.publish(at, at.owner, NOTE, PRIVATE_TOPIC, [["x", digest]])
    return request.acknowledged


@operation(1)
def damage_file(world: World, at: Gateway, _: Random) -> bool:
    """Changes a byte of a file. No client gets that as the file. Its author still has the original, and uploads it."""
    if not (note := post(world, at)):
        return False
    path = at.data / "files" / note.tags("x")[0]
    original = path.read_bytes()
    path.write_bytes(original[:-1] + b"?")
    status, body = at.http("GET", f"/{path.name}")
    world.log(f"damage the file of {note}: status {status}", at, [note])
    world.observe("served_damage", status == 404 or body == original, f"{at} serves the damaged file of {note}", note)
    if status == 404:
        at.upload(world.keys[at.owner], original)
    return True


@operation(1)
def ask_to_retire(world: World, at: Gateway, _: Random) -> bool:
    """The members have different owners, so none keeps the files of another."""
    if PRIVATE_TOPIC not in at.joined or any(other.state == "frozen" for other in world.gateways):
        return False
    stored = at.export("--topic", PRIVATE_TOPIC)
    own = [n for digest, n in world.files.items() if n.author == at.owner and n.id in stored and at.has_file(digest)]
    own = [note for note in own if note.origin == at.name and not may_be_gone(note, world.events)]
    reply = json.loads(at.attempt("can-retire", "--json").stdout)
    world.log(f"can-retire: {reply}", at)
    files = next(topic["files"] for topic in reply["topics"] if topic["name"] == PRIVATE_TOPIC)
    is_true = files["only_here"] + files["evictable"] >= len(own) and not (own and reply["can_retire"])
    world.observe("false_retirement", is_true, f"{at} alone keeps the files of {own}, and says {reply}")
    return bool(own)
