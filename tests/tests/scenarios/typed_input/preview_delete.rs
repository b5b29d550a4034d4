//! Tests the previews of `delete` and `sync`, and what `delete` and `export` spare.

use std::fs;

use nostr_gateway_tests::{Gateway, ScriptedRelay, events, scripted::Script};
use nostr_sdk::Keys;
use serde_json::json;

use super::{Table, builder, contents, publish, run, stdout, write_events};

/// 2020-09-13.
const LONG_AGO: u64 = 1_600_000_000;

/// Starts a gateway with 12 old notes: 3 public ones of an owner, and 7 public and 2 private ones of another author.
async fn with_old_notes() -> Gateway {
    let (gateway, owner, author) = (builder().start().await, Keys::generate(), Keys::generate());
    gateway.add_owner(&owner).await;
    stdout(&gateway, "topic create den --private").await;

    for (keys, topic, count) in [(&owner, "town", 3), (&author, "town", 7), (&author, "den", 2)] {
        let notes = (0..count).map(|n| events::event(keys, 1, topic, &[], LONG_AGO + n));
        publish(&gateway, topic, &Vec::from_iter(notes)).await;
    }
    gateway
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_says_what_it_understood() {
    let mut gateway = with_old_notes().await;
    let counts = ["12 events", "3 of owners", "2 private"];

    let mut table = Table::default();
    for state in ["running", "stopped"] {
        for (selection, understood) in [
            ("--older-than 6m", "6 minutes"),
            ("--older-than 6mo", "6 months"),
            ("--older-than 2020-12-01", "2020-12-01"),
            (r#"{"until":1606824000}"#, "2020-12-01"),
        ] {
            let result = run(&gateway, &format!("delete --dry-run {selection}")).await;
            let fragments = [&counts[..], &[understood]].concat();
            table.contains(&format!("{state}: {selection}"), &result.stderr, &fragments);
        }

        if gateway.is_running() {
            gateway.interrupt().await;
        }
    }

    let line = "delete --older-than 6m --yes";
    table.contains(line, &run(&gateway, line).await.stderr, &counts);
    table.equal(line, contents(&gateway, "export").await.len(), 0);
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn sync_says_what_it_sends() {
    let (gateway, relay) = (with_old_notes().await, ScriptedRelay::start(Script::default()).await);

    let mut table = Table::default();
    for (flag, sent) in [("--dry-run", 0), ("", 10)] {
        let line = format!("sync {} --direction up --since 2020-01-15 {flag}", relay.url());
        let result = run(&gateway, &line).await;
        table.contains(&line, &result.stderr, &["10 events", "3 of owners", "2020-01-15"]);
        table.equal(&line, (result.code, relay.ids().len()), (Some(0), sent));
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn scripts_get_the_released_output() {
    let (gateway, relay) = (with_old_notes().await, ScriptedRelay::start(Script::default()).await);
    let sync = format!("sync {} --direction up --dry-run", relay.url());
    let mut table = Table::default();

    for (line, expected) in [
        ("delete {} --dry-run", "12 events match; nothing was deleted"),
        (&sync, "10 events of this gateway are missing there"),
    ] {
        table.equal(line, stdout(&gateway, line).await.as_str(), expected);
    }
    table.exits("not confirmed", &run(&gateway, "delete {}").await, 2, &["--yes"]);

    for (line, field, count) in [
        (sync.as_str(), "missing_there", 10),
        ("delete {} --dry-run", "matches", 12),
        ("delete {} --topic den --yes", "deleted", 2),
        (&format!("ban {}", Keys::generate().public_key()), "deleted", 0),
    ] {
        let result = run(&gateway, &format!("{line} --json")).await;
        table.check(line, result.json()[field] == count, &format!("{field}: {count}"), &result);
        table.succeeds_quietly(line, &result);
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_age_alone_spares_the_current_events_of_owners() {
    const CURRENT: &str = "article follows profile wallet";
    let [owner, configured, author] = [(); 3].map(|()| Keys::generate());
    let owners = format!("['{}']", configured.public_key());
    let mut gateway = builder().set("relay", "owners", &owners).start().await;
    gateway.add_owner(&owner).await;
    let stored = [
        (&owner, 0, "profile"),
        (&configured, 3, "follows"),
        (&owner, 17_375, "wallet"),
        (&owner, 30_023, "article"),
        (&owner, 1, "note"),
        (&author, 0, "other"),
    ]
    .map(|(keys, kind, text)| events::event(keys, kind, text, &[&["d", text]], LONG_AGO));
    write_events(&gateway, "old.jsonl", &stored);

    let with_filter = |filter| format!("90d {filter}");
    let rows = [
        ("90d", CURRENT),
        ("2020-12-01", CURRENT),
        ("90d {}", CURRENT),
        ("90d --include-current", ""),
        (&with_filter(json!({ "kinds": [0, 3] })), "article note wallet"),
        (&with_filter(json!({ "authors": [owner.public_key()] })), "follows other"),
        (&with_filter(json!({ "ids": [stored[0].id] })), "article follows note other wallet"),
        (&with_filter(json!({ "#d": ["article"] })), "follows note other profile wallet"),
    ];

    let mut table = Table::default();
    for state in ["running", "stopped"] {
        for (selection, remaining) in rows {
            stdout(&gateway, "import old.jsonl --no-topics").await;
            assert_eq!(contents(&gateway, "export").await.len(), stored.len());

            let row = format!("{state}: {selection}");
            let result = run(&gateway, &format!("delete --yes --older-than {selection}")).await;
            let hint = (remaining == CURRENT).then_some("--include-current");
            table.exits(&row, &result, 0, hint.as_slice());
            table.equal(&row, contents(&gateway, "export").await.join(" ").as_str(), remaining);
        }

        if gateway.is_running() {
            gateway.interrupt().await;
        }
    }
    table.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn export_overwrites_an_export_but_not_a_backup() {
    let gateway = with_old_notes().await;
    for name in ["events.jsonl", "events.jsonl.gz", "events.jsonl.zst"].repeat(2) {
        stdout(&gateway, &format!("export -o {name}")).await;
    }

    stdout(&gateway, "backup saved").await;
    let file = gateway.config_file().with_file_name("saved");
    let backup = fs::read(&file).unwrap();

    let result = run(&gateway, "export -o saved").await;
    assert!(fs::read(&file).unwrap() == backup, "the backup was overwritten: {result:?}");
    assert!(matches!(result.code, Some(1 | 2)), "{result:?}");
}
