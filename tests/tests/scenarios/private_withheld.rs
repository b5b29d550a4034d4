//! Tests that an event stays private although a plugin keeps it out of its private topic, or delays it.

use nostr_gateway_tests::{
    Gateway, REPLY_TIMEOUT, RawClient, ScriptedRelay,
    events::{self, event, note, now},
    poll_until,
};
use nostr_sdk::{Event, Keys};

use crate::{
    common::sharing::npub,
    plugin_jobs::{self, ask, hold, wait_for_answer},
    plugin_review::{queue, with_plugin},
    private_people::run,
    problems::support::relay,
    removals::support::{admin_on, gets},
    sharing::{in_topic, wait_until_located},
};

/// Commands of the plugin, which checks only the private topic.
const ACCEPT: &str = "accept this";
const HOLD: &str = "hold this";
const REJECT: &str = "get this";

const ONLY_DEN: &str = "[applies_to]\ntopics = ['den']";

/// An event, and its name in the message of a failure.
type Row = (&'static str, Event);

/// A gateway, and one program with a connection to a topic and another to `/`.
struct Setup {
    gateway: Gateway,
    /// Each has a stream into the public topic.
    relays: [ScriptedRelay; 2],
    topic: RawClient,
    root: RawClient,
    author: Keys,
    command: &'static str,
    is_accepted: bool,
}

impl Setup {
    async fn start(topic: &str, command: &'static str) -> Self {
        let relays = [relay().await, relay().await];
        let builder = with_plugin(ONLY_DEN)
            .default_sharing("town")
            .upstream("first", &relays[0].url(), "town")
            .upstream("second", &relays[1].url(), "town");
        let gateway = admin_on(builder).await;
        let author = Keys::generate();
        for relay in &relays {
            wait_for_stream(&gateway, relay).await;
        }

        // From now on, this program's events on `/` wait for a private copy.
        in_topic(&gateway, "den").await;
        Self {
            is_accepted: topic == "town" || command == ACCEPT,
            topic: RawClient::connect(&gateway.topic_url(topic)).await,
            root: RawClient::connect_as(&gateway.url(), &[&author]).await,
            gateway,
            relays,
            author,
            command,
        }
    }

    /// Publishes an event with the command at the topic's URL.
    async fn write(&mut self, event: Event) -> Event {
        let (is_accepted, text) = self.topic.publish(&event).await;
        assert_eq!(is_accepted, self.is_accepted, "{text}");
        event
    }

    fn note(&self, name: &str) -> Event {
        event(&self.author, 1, self.command, &[&["alt", name]], now())
    }

    fn article(&self, name: &str, content: &str, age: u64) -> Event {
        event(&self.author, 30_023, content, &[&["d", name]], now() - age)
    }

    fn naming(&self, kind: u16, target: &Event) -> Event {
        event(&self.author, kind, "", &[&["e", &target.id.to_hex()]], now())
    }

    /// Notes that arrive at the topic's URL, and also on another way.
    async fn copies(&mut self) -> Vec<Row> {
        let root_first = self.note("root first");
        self.root.publish_accepted(&root_first).await;
        let root_first = self.write(root_first).await;

        let topic_first = self.write(self.note("topic first")).await;
        self.root.publish(&topic_first).await;

        let mut rows = vec![("earlier copy on /", root_first), ("later copy on /", topic_first)];

        // A relay's copy stays private only while the event is stored or held.
        if self.command != REJECT {
            for (name, count) in [("relay's copy", 1), ("second relay's copy", 2)] {
                let event = self.write(self.note(name)).await;
                for relay in &self.relays[..count] {
                    relay.publish(&event);
                    wait_for_stream(&self.gateway, relay).await;
                }
                rows.push((name, event));
            }
        }
        rows
    }

    /// Events on `/` that name or replace one that was sent to the topic's URL.
    async fn follow_ups(&mut self) -> Vec<Row> {
        self.write(self.article("commented", self.command, 9)).await;
        let address = format!("30023:{}:commented", self.author.public_key());
        let comment = event(&self.author, 1_111, "", &[&["a", &address]], now());

        self.write(self.article("edited", self.command, 9)).await;

        let mut town = RawClient::connect(&self.gateway.topic_url("town")).await;
        town.publish_accepted(&self.article("once public", "first", 20)).await;
        self.write(self.article("once public", self.command, 9)).await;

        let answered = self.write(self.note("answered")).await;
        let deleted_on_root = self.write(self.note("deleted on /")).await;
        let deleted = self.write(self.note("deleted")).await;
        self.topic.publish_accepted(&self.naming(5, &deleted)).await;

        let guest = Keys::generate();
        let banned = self.write(note(&guest, self.command)).await;
        run(&self.gateway, &format!("ban {}", npub(&guest))).await;

        let rows = vec![
            ("reply", self.naming(1, &answered)),
            ("comment by address", comment),
            ("second version", self.article("edited", "second", 0)),
            ("third version of a public article", self.article("once public", "third", 0)),
            ("deletion", self.naming(5, &deleted_on_root)),
            ("repost after a deletion", self.naming(6, &deleted)),
            ("repost after a ban", self.naming(6, &banned)),
        ];
        for (_, event) in &rows {
            self.root.publish_accepted(event).await;
        }
        rows
    }

    /// The names of the rows that are in a topic, once no earlier event on `/` waits any more.
    async fn found_in(&mut self, topic: &str, rows: &[Row]) -> Vec<&'static str> {
        let marker = note(&self.author, topic);
        self.root.publish_accepted(&marker).await;
        wait_until_located(&self.gateway, &marker, "/topics/0/name", "town").await;

        let ids = in_topic(&self.gateway, topic).await;
        let found = rows.iter().filter(|(_, event)| ids.contains(&event.id.to_hex()));
        found.map(|(name, _)| *name).collect()
    }
}

