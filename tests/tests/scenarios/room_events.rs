//! Tests that the events of a room stay in its private topic at every URL, and that only its clients add any.

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, ReferenceRelay, events, poll_until,
};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::{Value, json};

use crate::GATEWAY;

const REMOTE: (&str, &str) = ("X-Forwarded-For", "203.0.113.7");
const ALLOWED_SITE: &str = "https://allowed.example";
const ATTIC_SITE: &str = "https://second.example";
const OTHER_SITE: &str = "https://other.example";
const REDIRECTED: &str = "sent only to the private topic";
const FAMILY: &str = "/topic/family";
const ATTIC: &str = "/topic/attic";
const TOWN: &str = "/topic/town";

#[derive(Clone, Copy, Debug)]
enum Client {
    Local,
    Site(&'static str),
    /// May use both private topics, like [`ALLOWED_SITE`].
    Guest,
    /// May use only `attic`, like [`ATTIC_SITE`].
    AtticGuest,
    Remote,
}

const WRITERS: [Client; 3] = [Client::Local, Client::Site(ALLOWED_SITE), Client::Guest];
const OUTSIDERS: [Client; 4] =
    [Client::Site(OTHER_SITE), Client::Site(ATTIC_SITE), Client::AtticGuest, Client::Remote];

/// A gateway with the public topic `town`, and the private topics `family` and `attic`.
struct Home {
    gateway: Gateway,
    room: String,
    guest: Keys,
    attic_guest: Keys,
}

/// Shares all events on `/`, so that only the room keeps one private.
fn builder(name: &str) -> GatewayBuilder {
    let builder = GatewayBuilder::new(GATEWAY, name).default_sharing("town").share_all();
    builder.open_access().set("relay", "phone_listen", "'127.0.0.1:0'")
}

impl Home {
    async fn start(builder: GatewayBuilder) -> Self {
        let gateway = builder.start().await;
        for topic in ["family", "attic"] {
            gateway.command(&["topic", "create", topic, "--private"]).await.assert_success();
        }

        let room = room_id(&gateway, "family").await;
        Self { gateway, room, guest: Keys::generate(), attic_guest: Keys::generate() }
    }

    async fn with_clients(builder: GatewayBuilder) -> Self {
        let home = Self::start(builder).await;
        let [guest, attic_guest] =
            [&home.guest, &home.attic_guest].map(|keys| keys.public_key().to_bech32().unwrap());

        for (topic, clients) in [
            ("family", &[ALLOWED_SITE, &guest][..]),
            ("attic", &[ALLOWED_SITE, &guest, ATTIC_SITE, &attic_guest]),
        ] {
            for client in clients {
                home.gateway.command(&["topic", "allow", topic, client]).await.assert_success();
            }
        }
        home
    }

    async fn connect(&self, client: Client, path: &str) -> RawClient {
        let url = format!("ws://{}{path}", self.gateway.relay);
        let (header, keys) = match client {
            Client::Local => (None, None),
            Client::Site(origin) => (Some(("Origin", origin)), None),
            Client::Guest => (Some(REMOTE), Some(&self.guest)),
            Client::AtticGuest => (Some(REMOTE), Some(&self.attic_guest)),
            Client::Remote => (Some(REMOTE), None),
        };

        let mut connection = RawClient::try_connect_with(&url, header.as_slice()).await.unwrap();
        if let Some(keys) = keys {
            connection.authenticate(keys, &url).await;
        }
        connection
    }

    async fn serves(&self, client: Client, path: &str, event: &Event) -> bool {
        self.connect(client, path).await.count(&[json!({"ids": [event.id]})]).await == 1
    }

    async fn wait_until_served(&self, client: Client, path: &str, event: &Event) {
        poll_until(&format!("{path} serves kind {}", event.kind), REPLY_TIMEOUT, async || {
            self.serves(client, path, event).await.then_some(())
        })
        .await;
    }

    /// Lists the topics that have the event, and `/` if any web site reads it there.
    async fn paths_of(&self, event: &Event) -> Vec<&'static str> {
        let mut paths = Vec::new();
        for path in [FAMILY, ATTIC, TOWN, "/"] {
            let client = if path == "/" { Client::Site(OTHER_SITE) } else { Client::Local };
            paths.extend(self.serves(client, path, event).await.then_some(path));
        }
        paths
    }

