//! Tests what ends the pause of a private topic on a new machine.

use super::support::{
    admin, assert_withheld, gets, is_paused, meets, members, move_to_new_machine, post,
};
use crate::{
    private_people::{members_until, run},
    private_topics::reaches_epoch,
    problems::support::backup,
};

#[tokio::test(flavor = "multi_thread")]
async fn two_removed_gateways_do_not_end_the_pause_of_an_admin() {
    let mut admin = admin().await;
    let [mut bob, laptop, mut desktop] = members(&admin, ["bob", "laptop", "desktop"]).await;
    let file = backup(&admin, "").await;
    // Both keep the roster of the backup.
    desktop.interrupt().await;
    run(&admin, "topic remove den laptop").await;
    run(&admin, "topic remove den desktop").await;
    reaches_epoch(&bob, 3).await;
    bob.interrupt().await;
    move_to_new_machine(&mut admin, &file).await;
    let desktop = desktop.restart().await;

    let admin = admin.restart().await;
    for removed in [&laptop, &desktop] {
        meets(&admin, removed).await;
    }
    let note = post(&admin, "about the removed").await;
    assert_withheld(&note, &admin, &[&laptop, &desktop]).await;
    assert!(is_paused(&admin).await);

    let bob = bob.restart().await;
    reaches_epoch(&admin, 3).await;
    assert_withheld(&note, &admin, &[&bob]).await;
    run(&admin, "topic confirm den").await;
    gets(&bob, &note).await;
    assert_withheld(&note, &admin, &[&laptop, &desktop]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_members_confirm_a_member_but_not_an_admin() {
    let mut admin = admin().await;
    let [mut bob, carol] = members(&admin, ["bob", "carol"]).await;
    let file = backup(&bob, "").await;
    move_to_new_machine(&mut bob, &file).await;
    let bob = bob.restart().await;
    members_until(&bob, "the pause ends", |list| list["paused"].is_null()).await;
    gets(&carol, &post(&bob, "from the member").await).await;

    let file = backup(&admin, "").await;
    move_to_new_machine(&mut admin, &file).await;
    let admin = admin.restart().await;
    for member in [&bob, &carol] {
        meets(&admin, member).await;
    }
    let note = post(&admin, "from the admin").await;
    assert_withheld(&note, &admin, &[&bob, &carol]).await;
    assert!(is_paused(&admin).await);
    run(&admin, "topic confirm den").await;
    gets(&carol, &note).await;
}
