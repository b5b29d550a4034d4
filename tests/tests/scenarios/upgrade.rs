//! Tests upgrades of data directories of earlier releases. `tests/data` has a sample for each format.

use std::{
    collections::BTreeSet, fs, ops::RangeInclusive, path::Path, process::Command, time::Duration,
};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, events, http, poll_until,
};
use nostr_sdk::Keys;
use serde_json::{Value, json};

use crate::{GATEWAY, removals::support::waiting_in};

/// Each sample is the one before it after an upgrade. Format 14 adds an owner with a replaced follow list,
/// format 15 an event in the review queue, format 16 a web site that may use `den`, format 17 events in
/// every pool, a user of a local program and the tombstone of a stranger's request, format 18 a hidden event
/// and the name of a peer, format 19 the id of that hidden event, format 20 an invite with a name,
/// format 21 an event that waits for the job of a removed plugin, format 22 a file in `den`, format 23 the
/// limit of a relay, format 24 a downtime, format 25 an unconfirmed owner, format 26 a relay's latest posts and a
/// lifted ban, format 27 an event of a stream that a job has refused, format 28 a second claim to the file,
/// format 29 notes whose tags are only partly in the index, format 30 an expired version, format 31 an
/// imported note that is kept back, format 32 a journal of what to fetch again, format 33 an answer that waits,
/// and format 34 a decision for replicas.
const FORMATS: RangeInclusive<u8> = 12..=34;
const IDS: &str = include_str!("../data/format-12-ids.txt");
const FILE: &str = "/8f259a8c625819118e90e9ed098cf46359c2d7289bf28d19788e9f9939f61ea3";
const ENDPOINT: &str = "d8202ec575a43fbdff095fa34aeaa4444c0127f63c9831d5a482cef0c64e932a";

fn unpack(archive: &str, builder: &GatewayBuilder) {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data").join(archive);
    let directory = builder.data_dir();
    let parent = directory.parent().unwrap();
    fs::create_dir_all(parent).unwrap();
    // The archive contains the folder `data`.
    let unpacked = Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(parent).output();
    let unpacked = unpacked.unwrap();
    assert!(unpacked.status.success(), "{unpacked:?}");
}

#[tokio::test]
async fn an_odd_topic_in_the_flags_of_an_earlier_release_stays_valid() {
    let builder = GatewayBuilder::new(GATEWAY, "upgrade")
        .unset("topics", "default")
        .argument("--topic=notes.txt");
    unpack("format-15-audiences.tar.xz", &builder);

    let mut gateway = builder.start().await;
    gateway.interrupt().await;
    assert_eq!(gateway.restart().await.topic_status("notes.txt").await["name"], "notes.txt");
}

/// Each event of this sample of format 15 has its audience as its content: a name, and for a local event the reason.
#[tokio::test]
async fn stored_events_get_their_audience() {
    let builder = GatewayBuilder::new(GATEWAY, "upgrade").default_sharing("global");
    unpack("format-15-audiences.tar.xz", &builder);
    let gateway = builder.start().await;
    let exported = gateway.command(&["export"]).await.stdout;
    let events: Vec<Value> =
        exported.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(events.len(), 19);
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://client.example").await;
    for event in events {
        let (id, expected) = (event["id"].as_str().unwrap(), event["content"].as_str().unwrap());
        let place = gateway.command(&["where", id, "--json"]).await.json();
        let found = match place["audience"].as_str().unwrap() {
            "local" => format!("local {}", place["local"]["reason"].as_str().unwrap()),
            name => name.to_owned(),
        };
        assert_eq!(found, expected, "{event}");
        let is_open =
            !["private", "parties", "local personal"].contains(&expected) && event["kind"] != 14;
        assert_eq!(page.count(&[json!({"ids": [id]})]).await, u64::from(is_open), "{event}");
    }
}

fn decisions_for_replicas(data: &Path) -> usize {
    let database = rusqlite::Connection::open(data.join("gateway.db")).unwrap();
    database
        .query_row("SELECT count(*) FROM decisions", [], |row| row.get::<_, u16>(0))
        .unwrap()
        .into()
}

