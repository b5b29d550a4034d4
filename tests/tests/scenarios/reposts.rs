//! Tests that a decision about a note covers its reposts, and that undoing it does too.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ScriptedRelay,
    assert_events::assert_filter_has_exactly,
    events::{self, event, now},
    scripted::Script,
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::GATEWAY;

/// Timeout for changes that the gateway detects by itself, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

fn hex(keys: &Keys) -> String {
    keys.public_key().to_hex()
}

async fn connect(gateway: &Gateway) -> RawClient {
    RawClient::connect(&gateway.topic_url("town")).await
}

async fn publish(gateway: &Gateway, events: impl IntoIterator<Item = &Event>) {
    let mut client = connect(gateway).await;
    for event in events {
        client.publish_accepted(event).await;
    }
}

/// Calls a method of the management API (NIP-86) that must succeed.
async fn call(gateway: &Gateway, admin: &Keys, method: &str, params: Value) {
    assert_eq!(crate::management::call(gateway, admin, method, params).await, true, "{method}");
}

fn builder(name: &str) -> GatewayBuilder {
    // Generous, because the machine may be busy and time limits are not tested here.
    GatewayBuilder::new(GATEWAY, name).topics(&["town"]).set("plugins", "budget_ms", "5000")
}

fn new_note() -> Event {
    events::note(&Keys::generate(), "a note")
}

fn answer(author: &Keys, kind: u16, content: &str, note: &Event) -> Event {
    event(author, kind, content, &[&["e", &note.id.to_hex()], &["p", &note.pubkey.to_hex()]], now())
}

fn reply_to(note: &Event) -> Event {
    answer(&Keys::generate(), 1, "a reply", note)
}

/// A repost by a new key, with the note inside.
fn repost(kind: u16, note: &Event) -> Event {
    answer(&Keys::generate(), kind, &events::json(note), note)
}

/// A repost, a generic repost (NIP-18) and a community's approval (NIP-72).
fn reposts(note: &Event) -> [Event; 3] {
    [6, 16, 4_550].map(|kind| repost(kind, note))
}

fn report(moderator: &Keys, target: &Event) -> Event {
    let (id, author) = (target.id.to_hex(), target.pubkey.to_hex());
    event(moderator, 1_984, "", &[&["e", &id, "spam"], &["p", &author]], now())
}

/// Runs a command with the event's id as its last argument.
async fn decide(gateway: &Gateway, command: &[&str], target: &Event) {
    gateway.command(&[command, &[&target.id.to_hex()]].concat()).await.assert_success();
}

/// Waits until clients see exactly these notes and reposts.
async fn shows(gateway: &Gateway, when: &str, expected: impl IntoIterator<Item = &Event>) {
    let expected = Vec::from_iter(expected.into_iter().cloned());
    let (what, filter) = (format!("the topic {when}"), json!({"kinds": [1, 6, 16, 4_550]}));
    assert_filter_has_exactly(&what, &gateway.topic_url("town"), &filter, &expected, SOON).await;

    let mut queried = connect(gateway).await.stored_ids(&[filter]).await;
    queried.sort();
    assert_eq!(queried, events::ids(&expected), "{what}");
}

