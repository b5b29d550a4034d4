"""Operations for the context that members ask of each other. `checks.without_context` demands what exists."""

import signal
from random import Random

from gateways import Gateway
from model import NOTE
from operations import operation, relay_note, revive
from world import GUESTS, World

# Together more wants than a neighbor that returns gets without a backoff.
NOTES = 6
QUOTES_PER_NOTE = 20


@operation(1)
def ask_in_vain(world: World, at: Gateway, dice: Random) -> bool:
    """Notes quote events that do not exist. The gateway then leaves twice, and misses a note with old context."""
    for _ in range(NOTES):
        quotes = [["q", dice.getrandbits(256).to_bytes(32, "big").hex()] for _ in range(QUOTES_PER_NOTE)]
        world.publish(at, dice.choice(GUESTS), NOTE, at.topics[0], quotes)
    for _ in range(2):
        world.stop(at, signal.SIGTERM)
        world.log("stopped for a moment", at)
        relay_note(world, at, dice)
        revive(world, at)
    return True
