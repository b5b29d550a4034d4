//! Tests what owners get: no eviction, no rejection by plugins or rate limits, and the history of their lists.

use nostr_gateway_tests::{
    REPLY_TIMEOUT, RawClient, ScriptedRelay,
    events::{self, event, note, now},
    poll_until,
    scripted::Script,
};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::json;

use crate::{
    common::{
        plugins::fixture,
        sharing::{builder, npub},
    },
    plugin_review::with_plugin,
    sharing::sorted_ids,
};

async fn wait_until_only<'a>(client: &mut RawClient, kept: impl IntoIterator<Item = &'a Event>) {
    let kept = events::ids(kept);
    poll_until("retention has removed the others", REPLY_TIMEOUT, async || {
        (sorted_ids(client, json!({})).await == kept).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_of_ten_thousand_follows_is_accepted_only_from_owners() {
    let (gateway, owner) = (builder("gateway").start().await, Keys::generate());
    gateway.command(&["owner", "add", &npub(&owner)]).await.assert_success();
    let keys: Vec<_> = (0..10_000).map(|n| format!("{n:064x}")).collect();
    let follows: Vec<_> =
        keys.iter().map(|key| ["p", key.as_str(), "wss://relay.example.org/", "a name"]).collect();
    let mut tags: Vec<&[&str]> = follows.iter().map(|tag| &tag[..]).collect();
    tags.push(&["client", "any"]);
    let mut client = RawClient::connect(&gateway.url()).await;
    client.publish_accepted(&event(&owner, 3, "", &tags, now())).await;
    client.publish_rejected(&event(&Keys::generate(), 3, "", &tags, now()), "invalid").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_spares_owners_until_they_are_removed() {
    let rules = "[[retention]]\nmax_events = 2\n[[retention]]\ntopic = 'town'\nmax_age_s = 5000";
    let mut gateway = builder("gateway").table(rules).start().await;
    let (owner, other) = (Keys::generate(), Keys::generate());
    gateway.command(&["owner", "add", &npub(&owner)]).await.assert_success();
    gateway.sigkill().await;
    let gateway = gateway.restart().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    client.authenticate(&owner, &gateway.url()).await;
    let mut own: Vec<_> = (0..5).map(|n| event(&owner, 1, "", &[], now() - 9_000 + n)).collect();
    own.push(events::wrap_for(&owner));
    let others: Vec<_> = (0..5).map(|n| event(&other, 1, "", &[], now() - 300 + n)).collect();
    for event in own.iter().chain(&others) {
        client.publish_accepted(event).await;
    }
    wait_until_only(&mut client, own.iter().chain(&others[3..])).await;
    client.publish_rejected(&event(&other, 1, "", &[], 1_000), "restricted").await;
    client.publish_accepted(&event(&owner, 1, "", &[], 1_000)).await;
    client.publish_accepted(&events::wrap_for(&owner)).await;

    gateway.command(&["owner", "remove", &npub(&owner)]).await.assert_success();
    wait_until_only(&mut client, &others[3..]).await;
    gateway.command(&["owner", "remove", &npub(&owner)]).await.assert_fails(1, &["not an owner"]);
    let nsec = owner.secret_key().to_bech32().unwrap();
    let mistake = gateway.command(&["owner", "add", &nsec]).await;
    mistake.assert_fails(2, &["not a public key"]);
    assert!(!mistake.stderr.contains(&nsec));
}

#[tokio::test(flavor = "multi_thread")]
async fn plugins_and_rate_limits_do_not_reject_an_owner() {
    let (owner, other) = (Keys::generate(), Keys::generate());
    let gateway = builder("gateway")
        .set("relay", "owners", &format!("['{}']", npub(&owner)))
        .set("rates", "events_per_minute_per_ip", "1")
        .blocklist(&[], &["spam"])
        .start()
        .await;
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://client.example").await;
    page.publish_rejected(&note(&other, "spam"), "blocked").await;
    // Any client can repeat an owner's event.
    page.publish_rejected(&note(&owner, "spam"), "rate-limited").await;
    page.authenticate(&owner, &gateway.url()).await;
    page.publish_accepted(&note(&owner, "spam")).await;
    gateway.command(&["owner", "remove", &npub(&owner)]).await.assert_fails(1, &["relay.owners"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plugin_cannot_hold_an_owners_note_but_its_failure_refuses_one() {
    let (owner, other) = (Keys::generate(), Keys::generate());
    // Generous time limits, because a timeout on a busy machine is a failure, too.
    let limits = "[limits]\ntime_ms = 1000\n";
    let builder = with_plugin(limits).set("plugins", "budget_ms", "5000");
    fixture(&builder.data_dir().join("plugins"), "failing", limits);
    let gateway = builder.start().await;
    gateway.add_owner(&owner).await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;

    let (accepted, text) = client.publish(&note(&other, "hold this")).await;
    assert!(!accepted && text.starts_with("blocked: held for review"), "{text}");
    let passed = note(&owner, "hold this");
    client.publish_accepted(&passed).await;
    let refusal = client.publish(&note(&owner, "panic")).await;
    assert_eq!(refusal, (false, "error: plugin failing failed".to_owned()));
    assert_eq!(sorted_ids(&mut client, json!({})).await, events::ids([&passed]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_size_limit_removes_newer_notes_before_an_owners_events_and_messages() {
    let (owner, other) = (Keys::generate(), Keys::generate());
    let gateway = builder("gateway")
        .set("relay", "owners", &format!("['{}']", npub(&owner)))
        .set("storage", "max_bytes", "10000000")
        .set("storage", "search", "false")
        .start()
        .await;
    let mut client = RawClient::connect(&gateway.url()).await;
    client.authenticate(&owner, &gateway.url()).await;
    let kept =
        [event(&owner, 1, "", &[], 1_000), events::wrap_for(&owner), events::wrap_for(&owner)];
    for event in &kept[..2] {
        client.publish_accepted(event).await;
    }
    for n in 0..30 {
        client.publish_accepted(&event(&other, 1, &"x".repeat(400_000), &[], now() + n)).await;
    }
    gateway.log_line(REPLY_TIMEOUT, |line| line.contains("removed by retention")).await;
    client.publish_accepted(&kept[2]).await;
    client.assert_stored(&events::ids(&kept)).await;
}

/// A follow list with these people and this many malformed tags.
fn follows(keys: &Keys, people: std::ops::Range<u64>, malformed: usize, at: u64) -> Event {
    let mut tags: Vec<_> = people.map(|n| json!(["p", format!("{n:064x}")])).collect();
    tags.extend(
        [json!(["p"]), json!(["p", ""]), json!(["", "x"])].into_iter().cycle().take(malformed),
    );
    let pubkey = keys.public_key().to_hex();
    events::sign(
        keys,
        &json!({"kind": 3, "pubkey": pubkey, "created_at": at, "tags": tags, "content": ""}),
    )
}

/// The wiped list is only a local copy here, so the full one stays stored beside it.
#[tokio::test(flavor = "multi_thread")]
async fn a_follow_list_from_here_is_restored_after_a_wipe_at_a_relay() {
    let owner = Keys::generate();
    let wiped = follows(&owner, 0..0, 0, now());
    let relay = ScriptedRelay::with_events(Script::default(), &[wiped]).await;
    let gateway = builder("gateway").start().await;
    gateway.command(&["owner", "add", &npub(&owner)]).await.assert_success();
    let full = follows(&owner, 0..80, 0, now() - 60);
    RawClient::connect(&gateway.url()).await.publish_accepted(&full).await;

    let timeline_on =
        ["timeline", "on", &npub(&owner), "--relay", &relay.url(), "--allow-private-relays"];
    gateway.command(&timeline_on).await.assert_success();
    gateway.log_line(REPLY_TIMEOUT, |line| line.contains("a list has shrunk")).await;
    poll_until("the loss is listed", REPLY_TIMEOUT, async || {
        let shown = gateway.command(&["lists"]).await.stdout;
        shown.contains("follows shrank from 80 to 0 entries").then_some(())
    })
    .await;
    let restored = gateway.command(&["lists", "restore", "follows"]).await.json();
    assert_eq!(restored["tags"], events::value(&full)["tags"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_overwritten_follow_list_is_reported_and_restored() {
    let (owner, day) = (Keys::generate(), (now() / 86_400 - 1) * 86_400);
    // Another client has added a person since.
    let relay = ScriptedRelay::with_events(
        Script::default(),
        &[follows(&owner, 900..904, 5_000, day + 99)],
    )
    .await;
    let gateway = builder("gateway").set("outbox", "allow_private_relays", "true").start().await;
    gateway.command(&["lists"]).await.assert_fails(1, &["owner add"]);
    gateway.command(&["owner", "add", &npub(&owner)]).await.assert_success();
    let mut client = RawClient::connect(&gateway.url()).await;
    client.publish_accepted(&event(&owner, 10_002, "", &[&["r", &relay.url()]], now())).await;
    let full = follows(&owner, 0..412, 0, day);
    client.publish_accepted(&full).await;
    // More changes than the history keeps.
    for n in 1..30 {
        client
            .publish_accepted(&follows(&owner, 900..903, if n == 29 { 5_000 } else { 0 }, day + n))
            .await;
    }
    gateway.log_line(REPLY_TIMEOUT, |line| line.contains("a list has shrunk")).await;
    for command in ["status", "lists"] {
        let shown = gateway.command(&[command]).await.stdout;
        assert!(shown.contains("follows shrank from 412 to 3 entries"), "{shown}");
    }
    let lists = async || gateway.command(&["lists", "--json"]).await.json()["lists"].take();
    assert_eq!(lists().await[0]["versions"].as_array().unwrap().len(), 21);
    assert!(client.stored_ids(&[json!({"ids": [full.id]})]).await.is_empty());

    let exact =
        gateway.command(&["lists", "restore", "follows", "--version", "1", "--exact"]).await;
    assert_eq!(exact.json()["tags"], events::value(&full)["tags"]);
    let restored =
        events::sign(&owner, &gateway.command(&["lists", "restore", "follows"]).await.json());
    assert_eq!(restored.tags.len(), 416);
    client.publish_accepted(&restored).await;
    assert!(!gateway.command(&["status"]).await.stdout.contains("shrank"));
    gateway.command(&["lists", "restore", "mutes"]).await.assert_fails(1, &["no such version"]);

    let address = format!("3:{}:", owner.public_key());
    client.publish_accepted(&event(&Keys::generate(), 5, "", &[&["a", &address]], now())).await;
    assert_ne!(lists().await, json!([]));
    client.publish_accepted(&event(&owner, 5, "", &[&["a", &address]], now())).await;
    assert_eq!(lists().await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_loss_is_reported_whatever_the_list_gains() {
    for (later, warning) in [
        (0..2, Some("follows shrank from 40 to 2 entries")),
        (100..140, Some("follows had 40 of its 40 entries replaced")),
        (20..200, Some("follows had 20 of its 40 entries replaced")),
        (10..50, None),
    ] {
        let (gateway, owner) = (builder("gateway").start().await, Keys::generate());
        gateway.command(&["owner", "add", &npub(&owner)]).await.assert_success();
        let mut client = RawClient::connect(&gateway.url()).await;
        client.publish_accepted(&follows(&owner, 0..40, 0, now() - 60)).await;
        client.publish_accepted(&follows(&owner, later, 0, now() - 30)).await;

        for command in ["status", "lists"] {
            let shown = gateway.command(&[command]).await.stdout;
            assert_eq!(shown.contains("lists restore"), warning.is_some(), "{shown}");
            assert!(shown.contains(warning.unwrap_or_default()), "{shown}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wipe_is_reported_whichever_version_a_private_topic_gets_too() {
    let gateway = builder("gateway").start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();

    // Whether the full list and the wiped one are sent to the private topic before they come from a relay.
    for in_topic in [[false, false], [true, false], [false, true], [true, true]] {
        let owner = Keys::generate();
        let key = npub(&owner);
        gateway.command(&["owner", "add", &key]).await.assert_success();
        let versions =
            [follows(&owner, 0..40, 0, now() - 60), follows(&owner, 0..1, 0, now() - 30)];
        for (version, is_in_topic) in versions.iter().zip(in_topic) {
            if is_in_topic {
                RawClient::connect(&gateway.topic_url("den")).await.publish_accepted(version).await;
            }
            let relay =
                ScriptedRelay::with_events(Script::default(), std::slice::from_ref(version)).await;
            gateway.command(&["owner", "bring", &key, &relay.url()]).await.assert_success();
        }

        // Neither further people nor a private list undo the loss.
        let others = follows(&owner, 100..150, 0, now() - 20);
        let private = follows(&owner, 200..201, 0, now() - 10);
        let mut member = RawClient::connect(&gateway.topic_url("den")).await;
        let mut client = RawClient::connect(&gateway.topic_url("town")).await;
        client.publish_accepted(&others).await;
        member.publish_accepted(&private).await;

        let shown = gateway.command(&["lists", "--owner", &key]).await.stdout;
        assert!(
            shown.contains("follows had 40 of its 40 entries replaced"),
            "{in_topic:?}: {shown}"
        );
        let restored =
            gateway.command(&["lists", "restore", "follows", "--owner", &key]).await.json();
        assert_eq!(restored["tags"].as_array().unwrap().len(), 90, "{in_topic:?}");
    }
}
