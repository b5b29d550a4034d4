"""Operations of a server for friends: allowed keys, and visitors who crowd the small gateway through a tunnel."""

from contextlib import closing
from random import Random

import client
from gateways import Gateway, exchange, happens_within
from model import NOTE, Event
from operations import operation
from world import ADMITTED, SILENT_FRIEND, SMALL_MAX_EVENTS, VISITOR, World

EVICTION_TIMEOUT = 20


@operation(2)
def allow_friend(world: World, at: Gateway, dice: Random) -> bool:
    """Admits a key that never writes, and may take that back. No relay may learn it."""
    key = world.keys[SILENT_FRIEND].npub()
    verbs = ["allow"] if dice.random() < 0.7 else ["allow", "unallow"]
    for verb in verbs:
        at.run(verb, key)
        world.log(f"{verb} {SILENT_FRIEND}", at)
    return True


def publish_through_tunnel(world: World, at: Gateway, author: str) -> Event:
    event = world.write(at, author, NOTE, at.topics[0])
    event.is_eligible = False
    with closing(client.connect(f"ws://127.0.0.1:{at.proxy_port}/topic/{at.topics[0]}")) as relay:
        _, _, event.acknowledged, remark = exchange(relay, ["EVENT", event.signed], "OK")
    world.log(f"{event} through a tunnel: OK {event.acknowledged} {remark}", at, [event])
    return event


@operation(1)
def crowd_out(world: World, _at: Gateway, _: Random) -> bool:
    """An allowed key writes at the small gateway, and then a visitor writes more than fits."""
    if (at := world.small).state != "up":
        return False
    at.run("allow", world.keys[ADMITTED].npub())
    own = publish_through_tunnel(world, at, ADMITTED)
    crowd = [publish_through_tunnel(world, at, VISITOR) for _ in range(SMALL_MAX_EVENTS + 1)]
    crowd_ids = {event.id for event in crowd if event.acknowledged}
    if not own.acknowledged or not happens_within(EVICTION_TIMEOUT, lambda: not crowd_ids <= at.export().keys()):
        return False
    is_stored = own.id in at.export()
    # Only notes of its own class can have displaced it, and then none of the visitor's stays.
    holds = is_stored or happens_within(EVICTION_TIMEOUT, lambda: crowd_ids.isdisjoint(at.export()))
    world.observe("crowded_out", holds, f"{at} has removed {own}, and keeps notes of a visitor", own)
    return True
