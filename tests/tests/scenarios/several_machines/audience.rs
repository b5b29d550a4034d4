//! Tests that being copied to a replica changes no event's audience.

use nostr_gateway_tests::{GatewayBuilder, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::{
    MARK, SOON, add, audience, bridge, join, kill, post, problems, replica, run, server, serves,
    start_first, visitor, wait_for_audience, wait_until_ready, wait_until_served,
    with_released_settings,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_new_replica_gets_the_history_with_its_audiences_and_nothing_of_another_private_topic() {
    let mut first = server("first").start().await;
    run(&first, &["topic", "create", "family", "--private"]).await;

    let (author, now) = (Keys::generate(), events::now());
    let note = post(&first, &author, "note").await;
    let secret = events::note(&author, "secret");
    RawClient::connect(&first.topic_url("family")).await.publish_accepted(&secret).await;
    let recipient = ["p", &Keys::generate().public_key().to_hex()];
    let rows = [
        (events::event(&author, 31_234, "draft", &[&["d", "x"]], now), Some("local")),
        (events::event(&author, 4, "message", &[&recipient], now), Some("parties")),
        (events::event(&author, 1, "answer", &[&["e", &secret.id.to_hex()]], now), None),
        (note.clone(), Some("public")),
        (secret.clone(), None),
    ];
    for (event, _) in &rows[..3] {
        RawClient::connect(&first.url()).await.publish_accepted(event).await;
    }

    // Only the message has named its recipient, who reads the request that has deleted it.
    let reader = Keys::generate();
    let regretted = events::event(&author, 4, "", &[&["p", &reader.public_key().to_hex()]], now);
    let regret = events::event(&author, 5, "", &[&["e", &regretted.id.to_hex()]], now);
    for event in [&regretted, &regret] {
        RawClient::connect(&first.url()).await.publish_accepted(event).await;
    }

    first.interrupt().await;
    let first = first.restart_with(|builder| builder.table(MARK)).await;
    run(&first, &["topic", "create", "replicas", "--private"]).await;
    let second = add(&first, replica("second")).await;
    for (event, expected) in &rows {
        assert_eq!(audience(&second, event).await.as_deref(), *expected, "{}", event.content);
        assert_eq!(serves(&second.url(), None, event).await, *expected == Some("public"));
        assert_eq!(serves(&second.url(), Some(&author), event).await, expected.is_some());
    }
    assert!(serves(&second.topic_url("town"), None, &note).await);
    assert!(serves(&second.url(), Some(&reader), &regret).await);
    assert!(!serves(&second.url(), None, &regret).await);
    assert!(run(&second, &["topic", "sync", "replicas"]).await.contains("is in sync"));

    // This request reveals a private id, so it stays in `family`. The note must go anyway.
    let targets: [&[&str]; 2] = [&["e", &note.id.to_hex()], &["e", &secret.id.to_hex()]];
    let request = events::event(&author, 5, "request", &targets, now);
    RawClient::connect(&first.url()).await.publish_accepted(&request).await;
    wait_until_served(&second.url(), &note, false).await;
    assert_eq!(audience(&second, &request).await, None);
    assert!(!visitor(&second.url(), None).await.publish(&note).await.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_change_of_the_audience_reaches_a_replica_also_if_it_was_away() {
    let machine = |name| replica(name).unset("topics", "from");
    let first = start_first(machine("first")).await;
    run(&first, &["topic", "create", "family", "--private"]).await;
    let mut second = add(&first, machine("second")).await;

    let (author, long_ago) = (Keys::generate(), events::now() - 86_400);
    let old = |content| events::event(&author, 1, content, &[], long_ago);
    let [shared, shared_later, narrowed] = ["shared", "shared later", "narrowed"].map(old);
    for event in [&shared, &shared_later, &narrowed] {
        RawClient::connect(&first.url()).await.publish_accepted(event).await;
        wait_for_audience(&second, event, Some("local")).await;
    }

    run(&first, &["share", &shared.id.to_hex(), "--topic", "cats"]).await;
    wait_until_served(&second.topic_url("cats"), &shared, true).await;

    RawClient::connect(&first.topic_url("family")).await.publish_accepted(&narrowed).await;
    wait_for_audience(&second, &narrowed, None).await;
    assert!(!serves(&first.url(), None, &narrowed).await);

    kill(&mut second).await;
    run(&first, &["share", &shared_later.id.to_hex(), "--topic", "cats"]).await;
    let second = second.restart().await;
    wait_until_ready(&second).await;
    assert!(serves(&second.topic_url("cats"), None, &shared_later).await);
    assert_eq!(audience(&first, &narrowed).await.as_deref(), Some("private"));
}

#[tokio::test(flavor = "multi_thread")]
async fn with_the_released_settings_one_stream_sends_the_public_notes_of_all_replicas() {
    let machine = with_released_settings;
    let relay = ReferenceRelay::start(&[]).await;
    let first = start_first(machine("first").table(&bridge(&relay.url()))).await;
    let second = add(&first, machine("second")).await;

    let author = Keys::generate();
    let inside = events::note(&author, "only for this relay");
    visitor(&second.topic_url("replicas"), None).await.publish_accepted(&inside).await;
    let draft = events::event(&author, 31_234, "draft", &[&["d", "x"]], events::now());
    visitor(&second.url(), None).await.publish_accepted(&draft).await;
    wait_until_served(&first.url(), &inside, true).await;
    wait_for_audience(&first, &draft, Some("local")).await;

    let notes = [post(&first, &author, "one").await, post(&second, &author, "two").await];
    poll_until("the relay has the public notes, and no others", SOON, async || {
        let mut ids = RawClient::connect(&relay.url()).await.stored_ids(&[json!({})]).await;
        ids.sort();
        (ids == events::ids(&notes)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ephemeral_event_reaches_the_clients_of_all_replicas() {
    let first = start_first(replica("first")).await;
    let second = add(&first, replica("second")).await;
    let mut reader = visitor(&second.url(), None).await;
    reader.req("live", &[json!({})]).await;

    // The second is for a remote signer, and enters no public topic.
    for kind in [20_001, 24_133] {
        let event = events::event(&Keys::generate(), kind, "now", &[], events::now());
        visitor(&first.url(), None).await.publish_accepted(&event).await;
        assert_eq!(reader.live("live").await, events::value(&event));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_the_mark_gets_no_drafts_and_obeys_nothing() {
    let first = start_first(replica("first")).await;
    let (author, spammer) = (Keys::generate(), Keys::generate());
    let draft = events::event(&author, 31_234, "draft", &[&["d", "x"]], events::now());
    visitor(&first.url(), None).await.publish_accepted(&draft).await;
    let note = post(&first, &author, "note").await;
    run(&first, &["ban", &spammer.public_key().to_hex()]).await;

    let mut member = server("member").start().await;
    join(&first, &member).await;
    wait_for_audience(&member, &note, Some("private")).await;
    poll_until("the member is named in a warning", SOON, async || {
        problems(&first, "replicas_differ").await.contains("lacks `replicas = true`").then_some(())
    })
    .await;

    member.command(&["topic", "sync", "replicas"]).await;
    assert_eq!(audience(&member, &draft).await, None);
    post(&member, &spammer, "not banned here").await;

    // With the mark, it gets what it has refused.
    member.interrupt().await;
    let member = member.restart_with(|builder| builder.table(MARK)).await;
    wait_until_ready(&member).await;
    assert!(serves(&member.url(), Some(&author), &draft).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_the_mark_the_topic_loses_the_events_that_were_only_copied() {
    let mut gateway = start_first(replica("first")).await;
    let note = post(&gateway, &Keys::generate(), "note").await;
    assert!(serves(&gateway.topic_url("replicas"), None, &note).await);

    gateway.interrupt().await;
    let gateway = gateway.restart_with(GatewayBuilder::no_tables).await;
    assert!(serves(&gateway.topic_url("town"), None, &note).await);
    assert_eq!(
        RawClient::connect(&gateway.topic_url("replicas")).await.count(&[json!({})]).await,
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_is_exported_with_the_topic_but_its_retention_rule_spares_it() {
    let mut gateway = server("first").start().await;
    run(&gateway, &["topic", "create", "family", "--private"]).await;
    let author = Keys::generate();
    let notes = [post(&gateway, &author, "one").await, post(&gateway, &author, "two").await];
    let secret = events::note(&author, "secret");
    RawClient::connect(&gateway.topic_url("family")).await.publish_accepted(&secret).await;

    gateway.interrupt().await;
    let rule = "[[retention]]\ntopic = 'replicas'\nmax_events = 1";
    let gateway = gateway.restart_with(|builder| builder.table(MARK).table(rule)).await;
    gateway.log_line(SOON, |line| line.contains("retention[0] removes nothing")).await;
    run(&gateway, &["topic", "create", "replicas", "--private"]).await;
    let forecast = gateway.command(&["retention", "--dry-run", "--json"]).await.json();
    assert_eq!(forecast["causes"][1]["removed"]["events"], 0, "{forecast}");

    let exported = gateway.command(&["export", "--topic", "replicas"]).await;
    exported.assert_success();
    let exported = exported.stdout.lines().map(|line| serde_json::from_str(line).unwrap());
    assert_eq!(Vec::<Event>::from_iter(exported), notes);
}
