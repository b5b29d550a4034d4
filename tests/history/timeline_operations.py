"""Operations for timelines. `checks.incomplete_timeline` demands their notes."""

import signal
from random import Random

import losses
from gateways import Gateway
from model import DAY, NOTE, Loss
from operations import operation, publish_outside, revive
from world import BYSTANDER, REPLIERS, World

HOUR = 3600


@operation(1.5)
def late_note(world: World, at: Gateway, dice: Random) -> bool:
    """A followed user's outbox delivers a note hours late, while the gateway is stopped."""
    if not at.has_timeline:
        return False
    world.stop(at, dice.choice([signal.SIGTERM, signal.SIGKILL]))
    world.log("stopped for a late note", at)
    publish_outside(world, BYSTANDER, NOTE, age=dice.choice([2, 5]) * HOUR)
    revive(world, at)
    return True


@operation(1.5)
def quote(world: World, _: Gateway, dice: Random) -> bool:
    """A followed user quotes a note that is older than a timeline's history."""
    quoted = publish_outside(world, dice.choice(REPLIERS), NOTE, age=80 * DAY)
    publish_outside(world, BYSTANDER, NOTE, [["q", quoted.id]])
    return True


@operation(1)
def mistaken_ban(world: World, at: Gateway, _: Random) -> bool:
    """Bans a followed user, and lifts the ban at once."""
    if not at.has_timeline:
        return False
    for command in ("ban", "unban"):
        at.run(command, "--key", world.keys[BYSTANDER].public)
    losses.drop(at, (event for event in world.events if event.author == BYSTANDER), Loss.BAN)
    world.log(f"ban and unban {BYSTANDER}", at)
    return True
