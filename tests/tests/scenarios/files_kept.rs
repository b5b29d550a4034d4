//! Tests why files are kept, and what statuses say about them.

use std::fs;

use nostr_gateway_tests::{Gateway, RawClient, events};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::{
    files::File,
    files_members::delete,
    plugin_review::with_plugin,
    private_people::{SOON, friend, run},
    private_topics::{becomes, builder, home, invite, publish},
};

/// Starts a member with room for so many pictures of others.
pub async fn small_member(admin: &Gateway, pictures: u64) -> Gateway {
    let bytes = (pictures * 100_000).to_string();
    let member = builder("small", None).set("files", "others_bytes", &bytes).start().await;
    run(&member, &format!("topic join {}", invite(admin, true).await)).await;
    member.wait_for_neighbors("den", 1, SOON).await;
    member
}

pub async fn synchronized_files(at: &Gateway) -> Value {
    let lines = run(at, "topic sync den --json").await;
    let reply: Value =
        serde_json::Deserializer::from_str(&lines).into_iter().last().unwrap().unwrap();
    reply["agreement"]["comparison"]["files"].clone()
}

/// The number of own files, once all changes are applied.
async fn own_files(at: &Gateway) -> Value {
    at.command(&["status", "--json"]).await.json()["files"]["uploads"].take()
}

fn note(keys: &Keys, file: &File, text: &str, age_s: u64) -> Event {
    events::event(keys, 1, text, &[&["x", &file.hash]], events::now() - age_s)
}

