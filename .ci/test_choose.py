"""Tests what `.ci/run quick` chooses, with the table of CONTRIBUTING.md."""

import fnmatch
import unittest

import choose

# A changed file, then what must be chosen, and what must not.
CASES = [
    ("docs/guide/troubleshooting.md", "links build guides tests nostr-gateway", "lint clients system history"),
    ("docs/guide/plugin.md", "guides authoring", "lint"),
    ("docs/reference/access.md", "system community:: proxies::", "relay:: clients"),
    ("docs/spec/mailbox.md", "tests nostr-gateway-protocol", "nostr-gateway-store"),
    ("README.md", "links system demo::", "lint history"),
    ("CHANGELOG.md", "format links", "tests system lint"),
    ("gateway/src/page/static/app.js", "scripts clients page:: nostr-gateway", "lint history sync::"),
    ("gateway/src/page/sessions.rs", "lint clients page::", "sync::"),
    (
        "gateway/upstream/src/lib.rs",
        "lint nostr-gateway-upstream nostr-gateway bridge_up:: timing::bridge_misbehaving_relays::",
        "nostr-gateway-store nat:: history package",
    ),
    ("gateway/store/src/lib.rs", "nostr-gateway-store nostr-gateway-upstream upgrade:: power::", "nat::"),
    ("migrations/9999_new.sql", "nostr-gateway-store upgrade::", "nat::"),
    ("gateway/protocol/src/lib.rs", "nostr-gateway-gossip nat:: relay:: kill::", "nostr-gateway-sys"),
    ("gateway/src/commands/upstream/mod.rs", "upstream_edit:: json_replies::", "nat:: nostr-gateway-upstream"),
    ("gateway/src/app/start.rs", "lifecycle:: nat::", "nostr-gateway-store"),
    ("gateway/src/cli/plugin/template/gitignore", "authoring templates", "nat::"),
    ("plugins/spam/src/lib.rs", "plugins nostr-gateway-plugin-host", "nat::"),
    ("plugins/blocklist/blocklist.wasm", "end_to_end:: settings:: history", "package"),
    ("tests/tests/scenarios/common/sharing.rs", "timing::inbox:: tools_backup::", "tests"),
    ("wit/0.5.0/new.wit", "plugins authoring templates", "nat::"),
    ("tests/tests/scenarios/plugin_jobs.rs", "lint plugin_jobs:: plugin_queries::", "tests nat::"),
    ("tests/tests/scenarios/removals/support.rs", "removals::rights::", "tests nat::"),
    ("tests/tests/scenarios/common/sync.rs", "sync:: timing::sync::", "tests"),
    ("tests/src/scripted/mod.rs", "nostr-gateway-upstream nat:: clients", "package"),
    ("tests/clients/README.md", "clients", "history"),
    ("tests/history/run", "scripts build history", "tests system"),
    ("config/grafana/dashboards/nostr-gateway.json", "compose monitoring_files::", "history"),
]


def chosen(path):
    choice = choose.choose([path])
    return choice.steps | choice.packages | {f"{module}::" for module in choice.modules}


class ChooseTest(unittest.TestCase):
    def test_each_file_chooses_its_checks(self):
        for path, wanted, unwanted in CASES:
            with self.subTest(path):
                found = chosen(path)
                self.assertEqual(set(wanted.split()) - found, set())
                self.assertEqual(set(unwanted.split()) & found, set())

    def test_settings_of_the_build_and_unknown_files_choose_everything(self):
        for path in ["Cargo.lock", "gateway/relay/Cargo.toml", ".ci/run", "new/folder.txt"]:
            with self.subTest(path):
                self.assertEqual(choose.left_out(choose.choose([path])), "Left out: nothing\n")

    def test_it_says_what_it_left_out(self):
        words = choose.left_out(choose.choose(["gateway/upstream/src/lib.rs"])).replace(",", "").split()
        self.assertLessEqual({"history", "nostr-gateway-store", "nat"}, set(words))
        self.assertFalse({"lint", "nostr-gateway-upstream", "bridge_up"} & set(words))

    def test_each_pattern_names_a_module(self):
        for pattern in " ".join(rule.modules for rule in choose.RULES).split():
            self.assertTrue(fnmatch.filter(choose.test_modules(), pattern), pattern)