    /// Publishes each form at each URL, and returns the cells in which it does not enter only the room.
    async fn check_redirected(&self, client: Client) -> Vec<String> {
        let mut wrong = Vec::new();
        for path in [FAMILY, "/", TOWN, ATTIC] {
            let mut connection = self.connect(client, path).await;
            for (form, event) in forms(&self.room) {
                let (is_accepted, text) = connection.publish(&event).await;
                let paths = self.paths_of(&event).await;
                let is_explained = path == FAMILY || text.contains(REDIRECTED);
                if !is_accepted || !is_explained || paths != [FAMILY] {
                    wrong.push(format!(
                        "{client:?} at {path}, {form}: OK {is_accepted} {text:?}, in {paths:?}"
                    ));
                }
            }
        }
        wrong
    }

    /// Publishes the events, and returns the cells in which one is stored or the topic is named.
    async fn check_refused(&self, client: Client, path: &str, rows: &[Row]) -> Vec<String> {
        let mut connection = self.connect(client, path).await;
        let mut wrong = Vec::new();
        for (form, event) in rows {
            let (is_accepted, text) = connection.publish(event).await;
            if is_accepted
                || text.contains("family")
                || self.serves(Client::Local, "/", event).await
            {
                wrong.push(format!("{client:?} at {path}, {form}: OK {is_accepted} {text:?}"));
            }
        }
        wrong
    }

    /// Returns the cells in which a delivered event is in the room, before or after a client writes it back.
    async fn check_kept_out(&self, source: &str, rows: &[Row]) -> Vec<String> {
        let mut cache = self.connect(Client::Local, "/").await;
        let mut wrong = Vec::new();
        for (form, event) in rows {
            if self.serves(Client::Local, FAMILY, event).await {
                wrong.push(format!("{source}, {form}: entered the room"));
            } else if self.serves(Client::Local, "/", event).await {
                let (_, text) = cache.publish(event).await;
                if text.contains(REDIRECTED) || self.serves(Client::Local, FAMILY, event).await {
                    wrong.push(format!("{source}, {form}: entered when written back: {text:?}"));
                }
            }
        }
        wrong
    }
}