#[tokio::test]
async fn data_of_earlier_releases_opens_completely() {
    for format in FORMATS {
        let since = |first: u8| usize::from(format >= first);
        let builder =
            GatewayBuilder::new(GATEWAY, "upgrade").start_within(Duration::from_secs(120));
        unpack(&format!("format-{format}.tar.xz"), &builder);
        let mut gateway = builder.start().await;
        assert_eq!(gateway.endpoint, ENDPOINT, "the identity must be kept");
        let status = gateway.status().await;
        let names = |list: &Value, key: &str| -> BTreeSet<String> {
            let items = list.as_array().unwrap().iter();
            items.map(|item| item[key].as_str().unwrap().to_owned()).collect()
        };
        let topics = names(&status["topics"], "name");
        assert!(["cats", "den"].iter().all(|name| topics.contains(*name)), "{topics:?}");
        assert_eq!(status["sites"].as_array().unwrap().len(), since(16));
        let plugins = gateway.command(&["plugin", "list", "--json"]).await.stdout;
        assert!(["blocklist", "rate-limit"].iter().all(|id| plugins.contains(id)), "{plugins}");
        let owners = gateway.command(&["owner", "list", "--json"]).await.json()["owners"].take();
        assert_eq!(owners.as_array().unwrap().len(), since(14));
        let rights = gateway.command(&["access", "list", "--json"]).await.json()["rights"].take();
        let rights = rights.as_array().unwrap().iter();
        assert_eq!(rights.filter(|right| right["unconfirmed"] == true).count(), since(25));
        let review = gateway.command(&["review", "list", "--json"]).await.json();
        assert_eq!(review["held"].as_array().unwrap().len(), since(15));
        let hidden = gateway.command(&["hidden", "--json"]).await.json();
        assert_eq!(hidden["total"], since(18));
        let mut client = RawClient::connect(&gateway.url()).await;
        assert_eq!(client.count(&[json!({"#t": ["press"]})]).await, 26);
        let tags = Vec::from_iter((0..110).map(|n| format!("tail{n}")));
        assert_eq!(client.count(&[json!({"#t": tags})]).await, 110 * since(29) as u64);
        let file = http::get(&gateway.relay, FILE).await;
        assert_eq!(usize::from(file.status == 200), since(22));
        let seller = Keys::parse(&"1e".repeat(32)).unwrap();
        let older = events::event(&seller, 30_402, "for sale", &[&["d", "chair"]], 1_700_000_000);
        let (_, answer) = client.publish(&older).await;
        assert_eq!(usize::from(answer.starts_with("replaced: ")), since(30), "{answer}");
        let kept = gateway.command(&["upstream", "release", "--import", "--json"]).await.json();
        assert_eq!(kept["released"], since(31));
        assert_eq!(waiting_in(&gateway, "sharing").await.len(), since(33));
        assert_eq!(
            decisions_for_replicas(&gateway.data_dir()),
            since(34),
            "earlier ones stay local"
        );
        if format == 21 {
            let is_released = async || exported(&gateway, "content").await.take("waits for a job");
            poll_until("the waiting event is released", REPLY_TIMEOUT, is_released).await;
        }
        if format >= 14 {
            let lists = gateway.command(&["lists", "--json"]).await.json();
            assert_eq!(lists["lists"][0]["versions"][0]["entries"], 40, "{lists}");
        }
        let expected: BTreeSet<&str> = IDS.lines().collect();
        for run in ["running", "stopped"] {
            let exported = if run == "running" {
                gateway.command(&["export"]).await
            } else {
                gateway.interrupt().await;
                gateway.command(&["export"]).await
            };
            exported.assert_success();
            let ids: Vec<Value> =
                exported.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
            let ids: BTreeSet<&str> =
                ids.iter().map(|event| event["id"].as_str().unwrap()).collect();
            let missing: Vec<_> = expected.difference(&ids).collect();
            assert!(missing.is_empty(), "{run}: {} are missing: {missing:?}", missing.len());
        }
    }
}

#[tokio::test]
#[ignore = "needs python3"]
async fn the_saved_limit_of_a_relay_is_known_before_it_answers() {
    let builder = GatewayBuilder::new(GATEWAY, "upgrade").topics(&["cats"]);
    let builder = builder.upstream("tight", "ws://127.0.0.1:1", "cats");
    unpack("format-23.tar.xz", &builder);
    // The limit of the sample has ended.
    let renew = "import sqlite3, sys, time\n\
        with sqlite3.connect(sys.argv[1]) as store: store.execute('UPDATE relay_limits SET expires_at = ?', [int(time.time()) + 3600])";
    let database = builder.data_dir().join("gateway.db");
    assert!(Command::new("python3").args(["-c", renew]).arg(database).status().unwrap().success());
    let gateway = builder.start().await;
    let is_known = |stream: &Value| stream["relays"][0]["learned_limits"] == json!({"kinds": 10});
    gateway.wait_for_stream("tight", "the limit is known", REPLY_TIMEOUT, is_known).await;
}

/// The sample of format 31 has a stream's progress, a lifted ban, and limits that have removed events.
#[tokio::test]
#[ignore = "needs python3"]
async fn saved_progress_is_checked_once_after_the_upgrade() {
    let query = "import sqlite3, sys\n\
        store = sqlite3.connect(sys.argv[1])\n\
        print(*store.execute('SELECT number, source, hex(substr(author, 1, 2)) FROM refetch_journal'))\n\
        print(*store.execute('SELECT source, rule, since FROM refused_spans'))";
    let expected =
        "(1, 'events', '1111') (2, 'events', '') (3, 'context', '')\n('all', 'limit', 0)\n";

    let builder = GatewayBuilder::new(GATEWAY, "upgrade").start_within(Duration::from_secs(120));
    unpack("format-31.tar.xz", &builder);
    for start in ["first", "second"] {
        builder.clone().start().await.interrupt().await;
        let database = builder.data_dir().join("gateway.db");
        let saved = Command::new("python3").args(["-c", query]).arg(database).output().unwrap();
        assert_eq!(String::from_utf8_lossy(&saved.stdout), expected, "{start} start");
    }
}

