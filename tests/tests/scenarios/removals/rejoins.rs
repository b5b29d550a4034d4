//! Tests that removals, the newest roster and a pause outlive `topic leave`.

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::Gateway;
use nostr_sdk::Keys;
use tokio::time::sleep;

use super::support::{
    admin, assert_withheld, gets, is_paused, json_of, machine, meets, members, move_to_new_machine,
    post,
};
use crate::{
    files::File,
    private_people::{members_until, run},
    private_topics::{invite, reaches_epoch},
    problems::support::{backup, listed},
    protocol_node::NOTHING,
};

/// Starts a member that joins by an invite for many, which names the admin and these members.
async fn member_with_invite(admin: &Gateway, others: &[&Gateway]) -> (Gateway, String) {
    let text = invite(admin, false).await;
    let member = machine("bob").start().await;
    run(&member, &format!("topic join {text}")).await;
    for other in [admin].iter().chain(others) {
        meets(&member, other).await;
        meets(other, &member).await;
    }
    (member, text)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_gateway_cannot_admit_a_member_that_rejoins() {
    let mut admin = admin().await;
    let [eve] = members(&admin, ["eve"]).await;
    let (mut bob, old_invite) = member_with_invite(&admin, &[&eve]).await;
    run(&admin, "topic remove den eve").await;
    reaches_epoch(&bob, 2).await;
    let picture = File::picture("a");
    let note = picture.share(&admin, &Keys::generate(), "den").await;
    picture.wait_for_disk(&bob, true).await;
    admin.interrupt().await;

    run(&bob, "topic leave den").await;
    bob.sigkill().await;
    let bob = bob.restart().await;
    // The second join replaces the first, which has not been admitted.
    for _ in 0..2 {
        run(&bob, &format!("topic join {old_invite}")).await;
        // A refused admission leaves no trace to wait for.
        sleep(NOTHING).await;
        assert_eq!(json_of(&bob, "topic members den").await["is_admitted"], false);
    }
    assert_withheld(&note, &bob, &[&eve]).await;

    let admin = admin.restart().await;
    reaches_epoch(&bob, 2).await;
    let later = post(&bob, "later").await;
    gets(&admin, &later).await;
    for event in [&note, &later] {
        assert_withheld(event, &bob, &[&eve]).await;
    }
    assert!(!picture.path(&eve).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_rejoins_under_an_older_roster_pauses() {
    let mut admin = admin().await;
    let [mut uninformed, eve] = members(&admin, ["uninformed", "eve"]).await;
    let (bob, old_invite) = member_with_invite(&admin, &[&uninformed, &eve]).await;
    uninformed.interrupt().await;
    run(&admin, "topic remove den eve").await;
    let secret = post(&admin, "after the removal").await;
    gets(&bob, &secret).await;
    admin.interrupt().await;
    run(&bob, "topic leave den").await;

    let uninformed = uninformed.restart().await;
    run(&bob, &format!("topic join {old_invite}")).await;
    meets(&bob, &uninformed).await;
    listed(&bob, ProblemCode::TopicPaused, "den", "").await;
    let own = post(&bob, "during the pause").await;
    for event in [&secret, &own] {
        assert_withheld(event, &bob, &[&uninformed, &eve]).await;
    }
    assert!(is_paused(&bob).await);

    let _admin = admin.restart().await;
    members_until(&bob, "the pause ends", |list| list["paused"].is_null()).await;
    for event in [&secret, &own] {
        gets(&uninformed, event).await;
        assert_withheld(event, &uninformed, &[&eve]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejoining_does_not_end_the_pause_after_a_move() {
    let mut admin = admin().await;
    let [eve] = members(&admin, ["eve"]).await;
    let (mut bob, old_invite) = member_with_invite(&admin, &[&eve]).await;
    let file = backup(&bob, "").await;
    run(&admin, "topic remove den eve").await;
    admin.interrupt().await;
    move_to_new_machine(&mut bob, &file).await;
    let bob = bob.restart().await;
    assert!(is_paused(&bob).await);

    run(&bob, "topic leave den").await;
    run(&bob, &format!("topic join {old_invite}")).await;
    meets(&bob, &eve).await;
    assert!(is_paused(&bob).await);
    let note = post(&bob, "during the pause").await;
    assert_withheld(&note, &bob, &[&eve]).await;

    let admin = admin.restart().await;
    gets(&admin, &note).await;
    assert_withheld(&note, &bob, &[&eve]).await;
}
