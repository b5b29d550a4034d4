"""Operations on the members of the private topic: removals, old invites, new machines and wrong clocks."""

import shutil
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from copy import deepcopy
from random import Random

import losses
import rights
from gateways import Gateway, happens_within, separate, wait_until
from model import NOTE, PRIVATE_TOPIC, REMOVED_MEMBER, SECOND_TOPIC, Loss, Rights, Rules
from operations import backup, leave_topic, operation, reconnect, rejoin, restore, restore_in_place, revive, set_policy
from world import FRIEND, World

# Seconds in which connected gateways have done a handshake, and in which an event has then arrived.
HANDSHAKE_TIMEOUT, DELIVERY_TIMEOUT = 4, 12
# Seconds. Two clocks must differ by less than the ten minutes that rosters tolerate.
MAX_SKEW = 240


def remove_friends(world: World, one_by_one: bool) -> None:
    """Removed together, both keep the same roster, and so confirm each other."""
    at = world.admin
    if at.membership()["paused"]:
        at.run("topic", "confirm", PRIVATE_TOPIC, *(f"--remove={friend}" for friend in world.friends))
    elif one_by_one:
        for friend in world.friends:
            at.run("topic", "remove", PRIVATE_TOPIC, friend)
            happens_within(HANDSHAKE_TIMEOUT, lambda: world.friends[0].id not in world.friends[1].members())
    else:
        at.run("topic", "rotate", PRIVATE_TOPIC, "--grace=0s", *(f"--exclude={friend.id}" for friend in world.friends))
    for friend in world.friends:
        friend.topics.remove(PRIVATE_TOPIC)
    world.has_removed_friends = at.is_informed = True
    world.renew_invite()
    world.log("the friends are removed")


@operation(3)
def remove_member(world: World, _: Gateway, dice: Random) -> bool:
    """Removes both gateways of the friend. The admin may then restore a backup that still lists them."""
    if (at := world.admin).state != "up" or world.has_removed_friends:
        return False
    remove_friends(world, one_by_one=dice.random() > 0.5)
    if dice.random() < 0.5:
        restore(world, at, dice)
    world.publish(at, at.owner, NOTE, PRIVATE_TOPIC)
    return True


@contextmanager
def alone_with(world: World, at: Gateway, friends: list[Gateway]) -> Iterator[None]:
    """Replaces the partition of the network with one that leaves the gateway only these peers, and then ends it."""
    side = [at, *friends]
    separate(side, [gateway for gateway in world.all if gateway not in side])
    world.log(f"a partition cuts off {' and '.join(map(str, side))}")
    yield
    separate([], [])
    world.partitioned_at = 0
    world.log("the partition ends")


@operation(1.5)
def rejoin_with_old_invite(world: World, at: Gateway, dice: Random) -> bool:
    """Leaves, and joins with an invite that a removal has ended, while only the friends can answer."""
    if at is world.admin or PRIVATE_TOPIC not in at.joined or not world.has_removed_friends:
        return False
    leave_topic(world, at, PRIVATE_TOPIC)
    with alone_with(world, at, world.friends):
        at.run("topic", "join", dice.choice(world.old_invites))
        at.joined.add(PRIVATE_TOPIC)
        world.log("join with an old invite", at)
        happens_within(HANDSHAKE_TIMEOUT, at.members)
        # One of the two has a file.
        notes = [world.publish(at, at.owner, NOTE, PRIVATE_TOPIC) for _ in range(2)]
        happens_within(HANDSHAKE_TIMEOUT, lambda: any(notes[-1].id in friend.export() for friend in world.friends))
    # The invite may name no member that is still there.
    if not happens_within(HANDSHAKE_TIMEOUT, at.members):
        leave_topic(world, at, PRIVATE_TOPIC)
        rejoin(world, at, dice)
    return True


@operation(0.6)
def leave_and_restore(world: World, at: Gateway, _: Random) -> bool:
    """Undoes `topic leave` with a backup, which may list removed members."""
    if at is world.admin or PRIVATE_TOPIC not in at.joined:
        return False
    leave_topic(world, at, PRIVATE_TOPIC)
    restore_in_place(world, at)
    world.publish(at, at.owner, NOTE, PRIVATE_TOPIC)
    return True


def lose_machine(world: World, at: Gateway, dice: Random) -> None:
    """Deletes the data directory. A member first learns the admin's removals, which nothing else could bring back."""
    if at is world.admin:
        reconnect(world, at, dice)
        revive(world, world.laptop)
        rejoin(world, world.laptop, dice)
        world.await_same_members(world.laptop)
    losses.take_inventory(world, at, "before the loss of its machine")
    world.stop(at, signal.SIGTERM)
    shutil.copy(at.data / "secrets.key", at.home)
    shutil.rmtree(at.data)
    world.keepers = {digest: keeper for digest, keeper in world.keepers.items() if keeper is not at}
    # Any two listed members confirm a member, even removed ones. An admin pauses until its operator has checked.
    at.is_informed = at is world.admin and world.has_removed_friends
    at.due_context.clear()
    at.in_review.clear()


