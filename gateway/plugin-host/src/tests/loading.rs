//! Tests of loading a directory of plugins.

use std::path::Path;

use nostr_gateway_protocol::Reason;

use super::*;

/// The decision for a failed plugin, which does not contain the cause.
fn failed(id: &str) -> Decision {
    Decision::Reject(Reason::error(format!("plugin {id} failed")))
}

#[test]
fn a_missing_directory_is_an_error_only_if_required() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("absent");
    assert!(PluginChain::load(&path, false, services()).unwrap().is_empty());
    let error = PluginChain::load(&path, true, services()).err().unwrap().to_string();
    assert!(
        error.starts_with(&format!("the plugins folder {} cannot be read: ", path.display())),
        "{error}"
    );
}

#[test]
fn other_files_are_ignored() {
    let plugins = Plugins::new();
    fs::write(plugins.0.path().join("README"), "x").unwrap();
    fs::create_dir(plugins.0.path().join("notes")).unwrap();
    fs::create_dir(plugins.0.path().join(".git")).unwrap();
    fs::write(plugins.0.path().join(".git/plugin.toml"), "x").unwrap();
    let mut plugins = plugins.load();
    assert!(plugins.chain.is_empty());
    assert_eq!(plugins.ask("x"), Decision::Accept);
}

#[test]
fn misplaced_plugins_cause_a_warning() {
    let plugins = Plugins::new();
    let path = |name: &str| plugins.0.path().join(name);
    for name in ["README", "plugin.toml", "loose.wasm"] {
        fs::write(path(name), "x").unwrap();
    }
    for folder in ["notes", "unfinished"] {
        fs::create_dir(path(folder)).unwrap();
    }
    fs::write(path("notes/a.txt"), "x").unwrap();
    fs::write(path("unfinished/a.wasm"), "x").unwrap();
    let log = logged(|| assert!(plugins.load().chain.is_empty()));
    for name in ["plugin.toml", "loose.wasm", "unfinished"] {
        assert!(log.contains(&path(name).display().to_string()), "{name}: {log}");
    }
    assert_eq!(log.matches("WARN").count(), 3, "{log}");
}

#[cfg(unix)]
#[test]
fn linked_folders_are_loaded_and_dangling_links_not_skipped() {
    let elsewhere = Plugins::new().fixture("a", "");
    let plugins = Plugins::new();
    let link = |from: &str, to: &str| {
        std::os::unix::fs::symlink(elsewhere.0.path().join(from), plugins.0.path().join(to))
            .unwrap();
    };
    link("a", "a");
    assert_eq!(plugins.load().answer("calls"), "blocked: 1");
    link("gone", "b");
    let mut plugins = plugins.load();
    assert_eq!(plugins.ask("x"), failed("b"));
    assert!(plugins.cause("b").starts_with("plugin.toml: it cannot be read: "));
}

#[test]
fn a_broken_plugin_is_logged_once_and_refuses_its_scope() {
    let plugins = Plugins::new().fixture("good", "order = 1\n").folder(
        "bad",
        "id = \"bad\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
             file = \"plugin.wasm\"\n[applies_to]\nkinds = [1]",
        b"\0asm\x0d\0\x01\0rubbish",
    );
    let log = logged(|| {
        let mut plugins = plugins.load();
        assert_eq!(plugins.ask("hello"), failed("bad"));
        assert_eq!(plugins.ask_with(&event(2, "x"), &client(), &[]), Decision::Accept);
        assert!(
            plugins.cause("bad").starts_with("plugin.wasm: it does not compile as a component: ")
        );
    });

    // Another test may have compiled the good plugin already.
    let mut lines = Vec::from_iter(log.lines().filter(|line| !line.contains("compiling good")));
    assert!(lines.remove(0).contains("compiling bad"), "{log}");
    assert_eq!(lines.len(), 1, "{log}");
    let file = Path::new("bad").join("plugin.wasm").display().to_string();
    assert!(lines[0].contains("ERROR") && lines[0].contains(&file), "{log}");
    assert!(lines[0].contains("plugin failed to load; events in its scope are refused"), "{log}");
}

#[test]
fn a_broken_plugin_may_let_events_pass() {
    let manifest = "id = \"bad\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
                    file = \"absent.wasm\"\non_failure = \"pass\"";
    let mut plugins = Plugins::new().folder("bad", manifest, b"").load();
    assert_eq!(plugins.ask("hello"), Decision::Accept);
    assert!(plugins.cause("bad").starts_with("absent.wasm: it cannot be read: "));
}

