//! Tests that rights to read private topics wait for a confirmation on a new machine.

use std::fs;

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{Gateway, RawClient, events};
use nostr_sdk::{Event, Keys};

use super::support::{
    admin_on, is_paused, json_of, lose_data, machine, move_to_new_machine, phone_reads, post,
    reader_reads, readers_table, restore_in_place, rights, site_reads, sorted, unconfirmed,
};
use crate::{
    common::sharing::npub,
    private_people::run,
    problems::support::{backup, codes},
};

const SITE: &str = "https://client.example";

/// A backup with one holder of each right.
struct Household {
    guest: Keys,
    owner: Keys,
    reader: Keys,
    secret: Event,
    file: String,
}

impl Household {
    async fn start() -> (Gateway, Self) {
        let [guest, owner, reader] = [(); 3].map(|()| Keys::generate());
        let gateway = admin_on(machine("admin").table(&readers_table(&[&reader]))).await;
        run(&gateway, &format!("phone on {}", npub(&owner))).await;
        run(&gateway, &format!("topic allow den {}", npub(&guest))).await;
        run(&gateway, &format!("topic allow den {SITE}")).await;
        run(&gateway, &format!("allow {}", npub(&Keys::generate()))).await;
        let secret = post(&gateway, "secret").await;
        let file = backup(&gateway, "--with-key").await;
        (gateway, Self { guest, owner, reader, secret, file })
    }

    fn lines(&self) -> [String; 4] {
        [
            format!("guest {}", npub(&self.guest)),
            format!("owner {}", npub(&self.owner)),
            format!("reader {}", npub(&self.reader)),
            format!("site {SITE}"),
        ]
    }

    /// Whether the holders read the private note, in the order of [`Self::lines`].
    async fn read(&self, gateway: &Gateway) -> [bool; 4] {
        [
            phone_reads(gateway, &self.guest, &self.secret).await,
            phone_reads(gateway, &self.owner, &self.secret).await,
            reader_reads(gateway, &self.reader, &self.secret).await,
            site_reads(gateway, SITE, &self.secret).await,
        ]
    }

