"""Which checks belong to which files, for `.ci/run quick`. All lists are separated by spaces, and `*` matches any text."""

from typing import NamedTuple


class Rule(NamedTuple):
    files: str
    steps: str = ""
    # Those whose tests read the files. A package that contains them, and those that depend on it, need no mention.
    packages: str = ""
    # Modules of tests/tests/scenarios and tests/tests/faults.
    modules: str = ""
    # A part of the names of the programs that the step `clients` runs. Empty selects all.
    clients: str = ""


# These check what all commands and settings have in common.
COMMANDS = "bad_start control json_replies settings"

GOSSIP = """ask_* budgets conversations costs *discovery end_to_end expired_versions files_members *inbox *internet interop
    *load_and_faults mailbox::* malformed_peers nat obsolete_copies peer_bans private_* refusals_end
    removals::* rooms several_machines::* sync* timing::sync timing::unread_neighbor topic_links"""
PLUGINS = "*plugin* community hiding upstream_waiting"
RELAY = """access auth bad_messages client_quirks count hosting_friends lifecycle management negentropy page personal_events
    phone proxies rate_limits read_access relay* rooms search* setups sharing timing::fair_queries tls"""
STORE = """budgets count damage deletion disk expired_versions full_disk hiding kill negentropy obsolete_copies power
    read_access relay removals::* *retention *search* *tools_* upgrade"""
UPSTREAM = "*bridge_* conversations end_to_end follow mailbox::relays outbox sending timeline tools_sync upstream_*"

# The first rule that matches a file applies.
RULES = [
    Rule("plugins/examples/*", steps="plugins"),
    Rule(
        "plugins/sdk/* plugins/Cargo.* wit/*",
        steps="plugins lint authoring templates",
        packages="nostr-gateway-plugin-host",
        modules=PLUGINS,
    ),
    Rule("plugins/*", steps="plugins", packages="nostr-gateway-plugin-host", modules=PLUGINS),
    Rule("*Cargo.toml .ci/*", steps="*", packages="*", modules="*"),
    # The gateway.
    Rule("gateway/bench/*", modules="bench timing::measure"),
    Rule("tests/microbenchmarks/* gateway/fuzz/*"),
    Rule("gateway/files/*", modules="files*"),
    Rule("gateway/gossip/*", modules=GOSSIP),
    Rule("gateway/plugin-host/*", modules=PLUGINS),
    Rule("gateway/relay/*", steps="clients", modules=RELAY),
    Rule("gateway/secrets/*", modules="permissions secrets service tools_backup upgrade"),
    Rule("gateway/store/* migrations/*", packages="nostr-gateway-store", modules=STORE),
    Rule("gateway/upstream/*", modules=UPSTREAM),
    Rule("gateway/src/page/*", steps="scripts clients", modules="page*", clients="page"),
    Rule("gateway/src/cli/plugin/*", steps="scripts authoring templates", modules=f"{COMMANDS} {PLUGINS}"),
    Rule("gateway/src/*/plugin*", modules=f"{COMMANDS} {PLUGINS}"),
    Rule("gateway/src/*/topic*", modules=f"{COMMANDS} {GOSSIP}"),
    Rule("gateway/src/*/upstream* gateway/src/*/timeline*", modules=f"{COMMANDS} {UPSTREAM}"),
    Rule("gateway/src/reference/* gateway/tests/*"),
    Rule("gateway/*", modules="*"),
    # The tests. A file of scenarios chooses itself, and those that use it.
    Rule("tests/tests/scenarios/main.rs", modules="*"),
    Rule("tests/tests/scenarios/*.rs tests/tests/faults/*.rs"),
    Rule("tests/tests/*", modules="*"),
    Rule("tests/src/*", steps="clients templates", packages="nostr-gateway-upstream", modules="*"),
    Rule("tests/clients/*", steps="scripts clients"),
    Rule("tests/guides/*", steps="scripts guides"),
    Rule("tests/history/*", steps="scripts history"),
    Rule("tests/packaging/*", steps="scripts package compose guides history"),
    Rule("tests/plugin_templates/*", steps="scripts templates"),
    Rule("tests/mailbox/* tests/spam/* .github/*", steps="scripts"),
    # Packaging and the manual. A scenario that names such a file is chosen, too.
    Rule("config/default.toml", packages="nostr-gateway", modules=COMMANDS),
    Rule("config/packaging/* LICENSE", steps="scripts package", packages="nostr-gateway"),
    Rule("config/* docker-compose.yml .dockerignore", steps="compose", modules="harness interop monitoring_files"),
    Rule("docs/guide/plugin.md", steps="guides authoring"),
    Rule("docs/guide/*", steps="guides", packages="nostr-gateway"),
    Rule("docs/reference/*", packages="nostr-gateway"),
    Rule("docs/spec/sharing.md", packages="nostr-gateway-pipeline"),
    Rule("docs/spec/*", packages="nostr-gateway-protocol"),
    Rule("docs/* *.md justfile"),
    Rule("*", steps="*", packages="*", modules="*"),
]

# Each of these that matches applies as well.
EXTRA_RULES = [
    Rule("gateway/*.rs tests/*.rs", steps="lint"),
    Rule("*.py *.mjs *.sh", steps="scripts"),
    Rule("plugins/blocklist/* plugins/fixtures-jobs/*", steps="history"),
    Rule("tests/src/bin/*-relay.rs", steps="compose"),
    Rule("gateway/*/problems*", modules="problems*"),
    Rule("tests/*/plugin_authoring.rs tests/src/*", steps="authoring"),
]
