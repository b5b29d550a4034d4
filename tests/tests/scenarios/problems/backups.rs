//! Scenes with daily backups that are skipped or incomplete.

use std::{fs, os::unix::fs::symlink, path::Path, time::Duration};

use nostr_gateway::{pipeline::problems::ProblemCode, protocol::input::date_text};
use nostr_gateway_tests::{Gateway, GatewayBuilder, poll_until};
use nostr_sdk::Keys;

use super::support::{Ended, Listed, MINUTE, listed, run};
use crate::{
    GATEWAY, common::tools_export::write_database, files::File, full_disk::SmallDisk,
    private_topics::home,
};

const EARLIER: &str = "daily-2020-01-01.backup";
const BY_HAND: &str = "gateway-1577836800.backup";

fn names_in(folder: &Path) -> Vec<String> {
    let entries = fs::read_dir(folder).unwrap();
    let mut names =
        Vec::from_iter(entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()));
    names.sort();
    names
}

async fn back_up_elsewhere(problem: &mut Listed, gateway: &Gateway) {
    let file = gateway.data_dir().join("elsewhere.backup");
    problem.fill("FILE", file.to_str().unwrap()).run_command(gateway).await;
}

pub async fn a_daily_backup_waits_for_space() -> [Ended; 1] {
    let gateway = GatewayBuilder::new(GATEWAY, "A").set("secrets", "store", "'file'").start().await;
    let folder = gateway.data_dir().join("backups");
    let disk = SmallDisk::mount(&folder, "4m");
    for name in [EARLIER, BY_HAND] {
        write_database(&folder.join(name));
    }

    run(&gateway, "config set storage.daily_backups 1").await;
    let mut problem = listed(&gateway, ProblemCode::BackupFailed, "", "it was skipped").await;
    back_up_elsewhere(&mut problem, &gateway).await;
    assert_eq!(names_in(&folder), [EARLIER, BY_HAND]);

    // A reload saves the minute until the next check.
    disk.resize("64m");
    run(&gateway, "config reload").await;
    let ended = problem.ends(&gateway).await;
    let names = names_in(&folder);
    assert!(names.len() == 2 && names[0] != EARLIER && names[1] == BY_HAND, "{names:?}");

    let elsewhere = GatewayBuilder::new(GATEWAY, "B");
    elsewhere.command(&["restore", folder.join(&names[0]).to_str().unwrap()]).await;
    let has = |name: &str| elsewhere.data_dir().join(name).exists();
    assert_eq!(["gateway.db", "secrets.age", "secrets.key"].map(has), [true, true, false]);
    [ended]
}

pub async fn a_daily_backup_with_unreadable_secrets_displaces_none() -> [Ended; 1] {
    let gateway = GatewayBuilder::new(GATEWAY, "A").set("secrets", "store", "'file'").start().await;
    let folder = gateway.data_dir().join("backups");
    let secrets = fs::read(gateway.data_dir().join("secrets.age")).unwrap();
    fs::create_dir(&folder).unwrap();
    write_database(&folder.join(EARLIER));
    fs::write(gateway.data_dir().join("secrets.age"), "damaged").unwrap();

    run(&gateway, "config set storage.daily_backups 1").await;
    let words = "the earlier ones are kept";
    let mut problem = listed(&gateway, ProblemCode::BackupFailed, "", words).await;
    back_up_elsewhere(&mut problem, &gateway).await;

    // Each reload starts an attempt, and the edited file causes a second reload. Its file is there until it ends.
    let names = poll_until("no attempt is in flight", Duration::from_secs(60), async || {
        let names = names_in(&folder);
        (names.len() <= 2).then_some(names)
    })
    .await;
    assert!(names[0] == EARLIER && names[1].ends_with(".incomplete.backup"), "{names:?}");

    // Today's backup is still due. A reload saves the hour until the next attempt.
    fs::write(gateway.data_dir().join("secrets.age"), secrets).unwrap();
    run(&gateway, "config reload").await;
    let ended = problem.ends(&gateway).await;
    let names = names_in(&folder);
    assert!(
        names.len() == 1 && names[0] != EARLIER && !names[0].contains("incomplete"),
        "{names:?}"
    );
    [ended]
}

