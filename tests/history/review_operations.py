"""Operations with which an operator releases events: `review` and `unhide`."""

from contextlib import closing
from random import Random

import client
from gateways import Gateway
from model import NOTE, REMOVED_MEMBER, Loss
from operations import install_policy, operation
from world import NEWCOMER, World

PLUGIN = "holder"


@operation(2)
def hold_for_review(world: World, at: Gateway, _: Random) -> bool:
    """Publishes a note that a plugin holds. The plugin is removed at once, so that it is in no backup."""
    (at.home / "hold-mode").write_text("hold")
    install_policy(at, "1.0.0", "hold-mode", id=PLUGIN)
    note = world.write(at, NEWCOMER, NOTE, at.topics[0], text="doubtful")
    note.is_eligible = False
    accepted, remark = at.publish(note.signed, at.topics[0], None)
    at.run("plugin", "remove", PLUGIN)
    world.log(f"{note} for review: OK {accepted} {remark}", at, [note])
    assert not accepted, f"{at} has not held {note}"
    # Another plugin may have refused it.
    if is_held := "held for review" in remark:
        at.in_review.append(note)
    return is_held


@operation(3)
def decide_review(world: World, at: Gateway, dice: Random) -> bool:
    """Approves or rejects the oldest held note. Until then, no gateway stores it."""
    if not at.in_review:
        return False
    note, verb = at.in_review.pop(0), dice.choice(["approve", "approve", "reject"])
    holders = [gateway.name for gateway in world.gateways if gateway.state == "up" and note.id in gateway.export()]
    world.observe("unreviewed", not holders, f"{holders} have {note} before its review", note)
    done = at.attempt("review", verb, note.id)
    world.log(f"review {verb} {note}: exit code {done.returncode}", at, [note])
    world.observe("dropped_wait", done.returncode == 0, f"{at} cannot {verb} {note}: {done.stderr}", note)
    if verb == "approve" and done.returncode == 0:
        note.acknowledged = True
        at.dropped.pop(note.id, None)
        at.dropped_of_backup[note.id] = Loss.RESTORE
    return done.returncode == 0


@operation(2.5)
def unhide(world: World, at: Gateway, dice: Random) -> bool:
    if not (hidden := [event for event in reversed(world.events) if event.id in at.rules.hidden]):
        return False
    event = dice.choice(hidden)
    exit_code = at.attempt("unhide", event.id).returncode
    world.log(f"unhide {event}: exit code {exit_code}", at, [event])
    at.rules.hidden.remove(event.id)
    at.shown_again.add(event.id)
    if at is world.sender:
        world.hidden_unsent.discard(event)
    was_stored = event.id in at.export()
    with closing(client.connect(at.url(None))) as relay:
        is_shown = event.id in at.request(relay, {"ids": [event.id]})
    if was_stored and event.id in at.export():
        world.observe("still_hidden", is_shown, f"{at} does not show {event} after `unhide`", event)
    return exit_code == 0


def heal(world: World) -> None:
    """Decides about the held notes. A restore may have brought back some that were decided already."""
    for at in world.gateways:
        while at.in_review:
            decide_review(world, at, Random(f"{world.seed}/{at}/{len(at.in_review)}"))
        if ids := [id for id, reason in at.review_queue().items() if REMOVED_MEMBER not in reason]:
            at.run("review", "reject", *ids)