/// Waits until the stream has delivered what the relay has now.
async fn wait_for_stream(gateway: &Gateway, relay: &ScriptedRelay) {
    let marker = note(&Keys::generate(), "marker");
    relay.publish(&marker);
    let mut town = plugin_jobs::connect(gateway).await;
    plugin_jobs::wait_until_stored(&mut town, &marker).await;
}

async fn assert_stays_private(command: &'static str) {
    let mut setup = Setup::start("den", command).await;
    let copies = setup.copies().await;
    let all = [copies.clone(), setup.follow_ups().await].concat();

    assert_eq!(setup.found_in("town", &all).await, [""; 0], "these are public");

    // A copy must not get past the plugin.
    let private = in_topic(&setup.gateway, "den").await;
    for (name, copy) in &copies {
        assert_eq!(private.contains(&copy.id.to_hex()), setup.is_accepted, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_and_follow_ups_of_a_public_event_are_public() {
    let mut setup = Setup::start("town", HOLD).await;
    let all = [setup.copies().await, setup.follow_ups().await].concat();

    let names = Vec::from_iter(all.iter().map(|(name, _)| *name));
    assert_eq!(setup.found_in("town", &all).await, names);
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_and_follow_ups_of_an_accepted_private_event_are_not_public() {
    assert_stays_private(ACCEPT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_and_follow_ups_of_a_held_private_event_are_not_public() {
    assert_stays_private(HOLD).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_and_follow_ups_of_a_rejected_private_event_are_not_public() {
    assert_stays_private(REJECT).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_note_from_a_relay_enters_a_public_topic_although_a_private_one_holds_it() {
    let (for_den, for_town) = (relay().await, relay().await);
    let builder = with_plugin(ONLY_DEN)
        .table("[[private_topic]]\nname = 'den'")
        .upstream("archive", &for_den.url(), "den")
        .upstream("bridge", &for_town.url(), "town");
    let gateway = admin_on(builder).await;

    let event = note(&Keys::generate(), HOLD);
    for_den.publish(&event);
    let is_held = async || (queue(&gateway).await == [event.id.to_hex()]).then_some(());
    poll_until("the note is held", REPLY_TIMEOUT, is_held).await;

    for_town.publish(&event);
    plugin_jobs::wait_until_stored(&mut plugin_jobs::connect(&gateway).await, &event).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_private_event_that_a_job_releases_enters_its_topic() {
    let gateway = admin_on(plugin_jobs::install(plugin_jobs::builder(), &["one"], &[])).await;
    let mut den = RawClient::connect(&gateway.topic_url("den")).await;
    let secret = note(&Keys::generate(), "wait secret");
    hold(&mut den, &secret).await;

    ask(&mut plugin_jobs::connect(&gateway).await, "now set secret release").await;
    gets(&gateway, &secret).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_does_not_shorten_the_wait_for_a_private_copy() {
    let builder = plugin_jobs::install(plugin_jobs::builder(), &["one"], &[]);
    let gateway = admin_on(builder.default_sharing("town")).await;
    let author = Keys::generate();
    let mut den = RawClient::connect(&gateway.topic_url("den")).await;
    let mut root = RawClient::connect_as(&gateway.url(), &[&author]).await;
    let mut town = plugin_jobs::connect(&gateway).await;
    for key in ["secret", "public"] {
        ask(&mut town, &format!("now set {key} release")).await;
    }

    // The private copy comes only after the job has released the copy on `/`.
    let secret = note(&author, "wait secret");
    hold(&mut root, &secret).await;
    wait_for_answer(&mut town, "now get wait secret", "1 release").await;
    let later = note(&author, "is committed after the verdict");
    town.publish_accepted(&later).await;
    hold(&mut den, &secret).await;

    let public = note(&author, "wait public");
    hold(&mut root, &public).await;
    plugin_jobs::wait_until_stored(&mut town, &public).await;
    assert_eq!(in_topic(&gateway, "town").await, events::ids([&later, &public]));
    gets(&gateway, &secret).await;
}