#[tokio::test(flavor = "multi_thread")]
async fn each_upload_keeps_its_file_for_one_note() {
    let at = home(None).await;
    let keys = Keys::generate();
    let file = File::picture("a");
    for _ in 0..2 {
        assert_eq!(file.upload(&at, &keys, &[]).await.status, 200);
    }
    for (text, files_afterwards) in [("brithday", 1), ("birthday", 0)] {
        let notes = [note(&keys, &file, text, 0)];
        publish(&at, &notes).await;
        file.wait_until_served(&at, &[]).await;
        delete(&at, &keys, &notes[0]).await;
        assert_eq!(own_files(&at).await, files_afterwards);
    }
    assert!(!file.path(&at).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_note_keeps_an_expired_upload_until_its_review() {
    let mut at = with_plugin("").start().await;
    run(&at, "topic create den --private").await;
    let keys = Keys::generate();
    let [approved, rejected] = ["a", "b"].map(File::picture);
    let mut ids = Vec::new();
    for file in [&approved, &rejected] {
        assert_eq!(file.upload(&at, &keys, &[]).await.status, 200);
        let held = note(&keys, file, "hold this", 0);
        RawClient::connect(&at.topic_url("den")).await.publish_rejected(&held, "blocked").await;
        ids.push(held.id);
    }
    at.interrupt().await;
    rusqlite::Connection::open(at.data_dir().join("gateway.db"))
        .unwrap()
        .execute_batch(
            "UPDATE file_uploads SET is_guest = 1, uploaded_at = uploaded_at - 2 * 86400",
        )
        .unwrap();
    let at = at.restart().await;
    assert_eq!(own_files(&at).await, 2);
    run(&at, &format!("review approve {}", ids[0])).await;
    run(&at, &format!("review reject {}", ids[1])).await;
    assert_eq!(synchronized_files(&at).await["present"], 1);
    approved.wait_until_served(&at, &[]).await;
    assert!(!rejected.path(&at).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_cannot_retire_with_the_last_copy_of_a_member_that_has_left() {
    let admin = home(None).await;
    let leaver = small_member(&admin, 2).await;
    let file = File::picture("a");
    file.share(&leaver, &Keys::generate(), "den").await;
    file.wait_until_served(&admin, &[]).await;
    run(&leaver, "topic leave den").await;
    let result = admin.command(&["can-retire", "--json"]).await;
    let reply: Value = serde_json::from_str(&result.stdout).unwrap();
    assert_eq!(reply["topics"][0]["files"]["only_here"], 1, "{reply}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_keeps_the_newest_files_and_takes_over_those_of_an_owner() {
    let old = home(None).await;
    let keys = Keys::generate();
    let files = ["a", "b", "c", "d"].map(File::picture);
    let mut notes = Vec::new();
    for (file, age_s) in files.iter().zip([100, 400, 200, 300]) {
        assert_eq!(file.upload(&old, &keys, &[]).await.status, 200);
        notes.push(note(&keys, file, "", age_s));
    }
    notes.push(events::note(&keys, &format!("https://blossom.example/{}.gif", "e".repeat(64))));
    publish(&old, &notes).await;
    let retirement = async || {
        let result = old.command(&["can-retire", "--json"]).await;
        let reply: Value = serde_json::from_str(&result.stdout).unwrap();
        assert_eq!(reply["can_retire"], result.code == Some(0));
        json!([
            reply["can_retire"],
            reply["topics"][0]["events_lacked"],
            reply["topics"][0]["files"]
        ])
    };
    assert_eq!(
        retirement().await,
        json!([false, null, {"files": 4, "only_here": 4, "evictable": 0}])
    );

    let new = small_member(&old, 2).await;
    becomes(&new, &notes).await;
    let found = synchronized_files(&new).await;
    assert_eq!(found["missing"], json!([{"why": "no_room", "files": 2}]));
    assert_eq!(found["elsewhere"], 1);
    assert_eq!(files.each_ref().map(|file| file.path(&new).exists()), [true, false, true, false]);
    for (note, lacking) in notes.iter().zip([0, 1, 0, 1, 0]) {
        let place = old.command(&["where", &note.id.to_hex(), "--json"]).await.json();
        assert_eq!(place["topics"][0]["files_lacking"], lacking);
    }
    let verdict = run(&old, "topic sync den").await;
    assert!(verdict.contains("not in sync: 2 files are at no neighbor"), "{verdict}");
    assert_eq!(retirement().await, json!([false, 0, {"files": 4, "only_here": 2, "evictable": 2}]));

    new.add_owner(&keys).await;
    assert!(run(&new, "topic sync den").await.starts_with("den is in sync"));
    assert_eq!(retirement().await, json!([true, 0, {"files": 4, "only_here": 0, "evictable": 0}]));
    run(&new, &format!("ban {} --event", notes[4].id)).await;
    assert_eq!(retirement().await, json!([false, 1, {"files": 4, "only_here": 0, "evictable": 0}]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_is_gone_from_the_disk_of_a_member_is_no_copy() {
    let old = home(None).await;
    let new = friend(&old, "new").await;
    let (keys, file) = (Keys::generate(), File::picture("a"));
    new.add_owner(&keys).await;
    file.share(&old, &keys, "den").await;
    file.wait_until_served(&new, &[]).await;
    assert_eq!(old.command(&["can-retire"]).await.code, Some(0));

    // With both gone, neither can fetch it again.
    for gateway in [&old, &new] {
        fs::remove_file(file.path(gateway)).unwrap();
    }
    let result = old.command(&["can-retire", "--json"]).await;
    let reply: Value = serde_json::from_str(&result.stdout).unwrap();
    assert_eq!(reply["can_retire"], false, "{reply}");
    assert_eq!(reply["topics"][0]["files"]["only_here"], 1, "{reply}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_with_an_import_brings_back_fetched_files() {
    let mut at = home(None).await;
    let mut author = friend(&at, "author").await;
    let backup = at.config_file().with_file_name("backup").display().to_string();
    run(&at, &format!("backup {backup}")).await;
    let file = File::picture("a");
    file.share(&author, &Keys::generate(), "den").await;
    file.wait_until_served(&at, &[]).await;
    author.interrupt().await;
    at.interrupt().await;
    run(&at, &format!("export --output {backup}.jsonl")).await;
    run(&at, &format!("restore {backup} --force")).await;
    let at = at.restart().await;
    assert_eq!(own_files(&at).await, 0);
    file.assert_unknown(&at, &[]).await;
    run(&at, &format!("import {backup}.jsonl")).await;
    file.wait_until_served(&at, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_file_is_replaced_before_it_is_served() {
    let at = home(None).await;
    let member = friend(&at, "member").await;
    let file = File::picture("a");
    file.share(&at, &Keys::generate(), "den").await;
    file.wait_until_served(&member, &[]).await;
    for damaged in [file.body.replacen("aaa", "aba", 1), file.body[..500].to_owned(), String::new()]
    {
        fs::write(file.path(&at), damaged).unwrap();
        file.wait_until_served(&at, &[]).await;
    }
    assert_eq!(fs::read_dir(at.data_dir().join("files/damaged")).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_synchronization_replaces_a_cut_file_on_either_side() {
    let at = home(None).await;
    let member = friend(&at, "member").await;
    let file = File::picture("a");
    file.share(&at, &Keys::generate(), "den").await;
    file.wait_until_served(&member, &[]).await;
    for side in [&at, &member] {
        fs::write(file.path(side), &file.body[..500]).unwrap();
        synchronized_files(&at).await;
        synchronized_files(side).await;
        assert_eq!(fs::read(file.path(side)).unwrap().len(), file.body.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn files_outlast_a_lost_database_and_return_with_an_owners_note() {
    let mut at = home(None).await;
    let owner = Keys::generate();
    at.add_owner(&owner).await;
    let backup = at.config_file().with_file_name("backup").display().to_string();
    run(&at, &format!("backup {backup}")).await;
    let [own, other] = ["a", "b"].map(File::picture);
    let notes =
        [other.share(&at, &Keys::generate(), "den").await, own.share(&at, &owner, "den").await];
    at.interrupt().await;
    fs::write(at.data_dir().join("gateway.db"), [7; 8_192]).unwrap();
    run(&at, &format!("restore {backup} --force")).await;
    let at = at.restart().await;
    assert_eq!(own_files(&at).await, 0);
    publish(&at, &notes).await;
    own.wait_until_served(&at, &[]).await;
    other.assert_unknown(&at, &[]).await;
    assert!(other.path(&at).exists());
}