#[test]
fn an_unreadable_manifest_refuses_everything() {
    let mut plugins = Plugins::new().folder("bad", "id = 3", FIXTURES).load();
    assert_eq!(plugins.ask("hello"), failed("bad"));
    assert_eq!(
        plugins.cause("bad"),
        "plugin.toml: line 1: invalid type: integer `3`, expected a string"
    );
}

#[test]
fn the_second_plugin_with_an_id_does_not_run() {
    let twin = "id = \"a\"\nversion = \"2.0.0\"\nworld = \"event-filter\"\n\
                file = \"plugin.wasm\"\norder = 9\n[applies_to]\nkinds = [1]";
    let mut plugins = Plugins::new().fixture("a", "").folder("twin", twin, FIXTURES).load();
    assert_eq!(plugins.ask("hello"), failed("a"));
    assert_eq!(plugins.ask_with(&event(2, "x"), &client(), &[]), Decision::Accept);
    let second = plugins.chain.summary().remove(1);
    assert_eq!((second.id.as_str(), second.version.as_str()), ("a", "2.0.0"));
    let cause = "another plugin already has the id \"a\"".to_owned();
    assert_eq!(second.state, PluginState::Broken { cause });
}

#[test]
fn an_unlisted_capability_is_not_linked() {
    let manifest = |listed: &str| {
        format!(
            "id = \"a\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
             file = \"plugin.wasm\"\ncapabilities = [{listed}]"
        )
    };
    let cause = |listed| Plugins::new().folder("a", &manifest(listed), FIXTURES).load().cause("a");
    for (listed, missing) in [("\"log\", \"config\"", "clock"), ("\"clock\", \"config\"", "log")] {
        assert_eq!(
            cause(listed),
            format!(
                "plugin.wasm: it imports the interface `{missing}`: add \"{missing}\" to \
                 capabilities to allow it"
            )
        );
    }
}

#[test]
fn a_core_module_is_recognized() {
    let manifest = "id = \"a\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
                    file = \"plugin.wasm\"";
    let cause = |bytes: &[u8]| Plugins::new().folder("a", manifest, bytes).load().cause("a");
    assert_eq!(
        cause(b"\0asm\x01\0\0\0"),
        "plugin.wasm: it is a core module, not a component; see docs/guide/plugin.md"
    );
    // A valid component that exports nothing.
    assert!(
        cause(b"\0asm\x0d\0\x01\0")
            .starts_with("plugin.wasm: it does not implement the world event-filter: "),
        "{}",
        cause(b"\0asm\x0d\0\x01\0")
    );
}

#[test]
fn an_init_that_fails_hangs_or_panics_breaks_only_its_plugin() {
    for (init, cause) in [
        ("fail", "plugin.wasm: it did not start: its init failed: told to fail in init"),
        ("loop", "plugin.wasm: it did not start: it ran longer than 2000 ms"),
        ("panic", "plugin.wasm: it did not start: it trapped: "),
    ] {
        let more = format!("[config]\ninit = \"{init}\"");
        let mut plugins = Plugins::new().fixture("a", &more).load();
        assert!(plugins.cause("a").starts_with(cause), "{}", plugins.cause("a"));
        assert_eq!(plugins.ask("hello"), failed("a"));
    }
}