def start_on_new_machine(world: World, at: Gateway) -> None:
    at.data.mkdir(0o700)
    shutil.copy(at.home / "secrets.key", at.data)
    at.rules, at.joined = deepcopy(at.rules_of_backup), set(at.topics)
    set_policy(at, at.rules.policy)
    losses.record_restore(world, at, is_in_place=False)
    at.run("restore", at.home / "backup")
    at.has_lost_machine = True
    losses.take_inventory(world, at, "after a restore on a new machine")
    world.start(at)
    world.log(f"restore on a new machine, with {at.rules}", at)
    # What waited for the outbox now waits for the operator.
    at.attempt("problem", "retry", "delivery_failed")
    if at.has_private_topic():
        at.rights.move_to_new_machine()
    if at is world.club[0]:
        # That topic has never lost a member.
        at.attempt("topic", "confirm", SECOND_TOPIC)
    if PRIVATE_TOPIC in at.joined:
        world.publish(at, at.owner, NOTE, PRIVATE_TOPIC)
    if at.rights.known:
        # A backup does not open the port.
        at.run("phone", "on")
    rights.read_as_holders(world, at, "on a new machine")


def confirm_admin(world: World) -> None:
    """Ends the admin's pause, once it shows the members that its operator expects."""
    at = world.admin
    world.await_same_members(world.laptop)
    is_paused = bool(at.membership()["paused"])
    world.observe("unpaused_admin", is_paused, f"{at} sends on a new machine before `topic confirm`")
    if is_paused:
        at.run("topic", "confirm", PRIVATE_TOPIC)
        world.log("topic confirm", at)
    rights.read_as_holders(world, at, "after `topic confirm`")


@operation(1)
def restore_on_new_machine(world: World, at: Gateway, dice: Random) -> bool:
    lose_machine(world, at, dice)
    start_on_new_machine(world, at)
    if at is world.admin:
        confirm_admin(world)
    return True


@operation(1)
def restore_among_removed(world: World, at: Gateway, dice: Random) -> bool:
    """Restores on a new machine that first meets only removed gateways, which have a new note.

    All other members know of the removal, because an uninformed one may pass that note on. A member without the
    admin key meets only one friend, because two would confirm it. Takes effect if the backup lists the friends.
    """
    if PRIVATE_TOPIC not in at.topics or not world.has_removed_friends or world.old:
        return False
    members, friend = [gateway for gateway in world.gateways if PRIVATE_TOPIC in gateway.topics], world.friends[0]
    reconnect(world, at, dice)
    for member in members:
        revive(world, member)
        rejoin(world, member, dice)
    wait_until(lambda: all(map(world.is_informed, members)), "all members know of the removal")
    lose_machine(world, at, dice)
    at.is_informed = True

    with alone_with(world, at, world.friends if at is world.admin else [friend]):
        note = world.keys[FRIEND].sign(NOTE, friend.now(), [], f"removed-{len(world.written_by_removed)}")
        world.local.add(id := note["id"])
        world.written_by_removed.add(id)
        friend.publish(note, PRIVATE_TOPIC, None)
        start_on_new_machine(world, at)
        has_arrived = friend.id in at.members() and happens_within(DELIVERY_TIMEOUT, lambda: id in at.export())
        world.log(f"the removed {friend} has {'' if has_arrived else 'not '}delivered {id[:8]}", at)
        if has_arrived:
            happens_within(HANDSHAKE_TIMEOUT, lambda: not at.membership()["paused"])
        if at is not world.admin:
            separate(world.friends[1:], world.gateways)
            world.await_same_members(at)
    if at is world.admin:
        confirm_admin(world)

    if has_arrived:
        at.attempt("topic", "sync", PRIVATE_TOPIC)
        is_held = happens_within(DELIVERY_TIMEOUT, lambda: REMOVED_MEMBER in at.review_queue().get(id, ""))
        holders = [member.name for member in members if id in member.export()]
        text = f"{id[:8]} of the removed {friend} is stored at {holders}; in review at {at}: {is_held}"
        world.observe("passed_on", is_held and not holders, text)
    return has_arrived


@operation(0.6)
def recover_admin(world: World, _: Gateway, dice: Random) -> bool:
    """Replaces the admin's machine with one that has only the configuration and the saved admin key."""
    if (at := world.admin).state == "up":
        lost_id = at.id
        lose_machine(world, at, dice)
        losses.drop(at, world.events, Loss.MACHINE)
        at.rules, at.joined, at.rights = Rules(), {at.topics[0], PRIVATE_TOPIC}, Rights(known=at.rights.known)
        world.start(at)
        # Without data, its stream is a new one.
        at.sending_since = at.now()
        at.run("topic", "import-admin", world.admin_key, "--link", world.laptop.run("topic", "link", "global").strip())
        assert at.membership()["paused"], f"{at} sends before its operator has confirmed the members"
        world.publish(at, at.owner, NOTE, PRIVATE_TOPIC)
        wait_until(lambda: at.members() - {at.id} == world.laptop.members() - {at.id}, f"{at} has the newest roster")
        at.run("topic", "confirm", PRIVATE_TOPIC, "--remove", lost_id)
        world.renew_invite()
        world.log("a new machine, recovered with the admin key", at)
        backup(world, at, dice)
        return True
    return False


@operation(1.5)
def shift_clock(world: World, at: Gateway, dice: Random) -> bool:
    """Restarts the gateway with a clock that is some minutes off."""
    world.stop(at, signal.SIGTERM)
    at.skew = dice.choice([skew for skew in (-MAX_SKEW, 0, MAX_SKEW) if skew != at.skew])
    world.start(at)
    world.log(f"restarted with a clock that is {at.skew:+} s off", at)
    return True
