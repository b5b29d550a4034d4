"""Operations in the room of the private topic, as a group-chat client does them."""

import hashlib
import json
from contextlib import closing
from random import Random

import client
from gateways import Gateway, served
from model import CHAT, DELETION, PRIVATE_TOPIC, Role
from operations import operation
from world import FILE_BYTES, World

STATE = [39000, 39001, 39002]


def open_room(world: World, at: Gateway) -> str:
    """Returns the room's id. A local program gets its state, and the site only while it is allowed."""
    id = json.loads(at.run("topic", "show", PRIVATE_TOPIC, "--json"))["room"]["id"]
    world.room_ids.add(id)
    world.observe("wrong_room", len(world.room_ids) == 1, f"with {at}, the room has the ids {world.room_ids}")
    for site, may_read in [(None, True), (Role.SITE.value, at.rights.may_read(Role.SITE))]:
        with closing(client.connect(at.url(PRIVATE_TOPIC), None, site)) as relay:
            count = len(served(relay, {"kinds": STATE, "#d": [id]}))
        world.observe("wrong_room", count == (len(STATE) if may_read else 0), f"{at}: {site} gets {count} state events")
    return id


@operation(3)
def chat(world: World, at: Gateway, dice: Random) -> bool:
    """Tries to change the room's state, and writes a message."""
    if PRIVATE_TOPIC not in at.joined:
        return False
    id = open_room(world, at)
    forged = world.keys[at.owner].sign(dice.choice(STATE), at.now(), [["d", id]])
    world.observe("wrong_room", not at.publish(forged, PRIVATE_TOPIC, None)[0], f"{at} has accepted forged state")
    return world.publish(at, at.owner, CHAT, PRIVATE_TOPIC, [["h", id]]).acknowledged


@operation(2)
def chat_picture(world: World, at: Gateway, _: Random) -> bool:
    """Posts a picture, and deletes it. Its link opens only in between, and only while the site is allowed."""
    if PRIVATE_TOPIC not in at.joined or at.owner in at.rules.banned:
        return False
    group = ["h", open_room(world, at)]
    body = f"picture-{len(world.events)}".encode().ljust(FILE_BYTES)
    link = at.upload_for_link(world.keys[at.owner], body)

    def expect(is_open: bool, when: str) -> None:
        got = at.http("GET", link[link.rindex("/") :], None, **{"Sec-Fetch-Site": "cross-site"})[1] == body
        world.observe("wrong_link", got == is_open, f"{at}: {when}, the link opens: {got}")

    expect(False, "before its message")
    digest = hashlib.sha256(body).hexdigest()
    message = world.publish(at, at.owner, CHAT, PRIVATE_TOPIC, [group, ["imeta", f"url {link}"], ["x", digest]])
    world.files[digest], world.keepers[digest] = message, at
    if not message.acknowledged:
        return False
    expect(at.rights.may_read(Role.SITE), f"with {message}")
    request = world.publish(at, at.owner, DELETION, PRIVATE_TOPIC, [group, ["e", message.id]])
    request.known_targets = {message}
    if request.acknowledged:
        expect(False, f"after the deletion of {message}")
    return request.acknowledged