    async fn assert_all_wait(&self, gateway: &Gateway, case: &str) {
        assert_eq!(unconfirmed(gateway).await, self.lines(), "{case}");
        assert_eq!(self.read(gateway).await, [false; 4], "{case}");
        assert_eq!(rights(gateway, |right| right["role"] == "listed").await.len(), 1, "{case}");
        assert!(codes(gateway).await.contains(&ProblemCode::AccessUnconfirmed), "{case}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_access_confirm_confirms_all_rights() {
    let (mut gateway, household) = Household::start().await;
    assert_eq!(household.read(&gateway).await, [true; 4]);
    let printed = move_to_new_machine(&mut gateway, &household.file).await.stdout;
    for line in household.lines() {
        assert!(printed.contains(line.split_once(' ').unwrap().1), "{line}: {printed}");
    }
    assert!(printed.contains("access confirm"), "{printed}");
    let mut gateway = gateway.restart().await;
    household.assert_all_wait(&gateway, "without data").await;

    run(&gateway, "topic confirm den").await;
    gateway.sigkill().await;
    let mut gateway = gateway.restart().await;
    household.assert_all_wait(&gateway, "after topic confirm and a crash").await;

    gateway.interrupt().await;
    run(&gateway, "repair").await;
    restore_in_place(&mut gateway, &household.file).await;
    let mut gateway = gateway.restart().await;
    household.assert_all_wait(&gateway, "after a repair and a second restore").await;

    let confirmed = json_of(&gateway, "access confirm").await;
    assert_eq!(confirmed, json_of(&gateway, "access list").await);
    assert_eq!(unconfirmed(&gateway).await, [""; 0]);
    assert_eq!(household.read(&gateway).await, [true; 4]);

    restore_in_place(&mut gateway, &household.file).await;
    assert_eq!(household.read(&gateway.restart().await).await, [true; 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_data_directory_and_that_of_another_gateway_have_removed_no_one() {
    let (mut gateway, household) = Household::start().await;
    lose_data(&mut gateway).await;
    let mut gateway = gateway.restart().await;
    restore_in_place(&mut gateway, &household.file).await;
    let mut gateway = gateway.restart().await;
    household.assert_all_wait(&gateway, "started once").await;

    // Its own topic of this name, and its rights, say nothing about those of the backup.
    lose_data(&mut gateway).await;
    let mut gateway = gateway.restart().await;
    run(&gateway, "topic create den --private").await;
    run(&gateway, &format!("topic allow den {SITE}")).await;
    run(&gateway, "topic allow den https://foreign.example").await;
    run(&gateway, &format!("phone on {}", npub(&Keys::generate()))).await;
    restore_in_place(&mut gateway, &household.file).await;
    let mut gateway = gateway.restart().await;
    household.assert_all_wait(&gateway, "another gateway").await;
    assert!(!site_reads(&gateway, "https://foreign.example", &household.secret).await);

    gateway.interrupt().await;
    assert_eq!(unconfirmed(&gateway).await, household.lines());
    run(&gateway, "access confirm").await;
    assert_eq!(household.read(&gateway.restart().await).await, [true; 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_old_data_on_an_earlier_machine_undoes_no_removal() {
    let (mut gateway, household) = Household::start().await;
    let earlier_machine = gateway.config_file().with_file_name("earlier");
    gateway.interrupt().await;
    fs::rename(gateway.data_dir(), &earlier_machine).unwrap();
    restore_in_place(&mut gateway, &household.file).await;
    let mut gateway = gateway.restart().await;
    run(&gateway, "access confirm").await;
    run(&gateway, "topic confirm den").await;
    run(&gateway, &format!("owner remove {}", npub(&household.owner))).await;
    run(&gateway, &format!("topic disallow den {SITE}")).await;
    fs::remove_file(&household.file).unwrap();
    let file = backup(&gateway, "--with-key").await;

    gateway.interrupt().await;
    fs::remove_dir_all(gateway.data_dir()).unwrap();
    fs::rename(&earlier_machine, gateway.data_dir()).unwrap();
    restore_in_place(&mut gateway, &file).await;
    let gateway = gateway.restart().await;
    assert!(is_paused(&gateway).await, "a member may have been removed after the backup");
    run(&gateway, "access confirm").await;
    assert_eq!(household.read(&gateway).await, [true, false, true, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn single_rights_are_confirmed_or_removed() {
    let (mut gateway, household) = Household::start().await;
    let [guest, owner, reader] = [&household.guest, &household.owner, &household.reader].map(npub);
    move_to_new_machine(&mut gateway, &household.file).await;
    let mut gateway = gateway.restart().await;
    let commands = [
        format!("topic allow den {guest}"),
        format!("phone on {owner}"),
        format!("topic allow den {reader}"),
        format!("topic allow den {SITE}"),
    ];
    for (last, command) in commands.iter().enumerate() {
        run(&gateway, command).await;
        assert_eq!(unconfirmed(&gateway).await, household.lines()[last + 1..], "{command}");
        assert_eq!(household.read(&gateway).await, [0, 1, 2, 3].map(|n| n <= last), "{command}");
    }
    assert!(!codes(&gateway).await.contains(&ProblemCode::AccessUnconfirmed));

    move_to_new_machine(&mut gateway, &household.file).await;
    let mut gateway = gateway.restart().await;
    run(&gateway, &format!("owner add {owner}")).await;
    assert_eq!(household.read(&gateway).await, [false, true, false, false]);

    move_to_new_machine(&mut gateway, &household.file).await;
    let gateway = gateway.restart().await;
    household.assert_all_wait(&gateway, "before the removals").await;
    run(&gateway, &format!("topic disallow den {guest}")).await;
    run(&gateway, &format!("owner remove {owner}")).await;
    run(&gateway, &format!("topic disallow den {SITE}")).await;
    assert_eq!(unconfirmed(&gateway).await, [format!("reader {reader}")]);
    run(&gateway, "access confirm").await;
    assert_eq!(household.read(&gateway).await, [false, false, true, false]);
}

#[tokio::test(flavor = "multi_thread")]
async fn without_private_topics_no_right_waits() {
    let mut gateway = machine("gateway").start().await;
    let owner = Keys::generate();
    let note = events::note(&owner, "public");
    run(&gateway, &format!("phone on {}", npub(&owner))).await;
    RawClient::connect(&gateway.url()).await.publish_accepted(&note).await;
    let file = backup(&gateway, "").await;

    move_to_new_machine(&mut gateway, &file).await;
    let gateway = gateway.restart().await;
    let confirmed = rights(&gateway, |right| right["unconfirmed"] == false).await;
    assert_eq!(confirmed, sorted([format!("owner {}", npub(&owner))]));
    assert!(phone_reads(&gateway, &owner, &note).await);
    assert_eq!(codes(&gateway).await, []);
}