/// A folder is in the way of its own name, which stands for a crash at the last step.
pub async fn an_incomplete_daily_backup_never_has_the_name_of_a_good_one() -> [Ended; 1] {
    let gateway = GatewayBuilder::new(GATEWAY, "A").set("secrets", "store", "'file'").start().await;
    let folder = gateway.data_dir().join("backups");
    let now = nostr_sdk::Timestamp::now().as_secs();
    for time in [now, now + 86_400] {
        let name = format!("daily-{}.incomplete.backup", &date_text(time)[..10]);
        fs::create_dir_all(folder.join(name)).unwrap();
    }
    let secrets = fs::read(gateway.data_dir().join("secrets.age")).unwrap();
    fs::write(gateway.data_dir().join("secrets.age"), "damaged").unwrap();
    let good_ones = || {
        let mut names = names_in(&folder);
        names.retain(|name| name.starts_with("daily") && !name.contains("incomplete"));
        names.len()
    };

    run(&gateway, "config set storage.daily_backups 1").await;
    let mut problem = listed(&gateway, ProblemCode::BackupFailed, "", "no good daily backup").await;
    back_up_elsewhere(&mut problem, &gateway).await;
    assert_eq!(good_ones(), 0);

    fs::write(gateway.data_dir().join("secrets.age"), secrets).unwrap();
    run(&gateway, "config reload").await;
    let ended = problem.ends(&gateway).await;
    assert_eq!(good_ones(), 1);
    [ended]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_daily_backup_without_a_lost_file_displaces_none() {
    let (gateway, keys, file) = (home(None).await, Keys::generate(), File::picture("a"));
    let folder = gateway.data_dir().join("backups");
    fs::create_dir(&folder).unwrap();
    write_database(&folder.join(EARLIER));
    file.share(&gateway, &keys, "den").await;
    fs::remove_file(file.path(&gateway)).unwrap();

    run(&gateway, "config set storage.daily_backups 1").await;
    let mut problem = listed(&gateway, ProblemCode::BackupFailed, "", "gone from the disk").await;
    back_up_elsewhere(&mut problem, &gateway).await;
    let names = poll_until("no attempt is in flight", MINUTE, async || {
        let names = names_in(&folder);
        (names.len() <= 2).then_some(names)
    })
    .await;
    assert!(names[0] == EARLIER && names[1].ends_with(".incomplete.backup"), "{names:?}");

    assert_eq!(file.upload(&gateway, &keys, &[]).await.status, 200);
    run(&gateway, "config reload").await;
    problem.ends(&gateway).await;
    let names = names_in(&folder);
    assert!(
        names.len() == 1 && names[0] != EARLIER && !names[0].contains("incomplete"),
        "{names:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_or_cut_file_does_not_count_as_the_backup_of_today() {
    for (length, is_completed) in [(0, false), (5_000, true)] {
        let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
        let folder = gateway.data_dir().join("backups");
        fs::create_dir(&folder).unwrap();
        run(&gateway, &format!("backup {}", folder.join(EARLIER).display())).await;
        let part = &fs::read(folder.join(EARLIER)).unwrap()[..length];

        // Midnight may pass.
        let now = nostr_sdk::Timestamp::now().as_secs();
        let files = [now, now + 86_400]
            .map(|time| folder.join(format!("daily-{}.backup", &date_text(time)[..10])));
        for file in &files {
            fs::write(file, part).unwrap();
        }

        run(&gateway, "config set storage.daily_backups 2").await;
        let mut problem = listed(&gateway, ProblemCode::BackupFailed, "", "cut off").await;
        back_up_elsewhere(&mut problem, &gateway).await;

        for file in &files {
            if is_completed {
                fs::copy(folder.join(EARLIER), file).unwrap();
            } else {
                fs::remove_file(file).unwrap();
            }
        }
        run(&gateway, "config reload").await;
        problem.ends(&gateway).await;
        assert_eq!(names_in(&folder).len(), if is_completed { 3 } else { 2 });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_linked_folder_takes_the_daily_backups_of_only_one_gateway() {
    let shared = tempfile::tempdir().unwrap();
    let folder = shared.path();
    let start = async |name| {
        let builder = GatewayBuilder::new(GATEWAY, name).set("storage", "daily_backups", "1");
        fs::create_dir_all(builder.data_dir()).unwrap();
        symlink(folder, builder.data_dir().join("backups")).unwrap();
        builder.start().await
    };
    let wait_for_backup = async |gateway: &Gateway| {
        gateway.log_line(MINUTE, |line| line.contains("wrote the daily backup")).await
    };

    let mut first = start("A").await;
    wait_for_backup(&first).await;
    first.interrupt().await;
    // With an earlier date, a new backup is due, and would displace this one.
    fs::rename(folder.join(&names_in(folder)[0]), folder.join(EARLIER)).unwrap();

    let second = start("B").await;
    listed(&second, ProblemCode::BackupFailed, "", "another gateway").await;
    assert_eq!(names_in(folder), [EARLIER, "daily.owner"]);

    // The folder still belongs to the first gateway.
    wait_for_backup(&first.restart().await).await;
}
