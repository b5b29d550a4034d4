//! Scenes with topics and identities after a restore.

use std::fs;

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{Gateway, GatewayBuilder, REPLY_TIMEOUT, events};
use nostr_sdk::{Event, Keys};

use super::support::{
    Clock, DAY_S, Ended, arrives, backup, listed, publish, relay, relay_list, run, with_outbox,
};
use crate::{
    GATEWAY, common::sharing::builder, private_people::friend, private_topics::home,
    sharing::neighbor_of, sync_differences::with_clock,
};

pub async fn a_second_gateway_gets_its_own_identity() -> [Ended; 1] {
    let neighbor = builder("neighbor").start().await;
    let (original, clock) = Clock::with_timers(builder("original"));
    let original = neighbor_of(&neighbor, original).await;
    let file = backup(&original, "--with-key").await;
    let peers = format!("[{:?}]", neighbor.as_peer().await);
    let copy = builder("copy").set("discovery", "peers", &peers);
    copy.command(&["restore", &file]).await.assert_success();
    let mut copy = copy.start().await;

    let mut duplicate = listed(&original, ProblemCode::DuplicateIdentity, "", "identity").await;
    assert!(duplicate.run_command(&copy).await.contains("--new-identity"));
    copy.interrupt().await;
    run(&copy, &format!("restore {file} --force --new-identity")).await;
    let copy = copy.restart().await;
    assert_ne!(copy.endpoint, original.endpoint);
    copy.wait_for_neighbors("town", 1, REPLY_TIMEOUT).await;
    // The proof of a second gateway is valid for two minutes.
    clock.set_ahead(120);
    [duplicate.ends(&original).await]
}

pub async fn a_topic_without_its_secret_is_left() -> [Ended; 1] {
    let builder = GatewayBuilder::new(GATEWAY, "A").set("secrets", "store", "'memory'");
    let mut gateway = builder.start().await;
    run(&gateway, "topic create den --private").await;
    gateway.interrupt().await;
    let gateway = gateway.restart().await;

    let mut failed = listed(&gateway, ProblemCode::TopicFailed, "den", "secret").await;
    assert!(failed.run_command(&gateway).await.contains("secret"));
    run(&gateway, "topic leave den --forget-admin-key").await;
    [failed.ends(&gateway).await]
}

/// Restores the admin of the private topic `den` on a new machine. The only other member is gone for good.
pub async fn moved(new: GatewayBuilder) -> Gateway {
    let mut old = home(None).await;
    friend(&old, "gone").await.interrupt().await;
    let file = backup(&old, "").await;
    old.interrupt().await;
    new.command(&["restore", &file]).await.assert_success();
    fs::copy(old.data_dir().join("secrets.key"), new.data_dir().join("secrets.key")).unwrap();
    new.start().await
}

/// A reply to an event that no gateway has, so it may be a private one.
pub fn reply_to_unknown(author: &Keys) -> Event {
    let parent = events::note(&Keys::generate(), "a question").id.to_hex();
    events::event(author, 1, "an answer", &[&["e", &parent]], events::now())
}

pub async fn a_moved_topic_and_its_answers_are_confirmed() -> [Ended; 2] {
    let (own, owner) = (relay().await, Keys::generate());
    let mut gateway = moved(with_outbox(&owner)).await;
    let mut paused = listed(&gateway, ProblemCode::TopicPaused, "den", "paused").await;
    assert!(run(&gateway, "topic members den").await.contains("gone"));
    paused.run_command(&gateway).await;
    let paused = paused.ends(&gateway).await;

    let (list, reply) = (relay_list(&owner, &[&own]), reply_to_unknown(&owner));
    publish(&gateway, &list).await;
    arrives(&own, &list).await;
    publish(&gateway, &reply).await;
    gateway.interrupt().await;
    let gateway = gateway.restart_with(|builder| with_clock(builder, 7 * DAY_S)).await;
    let mut answers = listed(&gateway, ProblemCode::AnswersWaiting, "den", "1 answer is").await;
    assert!(run(&gateway, "status").await.contains("--share-answers"));
    assert!(run(&gateway, "waiting").await.contains(&reply.id.to_hex()));
    assert_eq!(own.ids(), events::ids([&list]));
    answers.run_command(&gateway).await;
    arrives(&own, &reply).await;
    [paused, answers.ends(&gateway).await]
}
