//! Tests replicas of which one or all are members of another private topic.

use nostr_gateway_tests::{Gateway, RawClient, ReferenceRelay, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::{
    MARK, SOON, add, audience, bridge, post, replica, run, server, serves, start_first, visitor,
    wait_for_audience, wait_until_served,
};

async fn publish(url: &str, event: &Event) {
    RawClient::connect(url).await.publish_accepted(event).await;
}

fn answer(keys: &Keys, content: &str, target: &Event) -> Event {
    events::event(keys, 1, content, &[&["e", &target.id.to_hex()]], events::now())
}

/// Decisions arrive in their order, so this ban shows that the earlier ones have arrived.
async fn wait_for_decisions(from: &Gateway, to: &Gateway) {
    let key = Keys::generate().public_key().to_hex();
    run(from, &["ban", &key]).await;
    poll_until("the ban has arrived", SOON, async || {
        run(to, &["banned", "--json"]).await.contains(&key).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_is_no_member_publishes_nothing_that_reveals_a_private_event() {
    let relay = ReferenceRelay::start(&[]).await;
    let mut member = server("member").start().await;
    run(&member, &["topic", "create", "family", "--private"]).await;

    // From before there were replicas.
    let (author, now) = (Keys::generate(), events::now());
    let [earlier, deleted, later] =
        ["earlier", "deleted", "later"].map(|content| events::note(&author, content));
    let request =
        |target: &Event| events::event(&author, 5, "", &[&["e", &target.id.to_hex()]], now);
    for event in [&earlier, &deleted, &request(&deleted)] {
        publish(&member.topic_url("family"), event).await;
    }

    member.interrupt().await;
    let member = member.restart_with(|builder| builder.table(MARK)).await;
    run(&member, &["topic", "create", "replicas", "--private"]).await;
    let outsider = add(&member, replica("outsider").table(&bridge(&relay.url()))).await;

    let article = |time| events::event(&author, 30_023, "article", &[&["d", "x"]], time);
    for event in [&later, &article(now - 10)] {
        publish(&member.topic_url("family"), event).await;
    }
    wait_for_decisions(&member, &outsider).await;

    let address = format!("30023:{}:x", author.public_key().to_hex());
    for event in [
        answer(&author, "to an earlier note", &earlier),
        answer(&author, "to a deleted note", &deleted),
        answer(&author, "to a later note", &later),
        events::event(&author, 1_111, "comment", &[&["a", &address]], now),
        article(now),
        later.clone(),
    ] {
        publish(&outsider.url(), &event).await;
        assert_eq!(audience(&outsider, &event).await.unwrap(), "private", "{}", event.content);
    }

    let shown = member.command(&["topic", "show", "family", "--json"]).await.json();
    let room = ["h", shown["room"]["id"].as_str().unwrap()];
    let message = events::event(&author, 9, "message", &[&room], now);
    for url in [outsider.url(), outsider.topic_url("town"), outsider.topic_url("replicas")] {
        let (is_accepted, why) = RawClient::connect(&url).await.publish(&message).await;
        assert!(!is_accepted && why.starts_with("restricted: "), "{why}");
    }

    // Its author's client has sent this note to a relay, too.
    let (source, copied) = (ReferenceRelay::start(&[]).await, events::note(&author, "copied"));
    for url in [member.topic_url("family"), source.url()] {
        publish(&url, &copied).await;
    }
    wait_for_decisions(&member, &outsider).await;
    run(&outsider, &["sync", &source.url(), "--direction", "down", "--topic", "town"]).await;
    assert_eq!(audience(&outsider, &copied).await.unwrap(), "private");

    // The request deletes the note, and only its author reads it.
    publish(&outsider.url(), &request(&earlier)).await;
    wait_for_audience(&member, &earlier, None).await;

    // The stream sends in order.
    let public = post(&outsider, &author, "public").await;
    wait_until_served(&relay.url(), &public, true).await;
    wait_until_served(&member.url(), &public, true).await;
    for url in [relay.url(), member.url(), outsider.url()] {
        let ids = visitor(&url, None).await.stored_ids(&[json!({})]).await;
        assert_eq!(ids, events::ids([&public]), "{url}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_reveals_nothing_stays_public_at_a_replica_that_is_no_member() {
    let member = start_first(replica("member")).await;
    run(&member, &["topic", "create", "family", "--private"]).await;
    let outsider = add(&member, replica("outsider")).await;

    let (author, stranger) = (Keys::generate(), Keys::generate());
    let [secret, shared, unknown] =
        ["secret", "shared", "unknown"].map(|content| events::note(&author, content));
    for event in [&secret, &shared] {
        publish(&member.topic_url("family"), event).await;
    }

    // Without its public copy, only the end of the decision tells that it is no secret.
    run(&member, &["share", &shared.id.to_hex(), "--topic", "town"]).await;
    run(&member, &["delete", "--yes", &json!({"ids": [shared.id]}).to_string()]).await;
    wait_for_decisions(&member, &outsider).await;

    for event in [
        answer(&author, "to a shared note", &shared),
        answer(&author, "to an unknown note", &unknown),
        // Otherwise anyone could test which ids are private.
        events::event(&stranger, 5, "", &[&["e", &secret.id.to_hex()]], events::now()),
    ] {
        publish(&outsider.url(), &event).await;
        assert!(serves(&outsider.url(), None, &event).await, "{}", event.content);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_one_member_makes_public_is_public_at_the_other() {
    let first = start_first(replica("first")).await;
    let second = add(&first, replica("second")).await;
    run(&first, &["topic", "create", "family", "--private"]).await;
    let invite = first.command(&["topic", "invite", "family"]).await.stdout;
    run(&second, &["topic", "join", invite.trim()]).await;

    let (author, now) = (Keys::generate(), events::now());
    let note = events::note(&author, "note");
    let article = |time| events::event(&author, 30_023, "article", &[&["d", "x"]], time);
    for event in [&note, &article(now - 10)] {
        publish(&first.topic_url("family"), event).await;
        wait_for_audience(&second, event, Some("private")).await;
    }

    // The public version also enters `family`, which may deliver it first.
    let published = article(now);
    publish(&first.topic_url("town"), &published).await;
    run(&first, &["share", &note.id.to_hex(), "--topic", "town"]).await;
    for event in [&note, &published] {
        wait_until_served(&second.topic_url("town"), event, true).await;
    }

    let reply = answer(&Keys::generate(), "reply", &note);
    visitor(&second.url(), None).await.publish_accepted(&reply).await;
    wait_until_served(&first.url(), &reply, true).await;
}
