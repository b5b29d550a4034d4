//! What mail says of members, and what a new machine or a farewell does to it.

use nostr_gateway_tests::{Gateway, events};
use nostr_sdk::{Keys, ToBech32};

use super::{friends, start_relay};
use crate::{
    private_people::{members_until, run},
    private_topics::{becomes, held, notes, publish, reaches_epoch},
    removals::support::{is_paused, move_to_new_machine},
};

/// Starts a gateway, lets it collect and send, and stops it.
async fn visit(gateway: Gateway) -> Gateway {
    let mut gateway = gateway.restart().await;
    run(&gateway, "topic mailbox den").await;
    gateway.interrupt().await;
    gateway
}

async fn back_up(gateway: &Gateway) -> String {
    let file = gateway.config_file().with_file_name("backup").display().to_string();
    run(gateway, &format!("backup {file}")).await;
    file
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_tells_of_a_guest_and_a_farewell_keeps_the_last_note() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    ada.interrupt().await;
    let guest = Keys::generate().public_key().to_bech32().unwrap();
    run(&bob, &format!("topic allow den {guest}")).await;
    bob.interrupt().await;

    let mut ada = ada.restart().await;
    run(&ada, "topic mailbox den").await;
    let said = run(&ada, "topic members den").await;
    assert!(said.contains(&format!("guest at Bob: {guest}")), "{said}");
    assert!(said.contains("mail from Bob: complete up to"), "{said}");
    ada.interrupt().await;

    let mut bob = bob.restart().await;
    let goodbye = notes(1, "goodbye");
    publish(&bob, &goodbye).await;
    let said = run(&bob, "topic leave den").await;
    assert!(!said.contains("had not collected"), "{said}");
    bob.interrupt().await;

    let ada = ada.restart().await;
    becomes(&ada, &goodbye).await;
    let said = run(&ada, "topic members den").await;
    assert!(said.contains("has left"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_tells_a_removed_member_and_deletes_nothing_there() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    let earlier = notes(1, "earlier");
    publish(&ada, &earlier).await;
    becomes(&bob, &earlier).await;
    bob.interrupt().await;
    run(&ada, "topic remove den Bob").await;
    ada.interrupt().await;

    let bob = bob.restart().await;
    members_until(&bob, "it is told", |list| {
        list["not_accepted"].as_str().is_some_and(|why| why.contains("the admin has removed"))
            && list["mailbox"]["is_safe_to_stop"] == false
    })
    .await;
    assert_eq!(held(&bob).await, events::ids(&earlier));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_discarding_lets_a_restored_admin_go_on_without_its_removal() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    let file = back_up(&ada).await;
    bob.interrupt().await;
    run(&ada, "topic remove den Bob").await;
    move_to_new_machine(&mut ada, &file).await;

    let mut ada = ada.restart().await;
    ada.command(&["topic", "confirm", "den"]).await.assert_fails(1, &["Bob was removed"]);
    for decision in ["--remove", "--keep"] {
        let refused = ada.command(&["topic", "confirm", "den", decision, "Bob"]).await;
        refused.assert_fails(1, &["--discard-newer"]);
    }
    let note = notes(1, "after the removal");
    publish(&ada, &note).await;
    ada.interrupt().await;

    let mut bob = visit(bob).await.restart().await;
    assert!(held(&bob).await.is_empty());
    let refused = bob.command(&["topic", "confirm", "den", "--discard-newer"]).await;
    refused.assert_fails(1, &["only the topic's admin"]);
    bob.interrupt().await;

    let mut ada = ada.restart().await;
    run(&ada, "topic confirm den --discard-newer --keep Bob").await;
    assert!(!is_paused(&ada).await);
    ada.interrupt().await;
    let bob = bob.restart().await;
    becomes(&bob, &note).await;
    members_until(&bob, "it is a member again", |list| list["not_accepted"].is_null()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confirmed_admin_with_proof_of_a_newer_epoch_signs_nothing_until_it_has_that() {
    let relay = start_relay().await;
    let (mut ada, [mut bob]) = friends(["Bob"], &[relay.url()]).await;
    let file = back_up(&ada).await;
    run(&ada, "topic rotate den").await;
    reaches_epoch(&bob, 2).await;
    ada.interrupt().await;
    publish(&bob, &notes(1, "in the new epoch")).await;
    // A report counts only if it is dated after the last one of the lost state. The status never shows a future date.
    members_until(&bob, "the admin's last report is in the past", |list| {
        let reported_at = list["mailbox"]["members"][0]["reported_at"].as_u64();
        reported_at.is_some_and(|at| at + 2 < events::now())
    })
    .await;
    bob.interrupt().await;
    move_to_new_machine(&mut ada, &file).await;

    let mut ada = ada.restart().await;
    let confirmed = ada.command(&["topic", "confirm", "den"]).await;
    confirmed.assert_fails(1, &["the pause goes on", "--discard-newer"]);
    for verb in ["rotate", "invite"] {
        ada.command(&["topic", verb, "den"]).await.assert_fails(1, &["--discard-newer"]);
    }
    ada.interrupt().await;

    visit(bob).await;
    let ada = ada.restart().await;
    members_until(&ada, "the pause ends", |list| list["paused"].is_null()).await;
}
