//! Tests that what an unconfirmed gateway has fetched only from a removed member waits for review.

use nostr_gateway_tests::Gateway;
use nostr_sdk::Event;

use super::support::{
    admin, assert_withheld, gets, has, in_review, is_paused, members, move_to_new_machine, post,
};
use crate::{
    private_people::run,
    private_topics::{publish, reaches_epoch},
    problems::support::{DAY_S, backup},
    sync_differences::with_clock,
};

async fn assert_held_for_review(gateway: &Gateway, events: &[&Event]) {
    for entry in in_review(gateway, events).await {
        assert!(entry["reason"].as_str().unwrap().contains("removed member"), "{entry}");
    }
    for event in events {
        assert!(!has(gateway, event).await, "{:?} is still served", event.content);
    }
}

/// Moves a member with a backup from before a removal, while only the removed gateway is online.
async fn check_a_moved_member(confirms_first: bool) {
    let mut admin = admin().await;
    let [mut bob, eve] = members(&admin, ["bob", "eve"]).await;
    let in_backup = post(&eve, "before the backup").await;
    gets(&bob, &in_backup).await;
    let file = backup(&bob, "").await;
    let known = post(&eve, "before the removal").await;
    gets(&admin, &known).await;
    run(&admin, "topic remove den eve").await;
    reaches_epoch(&bob, 2).await;
    admin.interrupt().await;
    let insult = post(&eve, "an insult").await;
    let copied = post(&eve, "a member publishes it, too").await;

    move_to_new_machine(&mut bob, &file).await;
    let mut bob = bob.restart().await;
    for event in [&known, &insult, &copied] {
        gets(&bob, event).await;
    }
    assert!(is_paused(&bob).await);
    if confirms_first {
        run(&bob, "topic confirm den").await;
        bob.interrupt().await;
        bob = bob.restart().await;
    }

    let admin = admin.restart().await;
    reaches_epoch(&bob, 2).await;
    run(&bob, "topic confirm den").await;
    assert_held_for_review(&bob, &[&insult, &copied]).await;
    gets(&admin, &post(&bob, "after the confirmation").await).await;
    assert_withheld(&insult, &bob, &[&admin]).await;
    assert!(has(&bob, &in_backup).await && has(&bob, &known).await);

    publish(&admin, std::slice::from_ref(&copied)).await;
    gets(&bob, &copied).await;
    assert_held_for_review(&bob, &[&insult]).await;
    run(&bob, &format!("review approve {}", insult.id)).await;
    gets(&admin, &insult).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_becomes_known_during_the_pause_moves_events_to_review() {
    check_a_moved_member(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_becomes_known_after_the_confirmation_moves_events_to_review() {
    check_a_moved_member(true).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_admin_reviews_after_confirm_remove_but_not_after_a_later_removal() {
    let mut admin = admin().await;
    let [mut bob, mut eve] = members(&admin, ["bob", "eve"]).await;
    let file = backup(&admin, "").await;
    move_to_new_machine(&mut admin, &file).await;
    bob.interrupt().await;
    let by_eve = post(&eve, "only from eve").await;
    let admin = admin.restart().await;
    gets(&admin, &by_eve).await;
    eve.interrupt().await;
    let bob = bob.restart().await;
    let by_bob = post(&bob, "only from bob").await;
    gets(&admin, &by_bob).await;

    run(&admin, "topic confirm den --remove eve").await;
    assert_held_for_review(&admin, &[&by_eve]).await;
    gets(&bob, &post(&admin, "after the confirmation").await).await;
    assert_withheld(&by_eve, &admin, &[&bob]).await;

    run(&admin, "topic remove den bob").await;
    // A newcomer gets what the admin passes on.
    let [carol] = members(&admin, ["carol"]).await;
    gets(&carol, &by_bob).await;
    assert_withheld(&by_eve, &admin, &[&carol]).await;
    assert_held_for_review(&admin, &[&by_eve]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn a_removal_two_days_after_the_fetch_moves_nothing() {
    let mut admin = admin().await;
    let [mut bob, mut eve] = members(&admin, ["bob", "eve"]).await;
    let file = backup(&bob, "").await;
    admin.interrupt().await;
    move_to_new_machine(&mut bob, &file).await;
    let note = post(&eve, "written as a member").await;
    let mut bob = bob.restart().await;
    gets(&bob, &note).await;
    run(&bob, "topic confirm den").await;
    bob.interrupt().await;
    eve.interrupt().await;

    let admin = admin.restart_with(|builder| with_clock(builder, 2 * DAY_S)).await;
    run(&admin, "topic remove den eve").await;
    let bob = bob.restart_with(|builder| with_clock(builder, 2 * DAY_S)).await;
    reaches_epoch(&bob, 2).await;
    gets(&admin, &note).await;
    in_review(&bob, &[]).await;
}