#[tokio::test]
async fn the_outbox_does_not_send_what_waited_before_the_upgrade() {
    let builder = GatewayBuilder::new(GATEWAY, "upgrade").start_within(Duration::from_secs(120));
    unpack("format-32.tar.xz", &builder);
    let file = builder.data_dir().join("gateway.db");
    let database = || rusqlite::Connection::open(&file).unwrap();
    let insert = "INSERT INTO held_events (id, client, topics, since_ms, audience, awaits) \
                  VALUES (randomblob(32), 7, '[]', unixepoch() * 1000, 0, 'target')";
    database().execute(insert, []).unwrap();

    // This command upgrades the database, and ends no wait.
    builder.command(&["export"]).await.assert_success();
    let select = "SELECT uses_outbox FROM held_events";
    assert_eq!(database().query_row(select, [], |row| row.get(0)), Ok(false));
}

#[tokio::test]
async fn a_stream_of_an_earlier_release_keeps_its_position_and_its_rule() {
    let builder = GatewayBuilder::new(GATEWAY, "upgrade").start_within(Duration::from_secs(120));
    let stream =
        |name| format!(r#"{{ name = "{name}", urls = ["ws://127.0.0.1:1"], direction = "up" }}"#);
    let streams = format!("[{}, {}]", stream("old-relay"), stream("new"));
    let builder = builder.env("NOSTR_GATEWAY_UPSTREAM", &streams);
    unpack("format-29.tar.xz", &builder);
    let gateway = builder.start().await;

    let waiting = gateway.command(&["waiting"]).await.stdout;
    for (name, is_old) in [("old-relay", true), ("new", false)] {
        let shown = gateway.command(&["upstream", "show", name]).await.stdout;
        assert_eq!(shown.contains("before the upgrade"), is_old, "{shown}");
        assert_eq!(waiting.contains(&format!("the stream {name} ")), is_old, "{waiting}");
    }
}

const EVICTED: &str = r#"nostr_gateway_evicted_total{cause="budget""#;

/// Sets budgets that hold no event.
fn tiny_budgets(builder: GatewayBuilder) -> GatewayBuilder {
    let keys = ["strangers_bytes", "known_bytes", "messages_bytes", "clients_bytes"];
    keys.iter().fold(builder, |builder, key| builder.set("budget", key, "1"))
}

/// A field of all stored events.
async fn exported(gateway: &Gateway, field: &str) -> BTreeSet<String> {
    let export = gateway.command(&["export"]).await;
    export.assert_success();
    let events = export.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    events.map(|event| event[field].as_str().unwrap().to_owned()).collect()
}

#[tokio::test]
async fn budgets_remove_nothing_that_was_stored_before_them() {
    let builder = tiny_budgets(GatewayBuilder::new(GATEWAY, "upgrade"));
    unpack("format-16.tar.xz", &builder);
    let gateway = builder.start().await;
    let before = exported(&gateway, "id").await;
    assert!(IDS.lines().all(|id| before.contains(id)));
    // The eviction of a new event shows that the budgets were enforced.
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://page.example").await;
    page.publish_accepted(&events::note(&Keys::generate(), "new")).await;
    gateway.wait_for_metric(EVICTED, 1, REPLY_TIMEOUT).await;
    assert_eq!(exported(&gateway, "id").await, before);
}

/// The events that format 17 adds have their pool or purpose as their content.
#[tokio::test]
async fn stored_events_stay_in_their_pools() {
    let added = async |gateway: &Gateway| {
        let contents = exported(gateway, "content").await;
        Vec::from_iter(contents.iter().filter_map(|text| text.strip_prefix("budget "))).join(" ")
    };
    let tombstones = |gateway: &Gateway| -> i64 {
        let database = rusqlite::Connection::open(gateway.data_dir().join("gateway.db")).unwrap();
        let sql = "SELECT count(*) FROM deleted_ids WHERE request IS NOT NULL";
        database.query_row(sql, [], |row| row.get(0)).unwrap()
    };
    let builder = GatewayBuilder::new(GATEWAY, "upgrade");
    unpack("format-17.tar.xz", &builder);
    let mut gateway = builder.start().await;
    assert_eq!(added(&gateway).await, "clients known messages remote request strangers user");
    assert!(gateway.interrupt().await.success());
    assert_eq!(tombstones(&gateway), 1);

    let mut gateway = gateway.restart_with(tiny_budgets).await;
    gateway.wait_for_metric(EVICTED, 5, REPLY_TIMEOUT).await;
    assert_eq!(added(&gateway).await, "remote user");
    assert!(gateway.interrupt().await.success());
    assert_eq!(tombstones(&gateway), 0);
}
