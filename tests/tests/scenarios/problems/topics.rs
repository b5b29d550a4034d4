//! Scenes with topics and identities after a restore.

use std::fs;

use nostr_gateway::pipeline::problems::{ProblemCode, Severity};
use nostr_gateway_tests::{Gateway, GatewayBuilder, REPLY_TIMEOUT, events};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::support::{
    Clock, DAY_S, Ended, arrives, backup, codes, listed, publish, relay, relay_list, run,
    with_outbox,
};
use crate::{
    GATEWAY,
    common::sharing::{builder, npub},
    mailbox::{friends, start_relay},
    private_people::friend,
    private_topics::{self, becomes, home},
    removals::support::{admin, answer_to, move_to_new_machine, phone_reads, post},
    sharing::{neighbor_of, wait_until_located},
    sync_differences::with_clock,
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
    assert_eq!(new.command(&["restore", &file]).await.code, Some(1), "the key is still missing");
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
    // The owner's phone waits for a confirmation of its own.
    run(&gateway, "access confirm").await;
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

pub async fn a_guest_is_confirmed_on_a_new_machine() -> [Ended; 1] {
    let mut gateway = admin().await;
    let guest = Keys::generate();
    gateway.add_owner(&Keys::generate()).await;
    let secret = post(&gateway, "secret").await;
    run(&gateway, &format!("topic allow den {}", npub(&guest))).await;
    let file = backup(&gateway, "").await;
    move_to_new_machine(&mut gateway, &file).await;
    let gateway = gateway.restart().await;
    run(&gateway, "topic confirm den").await;

    let mut unconfirmed = listed(&gateway, ProblemCode::AccessUnconfirmed, "", "").await;
    assert_eq!(unconfirmed.problem.severity, Severity::Serious);
    assert!(!json!(unconfirmed.problem).to_string().contains(&npub(&guest)));
    assert!(unconfirmed.run_command(&gateway).await.contains(&npub(&guest)));
    assert!(!phone_reads(&gateway, &guest, &secret).await);
    run(&gateway, "access confirm").await;
    assert!(phone_reads(&gateway, &guest, &secret).await);
    [unconfirmed.ends(&gateway).await]
}

pub async fn an_answer_gets_its_target_or_is_shared() -> [Ended; 2] {
    let gateway = admin().await;
    let owner = Keys::generate();
    gateway.add_owner(&owner).await;
    let wait_for = async |target: &Event| {
        let answer = answer_to(&owner, target);
        publish(&gateway, &answer).await;
        let mut missing = listed(&gateway, ProblemCode::TargetMissing, "", "").await;
        assert_eq!(missing.problem.severity, Severity::Warning);
        assert!(!json!(missing.problem).to_string().contains(&answer.id.to_hex()));
        assert!(missing.run_command(&gateway).await.contains(&answer.id.to_hex()));
        (answer, missing)
    };
    let [late, lost] = ["late", "lost"].map(|text| events::note(&Keys::generate(), text));

    let (answer, first) = wait_for(&late).await;
    private_topics::publish(&gateway, std::slice::from_ref(&late)).await;
    becomes(&gateway, &[late, answer]).await;
    let first = first.ends(&gateway).await;

    let (answer, second) = wait_for(&lost).await;
    run(&gateway, &format!("share {}", answer.id)).await;
    wait_until_located(&gateway, &answer, "/topics/0/name", "town").await;
    [first, second.ends(&gateway).await]
}

pub async fn a_removed_gateway_leaves_the_topic() -> [Ended; 1] {
    let admin = home(None).await;
    let removed = friend(&admin, "removed").await;
    run(&admin, &format!("topic remove den {}", removed.endpoint)).await;

    let mut refused = listed(&removed, ProblemCode::TopicNotAccepted, "den", "").await;
    assert!(refused.run_command(&removed).await.contains("accept"));
    assert_eq!(codes(&admin).await, []);
    run(&removed, "topic leave den").await;
    [refused.ends(&removed).await]
}

pub async fn the_relay_of_a_mailbox_returns() -> [Ended; 1] {
    let mut relay = start_relay().await;
    let (admin, [mut member]) = friends(["Bob"], &[relay.url()]).await;
    member.interrupt().await;
    relay.stop();
    private_topics::publish(&admin, &private_topics::notes(1, "hello")).await;

    let words = "no mail is collected or sent";
    let mut failing = listed(&admin, ProblemCode::MailboxFailing, "den", words).await;
    assert_eq!(failing.problem.severity, Severity::Serious);
    relay.restart().await;
    assert!(failing.run_command(&admin).await.contains("at 1 of 1 relays"));
    [failing.ends(&admin).await]
}
