"""Operations for those who use the private topic from outside: owners, guests and sites."""

from random import Random

import rights
from gateways import Gateway
from model import NOTE, PRIVATE_TOPIC, Role, allowed_topics
from operations import backup, leave_topic, operation, restore
from world import PHONE_GUEST, World


@operation(2)
def phone_guest(world: World, at: Gateway, dice: Random) -> bool:
    """A guest reads and writes the private topic, no other, and only until `topic disallow` or `topic leave`."""
    if PRIVATE_TOPIC in at.joined:
        key, event = world.keys[PHONE_GUEST], world.write(at, PHONE_GUEST, NOTE, PRIVATE_TOPIC)
        at.run("topic", "allow", PRIVATE_TOPIC, key.npub())
        event.acknowledged, ids = at.use_phone(PRIVATE_TOPIC, key, event.signed)
        world.log(f"{event} from a phone, which reads {len(ids)} events: OK {event.acknowledged}", at, [event])
        assert event.id in ids or at.rules.may_refuse(event, False), f"{at} has not served its guest"
        inside = {e.id for e in world.events if e.id in ids and PRIVATE_TOPIC in allowed_topics(e, world.events)}
        others = ids - inside - world.written_by_removed
        assert world.old or not others, f"{at}: the guest got {others} of other topics"
        assert at.use_phone(at.topics[0], key, event.signed) == (False, set()), f"{at}: a guest used {at.topics[0]}"
        if at is world.admin or dice.random() < 0.5:
            at.run("topic", "disallow", PRIVATE_TOPIC, key.npub())
        else:
            leave_topic(world, at, PRIVATE_TOPIC)
        assert at.use_phone(PRIVATE_TOPIC, key, event.signed) == (False, set()), f"{at} has served a revoked guest"
        return event.acknowledged
    return False


@operation(4)
def grant_access(world: World, at: Gateway, dice: Random) -> bool:
    """Grants some rights, which a backup may then save."""
    if PRIVATE_TOPIC not in at.joined:
        return False
    roles = [role for role in Role if dice.random() < 0.7]
    for role in roles:
        rights.change(world, at, role, True)
    rights.read_as_holders(world, at, "after a grant")
    if dice.random() < 0.6:
        backup(world, at, dice)
    return bool(roles)


@operation(4)
def revoke_access(world: World, at: Gateway, dice: Random) -> bool:
    """Revokes some rights. The operator may then restore a backup that still has them."""
    roles = [role for role in Role if dice.random() < 0.7 and role in at.rights.granted]
    if PRIVATE_TOPIC not in at.joined or not roles:
        return False
    for role in roles:
        rights.change(world, at, role, False)
    rights.read_as_holders(world, at, "after a removal")
    if dice.random() < 0.4:
        restore(world, at, dice)
    return True


@operation(3)
def confirm_access(world: World, at: Gateway, _: Random) -> bool:
    """On a new machine, removes again the holders that the backup has brought back, and confirms the others."""
    if not at.rights.needs_confirmation or (PRIVATE_TOPIC in at.topics and PRIVATE_TOPIC not in at.joined):
        return False
    for role in [role for role in Role if role in at.rights.unconfirmed - at.rights.granted]:
        rights.change(world, at, role, False)
    # `stale_problem` and `refused_holder` show a failure.
    exit_code = at.attempt("access", "confirm").returncode
    at.rights.unconfirmed, at.rights.needs_confirmation = set(), False
    world.log(f"access confirm: exit code {exit_code}", at)
    rights.read_as_holders(world, at, "after the confirmation")
    return True


def heal(world: World) -> None:
    for at in world.gateways:
        if not confirm_access(world, at, Random(world.seed)):
            rights.read_as_holders(world, at, "after healing")