type Row = (&'static str, Event);

async fn room_id(gateway: &Gateway, topic: &str) -> String {
    let shown = gateway.command(&["topic", "show", topic, "--json"]).await.json();
    shown["room"]["id"].as_str().unwrap().to_owned()
}

fn event(kind: u16, content: &str, tags: &[&[&str]]) -> Event {
    events::event(&Keys::generate(), kind, content, tags, events::now())
}

fn repost(inner: &Event) -> Event {
    event(16, &events::json(inner), &[&["e", &inner.id.to_hex()]])
}

/// Creates an event for each way to carry a group's id. No embedded event is ever published, so the rule for
/// answers does not apply.
fn forms(id: &str) -> Vec<Row> {
    let tagged = |kind| event(kind, "hello", &[&["h", id]]);
    vec![
        ("chat message", tagged(9)),
        ("note", tagged(1)),
        ("second h tag", event(9, "hello", &[&["h", "other"], &["h", id]])),
        ("repost without tags", event(6, &events::json(&tagged(1)), &[])),
        ("generic repost", repost(&tagged(9))),
        ("nested repost", repost(&repost(&tagged(9)))),
        ("zap receipt", event(9_735, "", &[&["description", &events::json(&tagged(9_734))]])),
    ]
}

/// Starts a relay with each form, and with an ordinary note as the control.
async fn relay_with_forms(id: &str) -> (ReferenceRelay, Vec<Row>, Event) {
    let (rows, control) = (forms(id), event(1, "ordinary", &[]));
    let stored = Vec::from_iter(rows.iter().map(|row| &row.1).chain([&control]).cloned());
    (ReferenceRelay::start(&stored).await, rows, control)
}

#[track_caller]
fn assert_none(wrong: &[String]) {
    assert!(wrong.is_empty(), "{} wrong cells:\n{}", wrong.len(), wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_writers_event_enters_only_the_room_at_every_url() {
    let home = Home::with_clients(builder("A")).await;
    for (form, control) in forms("0123456789abcdef") {
        home.connect(Client::Local, TOWN).await.publish_accepted(&control).await;
        assert_eq!(home.paths_of(&control).await, [TOWN, "/"], "{form} of another group");
    }

    let mut town = home.connect(Client::Local, TOWN).await;
    town.req("live", &[json!({})]).await;
    let mut wrong = Vec::new();
    for client in WRITERS {
        wrong.extend(home.check_redirected(client).await);
    }

    // These clients' events on `/` are shared only after a wait for a private copy, and so is the marker.
    let marker = event(1, "marker", &[]);
    home.connect(Client::Site(ALLOWED_SITE), "/").await.publish_accepted(&marker).await;
    let first = town.live("live").await;
    wrong.extend((first != events::value(&marker)).then(|| format!("town got {first}")));
    assert_none(&wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unlisted_guest_reaches_the_room_at_every_url() {
    let listed = format!("['{}']", Keys::generate().public_key());
    let closed = builder("A").set("access", "write", "'list'").set("access", "pubkeys", &listed);
    let home = Home::with_clients(closed.unset("topics", "from")).await;
    for path in ["/", TOWN] {
        assert_none(&home.check_refused(Client::Guest, path, &forms("other")).await);
    }

    assert_none(&home.check_redirected(Client::Guest).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn other_clients_are_refused_without_the_topics_name() {
    let home = Home::with_clients(builder("A")).await;

    let mut wrong = Vec::new();
    for client in OUTSIDERS {
        let control = event(9, "hello", &[&["h", "other"]]);
        home.connect(client, "/").await.publish_accepted(&control).await;
        for path in ["/", TOWN, ATTIC] {
            wrong.extend(home.check_refused(client, path, &forms(&home.room)).await);
        }
    }
    assert_none(&wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_of_two_rooms_is_refused() {
    let home = Home::with_clients(builder("A")).await;
    let attic = room_id(&home.gateway, "attic").await;
    let both: [&[&str]; 2] = [&["h", &home.room], &["h", &attic]];
    let message = events::json(&event(9, "hello", &both[..1]));

    let mut wrong = Vec::new();
    for client in WRITERS {
        for path in [FAMILY, "/", TOWN, ATTIC] {
            let rows = [
                ("two tags", event(9, "hello", &both)),
                ("two embedded tags", repost(&event(9, "hello", &both))),
                ("repost into another room", event(16, &message, &both[1..])),
            ];
            wrong.extend(home.check_refused(client, path, &rows).await);
        }
    }
    assert_none(&wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_topic_adds_nothing_to_the_room() {
    let home = Home::start(builder("A")).await;
    let peers = format!("['{}']", home.gateway.as_peer().await);
    let peer = builder("B").set("discovery", "peers", &peers).start().await;
    peer.wait_for_neighbors("town", 1, REPLY_TIMEOUT).await;

    let rows = forms(&home.room);
    let mut writer = RawClient::connect(&peer.topic_url("town")).await;
    for (_, event) in &rows {
        writer.publish_accepted(event).await;
        home.wait_until_served(Client::Local, "/", event).await;
    }
    assert_none(&home.check_kept_out("public topic", &rows).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_adds_nothing_to_the_room() {
    let mut home = Home::start(builder("A")).await;

    let mut wrong = Vec::new();
    for (name, topics, path) in
        [("plain", "[]", "/"), ("public", "['town']", TOWN), ("private", "['family']", FAMILY)]
    {
        let (relay, rows, control) = relay_with_forms(&home.room).await;
        let url = relay.url();
        let table = format!(
            "[[upstream]]\nname = '{name}'\nurls = ['{url}']\ndirection = 'down'\ntopics = {topics}"
        );
        home.gateway.configure(|builder| builder.no_tables().table(&table));
        home.wait_until_served(Client::Local, path, &control).await;
        let has_ended = |stream: &Value| stream["relays"][0]["catch_up"]["completed_at"].is_u64();
        home.gateway
            .wait_for_stream(name, "the backfill has ended", REPLY_TIMEOUT, has_ended)
            .await;

        wrong.extend(home.check_kept_out(&format!("stream to {topics}"), &rows).await);
    }
    assert_none(&wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn sync_adds_nothing_to_the_room() {
    let mut home = Home::start(builder("A")).await;
    let mut synced = Vec::new();
    for state in ["running", "stopped"] {
        if state == "stopped" {
            home.gateway.interrupt().await;
        }
        for (topic, path) in [("town", TOWN), ("family", FAMILY)] {
            let (relay, rows, control) = relay_with_forms(&home.room).await;
            home.gateway.command(&["sync", &relay.url(), "--topic", topic]).await.assert_success();
            synced.push((format!("sync to {topic}, {state}"), path, rows, control));
        }
    }
    home.gateway = home.gateway.restart().await;

    let mut wrong = Vec::new();
    for (source, path, rows, control) in synced {
        assert!(home.serves(Client::Local, path, &control).await, "{source}");
        wrong.extend(home.check_kept_out(&source, &rows).await);
    }
    assert_none(&wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plain_import_publishes_no_event_of_the_room() {
    let home = Home::start(builder("A")).await;
    let (_, rows, control) = relay_with_forms(&home.room).await;
    let lines = rows.iter().map(|(_, event)| event).chain([&control]).map(events::json);
    let file = home.gateway.config_file().with_file_name("events.jsonl");
    std::fs::write(&file, Vec::from_iter(lines).join("\n")).unwrap();
    home.gateway.command(&["import", file.to_str().unwrap()]).await.assert_success();

    assert_eq!(home.paths_of(&control).await, [TOWN, "/"]);
    for (form, event) in &rows {
        assert_eq!(home.paths_of(event).await, [""; 0], "{form}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_readers_are_warned_of_a_public_event_that_names_a_private_one() {
    let home = Home::with_clients(builder("A")).await;
    let mut rows = vec![(Client::Local, TOWN, 1, true)];
    rows.extend(WRITERS.map(|client| (client, "/", 10_003, true)));
    rows.extend(OUTSIDERS.map(|client| (client, "/", 10_003, false)));
    let [private, public] = ["private", "public"].map(|text| event(1, text, &[]));
    home.connect(Client::Local, FAMILY).await.publish_accepted(&private).await;
    home.connect(Client::Local, TOWN).await.publish_accepted(&public).await;

    let (mut wrong, mut published) = (Vec::new(), Vec::new());
    for (client, path, kind, is_reader) in rows {
        let [control, naming] =
            [&public, &private].map(|target| event(kind, "", &[&["e", &target.id.to_hex()]]));
        let mut connection = home.connect(client, path).await;
        let (is_accepted, usual) = connection.publish(&control).await;
        assert!(is_accepted && !usual.starts_with("warning:"), "{client:?} at {path}: {usual}");

        let (is_accepted, text) = connection.publish(&naming).await;
        assert!(is_accepted, "{client:?} at {path}: {text}");
        let is_right = if is_reader { text.starts_with("warning:") } else { text == usual };
        if !is_right {
            wrong.push(format!("{client:?} at {path}, kind {kind}: {text:?}"));
        }
        published.push(naming);
    }

    for event in &published {
        home.wait_until_served(Client::Site(OTHER_SITE), TOWN, event).await;
    }
    assert_none(&wrong);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repost_reveals_nothing_of_a_note_in_another_private_topic() {
    let home = Home::start(builder("A")).await;
    let note = events::note(&Keys::generate(), "for the attic");
    let id = note.id.to_hex();
    home.connect(Client::Local, ATTIC).await.publish_accepted(&note).await;
    let repost = |tags: &[&[&str]]| {
        events::event(&Keys::generate(), 6, &events::json(&note), tags, events::now())
    };

    let for_room = repost(&[&["e", &id], &["h", &home.room]]);
    home.connect(Client::Local, "/").await.publish_accepted(&for_room).await;
    assert_eq!(home.paths_of(&for_room).await, [""; 0]);

    // Only a reader of the note learns that it is banned.
    let mut stranger = home.connect(Client::Site(OTHER_SITE), "/").await;
    let before = stranger.publish(&repost(&[&["e", &id]])).await;
    home.gateway.command(&["ban", "--event", &id]).await.assert_success();
    assert_eq!(stranger.publish(&repost(&[&["e", &id]])).await, before);
    home.connect(Client::Local, "/")
        .await
        .publish_rejected(&repost(&[&["e", &id]]), "blocked")
        .await;
}
