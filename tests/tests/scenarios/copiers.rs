//! Tests which clients get private events at `/`, and that replicas answer there like a single gateway.

use nostr_gateway_tests::{Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, events, poll_until};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::json;

use crate::{GATEWAY, several_machines::RELEASED_SETTINGS};

type Header<'a> = (&'static str, &'a str);
type Row = (&'static str, Event);

const SETTING: &str = "isolate_private_topics";
const COPIER: Header = ("User-Agent", "nostr-gateway/0.2.0");
const REMOTE: Header = ("X-Forwarded-For", "203.0.113.7");
const ALLOWED_SITE: Header = ("Origin", "https://allowed.example");
const OTHER_SITE: Header = ("Origin", "https://other.example");

fn builder(name: &str, is_isolated: bool) -> GatewayBuilder {
    let builder = GatewayBuilder::new(GATEWAY, name).open_access();
    let builder = builder.set("relay", "phone_listen", "'127.0.0.1:0'");
    if is_isolated { builder.set("access", SETTING, "true") } else { builder }
}

/// Starts a gateway with the public topic `town` and the private topic `family`.
async fn home(is_isolated: bool) -> Gateway {
    let gateway = builder("A", is_isolated).default_sharing("town").start().await;
    create(&gateway, "family").await;
    gateway
}

/// Creates a private topic, and returns the command's output.
async fn create(gateway: &Gateway, topic: &str) -> String {
    let result = gateway.command(&["topic", "create", topic, "--private"]).await;
    result.assert_success();
    result.stdout + &result.stderr
}

/// Lets [`ALLOWED_SITE`] and a new guest use `family`.
async fn allow_clients(gateway: &Gateway) -> Keys {
    let guest = Keys::generate();
    for client in [ALLOWED_SITE.1, &guest.public_key().to_bech32().unwrap()] {
        gateway.command(&["topic", "allow", "family", client]).await.assert_success();
    }
    guest
}

async fn connect(url: &str, headers: &[Header<'_>], keys: Option<&Keys>) -> RawClient {
    let mut client = RawClient::try_connect_with(url, headers).await.unwrap();
    if let Some(keys) = keys {
        client.authenticate(keys, url).await;
    }
    client
}

/// Publishes a note by a new author.
async fn post(url: &str, headers: &[Header<'_>], tags: &[&[&str]]) -> Event {
    let note = events::event(&Keys::generate(), 1, "zebras", tags, events::now());
    connect(url, headers, None).await.publish_accepted(&note).await;
    note
}

async fn serves(url: &str, event: &Event) -> bool {
    RawClient::connect(url).await.count(&[json!({"ids": [event.id]})]).await == 1
}

/// A client with a subscription to all events.
struct Reader(RawClient);

impl Reader {
    async fn subscribe(url: &str, headers: &[Header<'_>], keys: Option<&Keys>) -> Self {
        let mut client = connect(url, headers, keys).await;
        client.req("live", &[json!({})]).await;
        Self(client)
    }

    /// Lists, for each row, the ways of reading that give its event. `marker` ends the live events.
    async fn ways(&mut self, rows: &[Row], marker: &Event) -> Vec<Vec<&'static str>> {
        let client = &mut self.0;
        let mut live = Vec::new();
        while live.last() != Some(&marker.id.to_hex()) {
            live.push(client.live("live").await["id"].as_str().unwrap().to_owned());
        }

        let ids = events::ids(rows.iter().map(|row| &row.1));
        let search = poll_until("the marker is indexed", REPLY_TIMEOUT, async || {
            let found = client.stored_ids(&[json!({"search": "zebras"})]).await;
            found.contains(&marker.id.to_hex()).then_some(found)
        })
        .await;
        let results = [
            ("REQ", client.stored_ids(&[json!({})]).await),
            ("id", client.stored_ids(&[json!({"ids": ids})]).await),
            ("live", live),
            ("search", search),
            ("NEG-OPEN", client.negentropy(&json!({}), &[]).await.unwrap().only_there),
        ];
        assert_eq!(client.count(&[json!({})]).await, results[0].1.len() as u64, "COUNT and REQ");

        let mut table = Vec::new();
        for (_, event) in rows {
            let is_counted = client.count(&[json!({"ids": [event.id]})]).await == 1;
            let found = results.iter().filter(|(_, ids)| ids.contains(&event.id.to_hex()));
            table.push(found.map(|(way, _)| *way).chain(is_counted.then_some("COUNT")).collect());
        }
        table
    }
}

const ALL_WAYS: &[&str] = &["REQ", "id", "live", "search", "NEG-OPEN", "COUNT"];

#[track_caller]
fn assert_none(wrong: &[String]) {
    assert!(wrong.is_empty(), "{} wrong cells:\n{}", wrong.len(), wrong.join("\n"));
}

async fn check_readers(is_isolated: bool) {
    let gateway = home(is_isolated).await;
    let guest = allow_clients(&gateway).await;
    let (root, family) = (gateway.url(), gateway.topic_url("family"));
    let page = format!("http://{}", gateway.relay);
    let by_default = !is_isolated;

    // The last columns say whether `/` gives it private events of a topic, and those in no topic.
    let mut readers = Vec::new();
    for (name, headers, keys, of_topic, of_none) in [
        ("local program", &[][..], None, by_default, by_default),
        ("similar agent", &[("User-Agent", "my-nostr-gateway/1")], None, by_default, by_default),
        ("copier", &[COPIER], None, false, false),
        ("allowed site", &[ALLOWED_SITE], None, by_default, false),
        ("guest", &[REMOTE], Some(&guest), by_default, false),
        ("guest's copier", &[REMOTE, COPIER], Some(&guest), false, false),
        ("own page", &[("Origin", &page)], None, true, true),
    ] {
        for (url, expected) in
            [(&root, [true, of_topic, of_topic, of_none]), (&family, [false, true, true, false])]
        {
            readers.push((name, url, Reader::subscribe(url, headers, keys).await, expected));
        }
    }

    let private = post(&family, &[], &[]).await;
    let parent = ["e", &private.id.to_hex()];
    let rows = [
        ("public note", post(&gateway.topic_url("town"), &[], &[]).await),
        ("private note", private),
        ("reply sent to /", post(&root, &[], &[&parent]).await),
        ("private reply in no topic", post(&root, &[OTHER_SITE], &[&parent]).await),
    ];
    let private_marker = post(&family, &[], &[]).await;
    let public_marker = post(&gateway.topic_url("town"), &[], &[]).await;

    let mut wrong = Vec::new();
    for (name, url, mut reader, expected) in readers {
        let marker = if *url == root { &public_marker } else { &private_marker };
        let table = reader.ways(&rows, marker).await;
        for (((row, _), ways), is_served) in rows.iter().zip(table).zip(expected) {
            let expected = if is_served { ALL_WAYS } else { &[] };
            if ways != expected {
                wrong.push(format!("{name} at {url}, {row}: {ways:?}, expected {expected:?}"));
            }
        }
    }
    assert_none(&wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copier_gets_private_events_only_at_the_topics_url() {
    check_readers(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_isolation_only_the_own_page_gets_private_events_at_the_root() {
    check_readers(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_isolation_replies_at_the_root_still_enter_the_private_topic() {
    let gateway = home(true).await;
    let guest = allow_clients(&gateway).await;
    let parent = post(&gateway.topic_url("family"), &[], &[]).await.id.to_hex();

    for (headers, keys) in
        [(&[][..], None), (&[COPIER], None), (&[ALLOWED_SITE], None), (&[REMOTE], Some(&guest))]
    {
        let reply = events::event(&Keys::generate(), 1, "yes", &[&["e", &parent]], events::now());
        connect(&gateway.url(), headers, keys).await.publish_accepted(&reply).await;
        assert!(serves(&gateway.topic_url("family"), &reply).await, "{headers:?}");
        assert!(!serves(&gateway.url(), &reply).await, "{headers:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn creating_and_joining_a_private_topic_recommend_isolation_while_it_is_off() {
    for is_isolated in [false, true] {
        let (admin, member) =
            tokio::join!(builder("A", is_isolated).start(), builder("B", is_isolated).start());
        let created = create(&admin, "family").await;
        let invite = admin.command(&["topic", "invite", "family"]).await.stdout;
        let joined = member.command(&["topic", "join", invite.trim()]).await;
        joined.assert_success();

        for output in [created, joined.stderr] {
            assert_eq!(output.contains(&format!("access.{SETTING}")), !is_isolated, "{output}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reload_says_if_routes_to_a_private_topic_wait_for_the_restart() {
    for (topic, waits) in [("family", false), ("diary", true)] {
        let mut gateway = home(false).await;
        let tables = format!(
            "[[private_topic]]\nname = '{topic}'\n[[route]]\nfilter = {{ kinds = [30023] }}\ntopics = ['{topic}']\n"
        );
        gateway.configure(|builder| builder.table(&tables));

        let reloaded = gateway.command(&["config", "reload"]).await;
        let output = reloaded.stdout + &reloaded.stderr;
        assert_eq!(output.contains("may be published"), waits, "{output}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn sync_and_streams_copy_no_private_note_from_the_root() {
    let source = home(false).await;
    let (root, family, town) = (source.url(), source.topic_url("family"), source.topic_url("town"));
    let mut copier = builder("B", false).topics(&["town"]).start().await;

    let mut wrong = Vec::new();
    let (private, public) = (post(&family, &[], &[]).await, post(&town, &[], &[]).await);
    copier.command(&["sync", &root, "--topic", "town"]).await.assert_success();
    assert!(serves(&copier.url(), &public).await);
    wrong.extend(serves(&copier.url(), &private).await.then(|| "sync".to_owned()));

    copier.configure(|builder| builder.upstream("mirror", &root, "town"));
    for stream in ["new stream", "running stream"] {
        let (private, marker) = (post(&family, &[], &[]).await, post(&town, &[], &[]).await);
        poll_until("the public note is copied", REPLY_TIMEOUT, async || {
            serves(&copier.url(), &marker).await.then_some(())
        })
        .await;
        wrong.extend(serves(&copier.url(), &private).await.then(|| stream.to_owned()));
    }

    copier.command(&["sync", &family]).await.assert_success();
    assert!(serves(&copier.url(), &private).await);
    assert_none(&wrong);
}

/// Starts a gateway with the settings for replicas that 0.4.0 has needed.
async fn start_replica(is_isolated: bool) -> Gateway {
    let builder = builder("replica", is_isolated).table(RELEASED_SETTINGS);
    let gateway = builder.unset("topics", "join").unset("topics", "default").start().await;
    create(&gateway, "replicas").await;
    gateway
}

/// Creates events of every audience, in the order of publishing.
fn assortment(author: &Keys, private: &Event) -> Vec<Row> {
    let event = |kind, tags: &[&[&str]]| events::event(author, kind, "zebras", tags, events::now());
    let recipient = ["p", &Keys::generate().public_key().to_hex()];
    let targets = [
        ("note", event(1, &[])),
        ("deleted note", event(1, &[&["t", "old"]])),
        ("deleted draft", event(31_234, &[&["d", "old"]])),
        ("deleted direct message", event(4, &[&recipient, &["t", "old"]])),
    ];
    let [note, old_note, old_draft, old_message] = targets.each_ref().map(|row| row.1.id.to_hex());
    let (private_id, unknown) = (private.id.to_hex(), "1".repeat(64));

    let others = [
        // By another key, because the author's profile would follow the replies into `family` at some time.
        ("profile", events::event(&Keys::generate(), 0, "{}", &[], events::now() - 1_000_000)),
        ("article", event(30_023, &[&["d", "new"]])),
        ("draft", event(31_234, &[&["d", "new"]])),
        ("wallet", event(17_375, &[])),
        ("app data", event(30_078, &[&["d", "app"]])),
        ("seal", event(13, &[])),
        ("direct message", event(4, &[&recipient])),
        ("gift wrap", events::wrap_for(author)),
        ("group event", event(9, &[&["h", "other"]])),
        ("protected event", event(1, &[&["-"]])),
        ("deletion of a note", event(5, &[&["e", &old_note]])),
        ("deletion of a draft", event(5, &[&["e", &old_draft], &["k", "31234"]])),
        ("deletion of a direct message", event(5, &[&["e", &old_message], &["k", "4"]])),
        ("reply", event(1, &[&["e", &note]])),
        ("reply to a private note", event(1, &[&["e", &private_id]])),
        ("reply to both notes", event(1, &[&["e", &note], &["e", &private_id]])),
        ("reply that waits", event(1, &[&["e", &unknown, "ws://127.0.0.1:4869/topic/family"]])),
        ("bookmark of a private note", event(10_003, &[&["e", &private_id]])),
        ("copy of a private note", private.clone()),
    ];
    targets.into_iter().chain(others).collect()
}

/// Publishes the assortment at `/`, and returns each cell's name with the ways that give its event.
async fn observe(gateway: &Gateway, writer: &[Header<'_>]) -> Vec<(String, Vec<&'static str>)> {
    let (root, family, author) = (gateway.url(), gateway.topic_url("family"), Keys::generate());
    let mut readers = Vec::new();
    for (name, url, headers, keys) in [
        ("local program", &root, &[][..], None),
        ("copier", &root, &[COPIER], None),
        ("web page", &root, &[OTHER_SITE], None),
        ("remote client", &root, &[REMOTE], None),
        ("author", &root, &[REMOTE], Some(&author)),
        ("private topic's URL", &family, &[], None),
    ] {
        readers.push((name, url, Reader::subscribe(url, headers, keys).await));
    }

    let rows = assortment(&author, &post(&family, &[], &[]).await);
    let mut client = connect(&root, writer, Some(&author)).await;
    for (_, event) in &rows {
        client.publish_accepted(event).await;
    }
    let private_marker = post(&family, &[], &[]).await;
    let public_marker = post(&root, writer, &[]).await;

    let mut cells = Vec::new();
    for (name, url, mut reader) in readers {
        let marker = if *url == root { &public_marker } else { &private_marker };
        for ((row, _), mut ways) in rows.iter().zip(reader.ways(&rows, marker).await) {
            // A deletion can overtake the live delivery of its target.
            ways.retain(|way| *way != "live" || !row.starts_with("deleted"));
            cells.push((format!("{row}, {name}"), ways));
        }
    }
    cells
}

async fn check_replica(is_isolated: bool) {
    let single = builder("single", is_isolated).set("topics", "from", "'all'");
    let (single, replica) =
        tokio::join!(single.store_undeliverable().start(), start_replica(is_isolated));
    tokio::join!(create(&single, "family"), create(&replica, "family"));

    // The local writer has its own agent, so that it is not the same client as any reader.
    let mut wrong = Vec::new();
    for (writer, headers) in [("local", [("User-Agent", "writer")]), ("remote", [REMOTE])] {
        let (expected, found) =
            tokio::join!(observe(&single, &headers), observe(&replica, &headers));
        for ((cell, expected), (_, found)) in expected.iter().zip(&found) {
            if expected != found {
                wrong.push(format!("{writer} writer, {cell}: {found:?}, single: {expected:?}"));
            }
        }
    }
    assert_none(&wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_answers_like_a_single_gateway() {
    check_replica(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_isolation_a_replica_answers_like_a_single_gateway() {
    check_replica(true).await;
}
