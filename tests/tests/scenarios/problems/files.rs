//! Scenes for the problems of files.

use std::fs;

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::Gateway;
use nostr_sdk::Keys;

use super::support::{Clock, DAY_S, Ended, Listed, codes, listed, run};
use crate::{
    files::File,
    files_kept::{small_member, synchronized_files},
    private_people::friend,
    private_topics::home,
};

async fn with_limit(mut at: Gateway, key: &str, bytes: &str) -> Gateway {
    at.interrupt().await;
    at.restart_with(|old| old.set("files", key, bytes)).await
}

/// Runs the printed `config set`, and restarts with its value.
async fn raise_limit(at: Gateway, problem: &mut Listed) -> Gateway {
    problem.run_command(&at).await;
    let arguments = problem.take_arguments();
    with_limit(at, arguments[2].strip_prefix("files.").unwrap(), &arguments[3]).await
}

pub async fn own_files_get_room_and_a_damaged_one_is_uploaded_again() -> [Ended; 2] {
    let at = with_limit(home(None).await, "uploads_bytes", "50000").await;
    let mut other = friend(&at, "other").await;
    let owner = Keys::generate();
    let file = File::picture("a");
    at.add_owner(&owner).await;
    file.share(&other, &owner, "den").await;
    let mut full = listed(&at, ProblemCode::FilesOverQuota, "", "none is evicted").await;
    other.interrupt().await;
    let at = raise_limit(at, &mut full).await;
    let full = full.ends(&at).await;

    fs::write(file.path(&at), "damaged").unwrap();
    file.assert_unknown(&at, &[]).await;
    let mut missing = listed(&at, ProblemCode::FilesMissing, "den", "1 file").await;
    assert!(missing.run_command(&at).await.contains("1 at no member that is online"));
    assert_eq!(file.upload(&at, &owner, &[]).await.status, 200);
    [full, missing.ends(&at).await]
}

pub async fn the_files_of_a_removed_member_go_last() -> [Ended; 1] {
    let admin = home(None).await;
    let mut removed = friend(&admin, "removed").await;
    let [oldest, old, newer, newest] = ["a", "b", "c", "d"].map(File::picture);
    for file in [&oldest, &old] {
        file.share(&removed, &Keys::generate(), "den").await;
        file.wait_until_served(&admin, &[]).await;
    }
    removed.interrupt().await;
    run(&admin, "topic remove den removed").await;
    // It learns from the admin whose files these are.
    let mut at = small_member(&admin, 3).await;
    for file in [&newer, &newest] {
        file.share(&admin, &Keys::generate(), "den").await;
        synchronized_files(&at).await;
    }
    let on_disk =
        |at: &Gateway| [&oldest, &old, &newer, &newest].map(|file| file.path(at).exists());
    assert_eq!(on_disk(&at), [true, true, false, true]);
    listed(&at, ProblemCode::FilesOrphaned, "", "2 files").await;
    run(&at, "problem dismiss files_orphaned").await;
    assert_eq!(codes(&at).await, []);

    at.interrupt().await;
    let mut clock = None;
    let with_clock = |old| {
        let (builder, new) = Clock::of_day(old);
        clock = Some(new);
        builder.set("files", "others_bytes", "100000")
    };
    let at = at.restart_with(with_clock).await;
    let mut short = listed(&at, ProblemCode::FilesOrphaned, "", "within a day").await;
    assert_eq!(on_disk(&at), [true, true, false, false]);
    let clock = clock.unwrap();
    clock.set_ahead(DAY_S + 1);
    assert_eq!(at.status().await["files"]["fetched"], 1);
    clock.set_ahead(0);
    let at = raise_limit(at, &mut short).await;
    [short.ends(&at).await]
}
