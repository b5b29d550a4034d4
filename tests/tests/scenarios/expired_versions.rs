//! Tests that a replaced version stays gone when its successor expires (NIP-40), also where that never arrived.

use nostr_gateway_tests::{
    Gateway, RawClient, events,
    scripted::{Script, ScriptedRelay},
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    common::sync::SOON,
    obsolete_copies::{builder, create_den, has, send, wait_for},
    sync::knowing,
};

fn for_sale(author: &Keys, item: &str) -> Event {
    events::event(author, 30_402, "for sale", &[&["d", item]], events::now() - 300)
}

fn sold(author: &Keys, item: &str, expires_at: u64) -> Event {
    let tags: [&[&str]; 2] = [&["d", item], &["expiration", &expires_at.to_string()]];
    events::event(author, 30_402, "sold", &tags, events::now() - 200)
}

async fn assert_stays_away(gateway: &Gateway, topic: &str, old: &Event) {
    let answer = RawClient::connect(&gateway.topic_url(topic)).await.publish(old).await;
    let reason = "replaced: a newer version of this event has expired (NIP-40)";
    assert_eq!(answer, (false, reason.to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_were_away_drop_the_replaced_version() {
    let author = Keys::generate();
    let topics = ["town", "den"];
    let mut a = builder("A", &author).start().await;
    create_den(&a).await;
    let old = topics.map(|topic| for_sale(&author, topic));
    for (topic, old) in topics.iter().zip(&old) {
        send(&a.topic_url(topic), old).await;
    }
    let invite = a.command(&["topic", "invite", "den"]).await.stdout;
    let [b, c] = ["B", "C"].map(|name| builder(name, &Keys::generate()));
    for member in [&b, &c] {
        let mut member = knowing(member.clone(), &[&a]).await.start().await;
        member.command(&["topic", "join", invite.trim()]).await.assert_success();
        wait_for(&member, &old.each_ref(), &[]).await;
        assert!(member.interrupt().await.success());
    }

    for topic in topics {
        send(&a.topic_url(topic), &sold(&author, topic, events::now() + 5)).await;
    }
    a.wait_for_metric(r#"nostr_gateway_evicted_total{cause="expired"}"#, 2, SOON).await;

    let b = knowing(b, &[&a]).await.start().await;
    wait_for(&b, &[], &old.each_ref()).await;
    for (topic, old) in topics.iter().zip(&old) {
        assert_stays_away(&a, topic, old).await;
        assert_stays_away(&b, topic, old).await;
    }

    // C meets only B, which has never stored the newer versions.
    assert!(a.interrupt().await.success());
    let c = knowing(c, &[&b]).await.start().await;
    wait_for(&c, &[], &old.each_ref()).await;
    for gateway in [&a, &b, &c] {
        assert_eq!(gateway.command(&["export"]).await.stdout, "");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_version_replaces_from_a_relay_but_not_from_a_client() {
    let author = Keys::generate();
    let old = for_sale(&author, "chair");
    let new = sold(&author, "chair", events::now() - 100);
    let gateway = builder("A", &Keys::generate()).start().await;
    send(&gateway.topic_url("town"), &old).await;

    let answer = RawClient::connect(&gateway.topic_url("town")).await.publish(&new).await;
    assert_eq!(answer, (false, "invalid: the event has expired (NIP-40)".to_owned()));
    assert!(has(&gateway.url(), &old).await);

    // This relay ignores NIP-40.
    let relay = ScriptedRelay::with_events(Script::default(), std::slice::from_ref(&new)).await;
    gateway.command(&["upstream", "add", &relay.url(), "--topic", "town"]).await.assert_success();
    wait_for(&gateway, &[], &[&old, &new]).await;
    assert_stays_away(&gateway, "town", &old).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_finds_the_copy_that_is_kept_for_members() {
    let author = Keys::generate();
    let gateway = builder("A", &author).start().await;
    create_den(&gateway).await;
    for topic in ["town", "den"] {
        send(&gateway.topic_url(topic), &sold(&author, topic, events::now() + 5)).await;
    }
    gateway.wait_for_metric(r#"nostr_gateway_evicted_total{cause="expired"}"#, 2, SOON).await;

    let cases: [(&[&str], u64); 4] = [
        (&[r#"{"kinds":[1]}"#], 0),
        (&[r#"{"kinds":[30402]}"#, "--topic", "den"], 1),
        (&[r#"{"kinds":[30402]}"#], 1),
        (&[r#"{"kinds":[30402]}"#], 0),
    ];
    for (arguments, count) in cases {
        let reply = gateway.command(&[&["delete", "--yes", "--json"], arguments].concat()).await;
        assert_eq!(reply.json(), json!({"matches": count, "deleted": count}), "{arguments:?}");
    }
    assert_stays_away(&gateway, "town", &for_sale(&author, "town")).await;
}
