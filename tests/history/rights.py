"""Grants, revokes and tries the rights to read the private topic from outside: of an owner, a guest and a site.

It also repeats the grants of plugins.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import client
from gateways import Gateway, served
from model import NOTE, PRIVATE_TOPIC, Role
from reports import Reading
from world import World


def change(world: World, at: Gateway, role: Role, is_granted: bool) -> None:
    holder = role.value if role is Role.SITE else world.keys[role.value].npub()
    if role is Role.OWNER:
        at.run(*(["phone", "on"] if is_granted else ["owner", "remove"]), holder)
    else:
        at.run("topic", "allow" if is_granted else "disallow", PRIVATE_TOPIC, holder)
    (at.rights.grant if is_granted else at.rights.revoke)(role)
    world.log(f"the {role.name.lower()} is {'allowed' if is_granted else 'removed'}", at)


def grant_again(world: World, at: Gateway, grants: dict[str, str]) -> None:
    """Follows a restore in place, which brings back the plugins that were removed since, but not their grants."""
    for id in grants:
        line = next(line for line in at.run("plugin", "list").splitlines() if line.split()[:1] == [id])
        world.observe("restored_grant", "disabled" in line, f"the restore of {at} has granted again: {line}")
    for id, capability in grants.items():
        at.run("plugin", "enable", id, "--grant", capability)
        world.log(f"grants {capability} to {id} again", at)


def read(world: World, at: Gateway, role: Role, topic: str | None) -> set[str]:
    """Returns the ids of the notes that the holder gets at the topic's URL, or on `/`."""
    url, origin = (at.url(topic), role.value) if role is Role.SITE else (at.phone_url(topic), None)
    # The phone port may be closed.
    with suppress(ConnectionRefusedError), closing(client.connect(url, None, origin)) as relay:
        if not origin:
            at.authenticate(relay, url, world.keys[role.value])
        return served(relay, {"kinds": [NOTE], "limit": 5000})
    return set()


def read_as_holders(world: World, at: Gateway, when: str) -> None:
    """Publishes a private note, and records what each present or former holder reads."""
    if at.rights.known and PRIVATE_TOPIC in at.joined:
        note = world.publish(at, at.owner, NOTE, PRIVATE_TOPIC)
        roles = [role for role in Role if role in at.rights.known]
        # In parallel, because the phone port takes three seconds to refuse a client. It always refuses a guest on `/`.
        with ThreadPoolExecutor(2 * len(roles)) as pool:
            topics = {role: (PRIVATE_TOPIC,) if role is Role.GUEST else (PRIVATE_TOPIC, None) for role in roles}
            reads = {role: [pool.submit(read, world, at, role, topic) for topic in topics[role]] for role in roles}
        for role in roles:
            ids = {id for done in reads[role] for id in done.result()}
            world.readings.append(Reading(at, role, when, at.rights.may_read(role), note, ids))