/// Plugins built for a released version of the interface keep working. These components are those of the day
/// of the release, even if the fixtures change.
#[test]
fn components_of_all_released_interfaces_load() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../plugins/fixtures/interfaces");
    let mut versions = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let version = entry.unwrap().path();
        let component = |name: &str| fs::read(version.join(name)).unwrap();
        let manifest = |id: &str, world: &str, capabilities: &str| {
            format!(
                "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"{world}\"\n\
                 file = \"plugin.wasm\"\ncapabilities = [{capabilities}]\n"
            )
        };
        let (filter, out) = (
            manifest("a", "event-filter", "\"log\", \"config\", \"clock\""),
            "[applies_to]\ndirections = [\"in\", \"to-topics\"]\n",
        );
        let mut plugins =
            Plugins::new().folder("a", &(filter + out), &component("fixtures.wasm")).load();
        assert_eq!(plugins.ask("hello"), Decision::Accept, "{}", version.display());
        assert_eq!(plugins.answer("reject:no"), "blocked: no");
        assert_eq!(plugins.ask("shadow"), Decision::ShadowReject);
        assert_eq!(plugins.ask("route:x"), Decision::Route(vec![topic("x")]));
        assert!(plugins.answer("echo").contains(AUTHOR));
        assert_eq!(plugins.answer("keys"), "blocked: []");
        assert_eq!(plugins.answer("address"), "blocked: Some(\"127.0.0.1\")");
        assert!(plugins.answer("now").starts_with("blocked: 1"));
        assert!(plugins.leave("out:reject:no", Direction::ToTopics, &["x"]).is_err());

        let store = manifest("a", "event-filter", "\"log\", \"kv\", \"lookup\"");
        let mut plugins =
            Plugins::new().folder("a", &store, &component("fixtures-store.wasm")).load();
        for (asked, answer) in [
            ("set x 1", "Ok(())"),
            ("increment x 1 60", "Ok(2)"),
            ("swap x 2 3", "Ok(true)"),
            ("get x", "Some(\"3\")"),
            ("delete x", "true"),
            (
                &format!("author {AUTHOR}"),
                "Ok(Author { events: 0, has-profile: false, has-follows: false })",
            ),
            (&format!("count {AUTHOR} 1 0 9"), "Ok(0)"),
            (&format!("follows {AUTHOR} {AUTHOR}"), "Ok(false)"),
            (&format!("list {AUTHOR} 9"), "Ok([])"),
            (&format!("tags {AUTHOR} 10000 9"), "Ok([])"),
        ] {
            assert_eq!(plugins.answer(asked), format!("blocked: {answer}"), "{asked}");
        }

        let topics = manifest("a", "topic-policy", "\"log\"");
        let mut plugins =
            Plugins::new().folder("a", &topics, &component("fixtures-topics.wasm")).load();
        assert_eq!(plugins.ask("to:x"), Decision::Route(vec![topic("x")]));
        assert!(plugins.chain.may_visit(&topic("open")) && !plugins.chain.may_visit(&topic("no")));

        let rotation = manifest("a", "secret-rotation", "\"log\", \"config\"");
        let plugins =
            Plugins::new().folder("a", &rotation, &component("rotate-by-age.wasm")).load();
        assert!(matches!(plugins.chain.summary()[0].state, PluginState::Ready { .. }));
        versions.push(version.file_name().unwrap().to_str().unwrap().to_owned());
    }
    assert!(versions.contains(&"0.1.0".to_owned()), "{versions:?}");
}

#[test]
fn an_incompatible_interface_version_is_named() {
    let manifest = "id = \"a\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
                    file = \"plugin.wasm\"\ncapabilities = [\"log\", \"config\", \"clock\"]";
    // The version is only in the names of imports and exports, always with five characters.
    let mut component = FIXTURES.to_vec();
    let (from, to) = (b"@0.5.0", b"@0.7.3");
    let places: Vec<_> =
        (0..component.len() - from.len()).filter(|&n| component[n..].starts_with(from)).collect();
    assert!(places.len() > 3);
    for place in places {
        component[place..place + to.len()].copy_from_slice(to);
    }
    let cause = Plugins::new().folder("a", manifest, &component).load().cause("a");
    assert_eq!(
        cause,
        "plugin.wasm: it was built for version 0.7.3 of the plugin interface; this gateway has 0.1.0, 0.2.0, 0.3.0, 0.4.0, 0.5.0"
    );
}

#[test]
fn the_blocklist_blocks_as_configured() {
    let manifest = include_str!("../../../../plugins/blocklist/plugin.toml")
        .replace("blocklist.wasm", "plugin.wasm")
        .replace("config_schema = \"config.schema.json\"\n", "");
    let listing = |authors: &str, words: &str| {
        let manifest = manifest
            .replace("authors = []", &format!("authors = [{authors}]"))
            .replace("words = []", &format!("words = [{words}]"));
        Plugins::new().folder("blocklist", &manifest, BLOCKLIST).load()
    };
    assert_eq!(listing("", "").ask("anything"), Decision::Accept);
    let mut by_word = listing("", "\"ÄRGER\"");
    assert_eq!(by_word.answer("Nur ärger!"), "blocked: a word is on the blocklist");
    assert_eq!(by_word.ask("peace"), Decision::Accept);
    let mut by_author = listing(&format!("\"{AUTHOR}\""), "");
    assert_eq!(by_author.answer("hi"), "blocked: this author is on the blocklist");
    assert_eq!(
        listing("\"alice\"", "").cause("blocklist"),
        "blocklist.wasm: it did not start: its init failed: config.authors[0]: want a public key \
         of 64 hexadecimal digits"
            .replace("blocklist.wasm", "plugin.wasm")
    );
    assert_eq!(
        listing("3", "").cause("blocklist"),
        "plugin.wasm: it did not start: its init failed: config.authors: invalid type: integer \
         `3`, expected a string"
    );
}