/// Checks a ban and its end, for one way to give both.
async fn assert_ban_covers_reposts(
    gateway: &Gateway,
    ban: impl AsyncFnOnce(&Event),
    unban: impl AsyncFnOnce(&Event),
) {
    let note = new_note();
    let (earlier, later) = (reposts(&note), reposts(&note));
    // The reply's repost has the note's id in its content.
    let reply = reply_to(&note);
    let spared = [repost(6, &reply), reply];
    publish(gateway, [&note].into_iter().chain(&earlier).chain(&spared)).await;

    ban(&note).await;
    shows(gateway, "after the ban", &spared).await;
    // An export would include events that are only hidden.
    let exported = gateway.command(&["export"]).await;
    assert_eq!(exported.stdout.lines().count(), spared.len(), "{exported:?}");

    let covered = Vec::from_iter([&note].into_iter().chain(&earlier).chain(&later));
    let mut client = connect(gateway).await;
    for event in &covered {
        client.publish_rejected(event, "blocked").await;
    }
    let late_reply = reply_to(&note);
    client.publish_accepted(&late_reply).await;

    unban(&note).await;
    publish(gateway, covered.iter().copied()).await;
    shows(gateway, "after the ban's end", spared.iter().chain(covered).chain([&late_reply])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ban_deletes_and_refuses_reposts_until_unban() {
    let gateway = builder("A").start().await;
    assert_ban_covers_reposts(
        &gateway,
        async |note| decide(&gateway, &["ban", "--event"], note).await,
        async |note| decide(&gateway, &["unban", "--event"], note).await,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn banevent_deletes_and_refuses_reposts_until_unbanevent() {
    let admin = Keys::generate();
    let gateway =
        builder("A").set("relay", "admins", &format!("[{:?}]", hex(&admin))).start().await;
    assert_ban_covers_reposts(
        &gateway,
        async |note| call(&gateway, &admin, "banevent", json!([note.id])).await,
        async |note| call(&gateway, &admin, "unbanevent", json!([note.id])).await,
    )
    .await;
}

/// Checks that deleted and refused reposts return from a source, to which `deliver` publishes.
async fn assert_unban_fetches_reposts(gateway: &Gateway, deliver: impl AsyncFn(&[Event])) {
    let note = new_note();
    let earlier = Vec::from_iter([note.clone()].into_iter().chain(reposts(&note)));
    deliver(&earlier).await;
    shows(gateway, "before the ban", &earlier).await;

    decide(gateway, &["ban", "--event"], &note).await;
    let (later, marker) = (reposts(&note), [reply_to(&note)]);
    deliver(&later).await;
    deliver(&marker).await;
    shows(gateway, "after the ban", &marker).await;

    decide(gateway, &["unban", "--event"], &note).await;
    shows(gateway, "after the ban's end", earlier.iter().chain(&later).chain(&marker)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unban_fetches_reposts_from_a_neighbor() {
    let neighbor = builder("B").set("sync", "interval_s", "3600").start().await;
    let peers = format!("[{:?}]", neighbor.as_peer().await);
    let gateway = builder("A")
        .set("sync", "interval_s", "3600")
        .set("discovery", "peers", &peers)
        .start()
        .await;
    neighbor.wait_for_neighbors("town", 1, SOON).await;

    assert_unban_fetches_reposts(&gateway, async |events| publish(&neighbor, events).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unban_fetches_reposts_from_a_stream() {
    let relay = ScriptedRelay::start(Script::default()).await;
    let gateway = builder("A").upstream("source", &relay.url(), "town").start().await;

    let deliver = async |events: &[Event]| events.iter().for_each(|event| relay.publish(event));
    assert_unban_fetches_reposts(&gateway, deliver).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hide_covers_a_missing_note_and_its_reposts_until_unhide() {
    let mut gateway = builder("A").start().await;
    let note = new_note();
    let (earlier, reply) = (reposts(&note), reply_to(&note));
    publish(&gateway, earlier.iter().chain([&reply])).await;

    decide(&gateway, &["hide"], &note).await;
    shows(&gateway, "after hide", [&reply]).await;

    assert!(gateway.interrupt().await.success());
    let gateway = gateway.restart().await;
    let later =
        Vec::from_iter(reposts(&note).into_iter().chain([note.clone()]).chain(reposts(&note)));
    let marker = new_note();
    let mut reader = connect(&gateway).await;
    reader.req("live", &[json!({})]).await;
    publish(&gateway, later.iter().chain([&marker])).await;
    assert_eq!(reader.live("live").await, events::value(&marker));
    shows(&gateway, "after the note's arrival", [&reply, &marker]).await;

    decide(&gateway, &["unhide"], &note).await;
    let last = reposts(&note);
    publish(&gateway, &last).await;
    let all = earlier.iter().chain(&later).chain(&last).chain([&reply, &marker]);
    shows(&gateway, "after unhide", all).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unhide_of_a_missing_note_shows_reposts_without_their_own_reason() {
    let gateway = builder("A").start().await;
    let note = new_note();
    let [plain, hidden_before, hidden_after] = [6; 3].map(|kind| repost(kind, &note));
    publish(&gateway, [&plain, &hidden_before, &hidden_after]).await;

    for target in [&hidden_before, &note, &hidden_after] {
        decide(&gateway, &["hide"], target).await;
    }
    shows(&gateway, "after hide", []).await;

    decide(&gateway, &["unhide"], &note).await;
    publish(&gateway, [&note]).await;
    shows(&gateway, "after unhide", [&note, &plain]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unhide_of_a_reported_note_shows_reposts_without_their_own_reason() {
    let [moderator, muted_before, muted_after] = [(); 3].map(|()| Keys::generate());
    let mut gateway = builder("A").start().await;
    gateway
        .command(&["topic", "moderators", "town", "--add", &hex(&moderator)])
        .await
        .assert_success();
    let note = new_note();
    let repost_by = |author, kind| answer(author, kind, &events::json(&note), &note);
    let mutes: [&[&str]; 2] = [&["p", &hex(&muted_before)], &["p", &hex(&muted_after)]];

    // These reposts get their own reason before the note is hidden.
    let [earlier, hidden, reported] = [6; 3].map(|kind| repost(kind, &note));
    publish(&gateway, [&note, &earlier, &hidden, &reported, &repost_by(&muted_before, 6)]).await;
    decide(&gateway, &["hide"], &hidden).await;
    let list = event(&moderator, 10_000, "", &mutes[..1], now() - 1);
    publish(&gateway, [&list, &report(&moderator, &reported)]).await;
    shows(&gateway, "before the report", [&note, &earlier]).await;

    publish(&gateway, [&report(&moderator, &note)]).await;
    shows(&gateway, "after the report", []).await;

    // These get it while they are hidden with the note.
    let [hidden, reported] = [6; 2].map(|kind| repost(kind, &note));
    let (while_hidden, marker) = (reposts(&note), events::note(&muted_after, "marker"));
    publish(
        &gateway,
        while_hidden.iter().chain([&hidden, &reported, &repost_by(&muted_after, 6), &marker]),
    )
    .await;
    decide(&gateway, &["hide"], &hidden).await;
    let list = event(&moderator, 10_000, "", &mutes, now());
    publish(&gateway, [&report(&moderator, &reported), &list]).await;
    shows(&gateway, "after more reposts", []).await;

    decide(&gateway, &["unhide"], &note).await;
    let mut visible = Vec::from_iter(while_hidden.iter().chain([&note, &earlier]));
    shows(&gateway, "after unhide", visible.clone()).await;

    let (later, reported) = (reposts(&note), repost(6, &note));
    publish(&gateway, [&report(&moderator, &reported), &reported, &repost_by(&muted_before, 16)])
        .await;
    publish(&gateway, &later).await;
    visible.extend(&later);
    shows(&gateway, "after later reposts", visible.clone()).await;

    assert!(gateway.interrupt().await.success());
    let gateway = gateway.restart().await;
    let last = reposts(&note);
    publish(&gateway, &last).await;
    shows(&gateway, "after a restart", last.iter().chain(visible)).await;
}

/// A note whose mentions and hashtags exceed the default threshold of the plugin `spam`.
fn spam() -> Event {
    let values = Vec::from_iter((0..50).map(|n| (hex(&Keys::generate()), format!("tag{n}"))));
    let tags = Vec::from_iter(values.iter().flat_map(|(key, word)| [["p", key], ["t", word]]));
    let tags = Vec::from_iter(tags.iter().map(<[_; 2]>::as_slice));
    event(&Keys::generate(), 1, "look at this", &tags, now())
}

#[tokio::test(flavor = "multi_thread")]
async fn unhide_of_spam_shows_reposts_without_their_own_reason() {
    let gateway =
        builder("A").install_shipped_plugin("spam", "", &["kv", "lookup", "hiding"]).start().await;
    // The plugin spares the users of local programs.
    let mut page =
        RawClient::connect_from_page(&gateway.topic_url("town"), "https://client.example").await;
    let (note, other) = (spam(), spam());
    let [earlier, later] = [(); 2].map(|()| [6, 16].map(|kind| repost(kind, &note)));
    let (hidden, marker) = (repost(6, &note), new_note());

    for event in [&note, &hidden, &other, &repost(6, &other), &marker].into_iter().chain(&earlier) {
        page.publish_accepted(event).await;
    }
    shows(&gateway, "with spam", [&marker]).await;

    decide(&gateway, &["hide"], &hidden).await;
    decide(&gateway, &["unhide"], &note).await;
    shows(&gateway, "after unhide", earlier.iter().chain([&note, &marker])).await;

    for event in later.iter().chain([&repost(6, &other)]) {
        page.publish_accepted(event).await;
    }
    shows(&gateway, "after later reposts", earlier.iter().chain(&later).chain([&note, &marker]))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn decisions_cover_reposts_that_only_embed_the_note() {
    let gateway = builder("A").start().await;
    let note = new_note();
    let untagged = event(&Keys::generate(), 6, &events::json(&note), &[], now());
    let all = [&note, &untagged, &repost(16, &repost(6, &note))];
    publish(&gateway, all).await;

    decide(&gateway, &["hide"], &note).await;
    shows(&gateway, "after hide", []).await;
    decide(&gateway, &["unhide"], &note).await;
    shows(&gateway, "after unhide", all).await;
    decide(&gateway, &["ban", "--event"], &note).await;
    assert_eq!(gateway.command(&["export"]).await.stdout, "");
}
