//! Tests what happens while a member may not know of a removal: pauses, what ends them, and warnings.

use std::fs;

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
async fn a_member_that_cannot_save_a_removal_pauses_until_it_has_it() {
    let mut admin = admin().await;
    let [mut bob, carol] = members(&admin, ["bob", "carol"]).await;
    meets(&bob, &carol).await;
    // With a folder in its place, the file cannot be replaced, as on a full disk.
    let secrets = bob.data_dir().join("secrets.age");
    let aside = secrets.with_extension("aside");
    fs::rename(&secrets, &aside).unwrap();
    fs::create_dir(&secrets).unwrap();
    run(&admin, "topic remove den carol").await;
    members_until(&bob, "it pauses", |list| list["paused"].is_string()).await;
    admin.interrupt().await;
    fs::remove_dir(&secrets).unwrap();
    fs::rename(&aside, &secrets).unwrap();

    bob.interrupt().await;
    let bob = bob.restart().await;
    // That ends other pauses.
    bob.command(&["topic", "confirm", "den"]).await;
    let note = post(&bob, "now that carol is gone").await;
    assert_withheld(&note, &bob, &[&carol]).await;
    let admin = admin.restart().await;
    gets(&admin, &note).await;
    assert!(!is_paused(&bob).await);
    assert_withheld(&note, &bob, &[&carol]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leaving_names_the_members_that_have_not_heard_of_a_removal() {
    let admin = admin().await;
    let [mut bob, _carol] = members(&admin, ["bob", "carol"]).await;
    bob.interrupt().await;
    run(&admin, "topic remove den carol").await;
    let said = run(&admin, "topic leave den --forget-admin-key").await;
    assert!(said.contains("bob may not know of a removal"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn two_removed_gateways_do_not_confirm_a_member() {
    let mut admin = admin().await;
    let [mut bob, mut laptop, mut desktop] = members(&admin, ["bob", "laptop", "desktop"]).await;
    let file = backup(&bob, "").await;
    move_to_new_machine(&mut bob, &file).await;
    for gateway in [&mut laptop, &mut desktop] {
        gateway.interrupt().await;
    }
    for name in ["laptop", "desktop"] {
        run(&admin, &format!("topic remove den {name}")).await;
    }
    admin.interrupt().await;

    let (bob, laptop, desktop) = tokio::join!(bob.restart(), laptop.restart(), desktop.restart());
    for removed in [&laptop, &desktop] {
        meets(&bob, removed).await;
    }
    assert_withheld(&post(&bob, "after the removal").await, &bob, &[&laptop, &desktop]).await;
    assert!(is_paused(&bob).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_admin_and_a_member_confirm_a_member_but_no_members_an_admin() {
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
