//! Tests how files travel between the members of a private topic.

use std::fs;

use data_encoding::HEXLOWER;
use nostr_gateway_tests::{Gateway, events};
use nostr_sdk::{Event, Keys};
use sha2::{Digest, Sha256};

use crate::{
    files::File,
    files_kept::synchronized_files,
    private_people::friend,
    private_topics::{becomes, home, publish},
};

pub async fn delete(at: &Gateway, keys: &Keys, note: &Event) {
    publish(at, &[events::event(keys, 5, "", &[&["e", &note.id.to_hex()]], events::now())]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_picture_reaches_all_members_and_is_deleted_with_its_last_note() {
    let admin = home(None).await;
    let (mut author, mut away) = (friend(&admin, "author").await, friend(&admin, "away").await);
    let (keys, quoter) = (Keys::generate(), Keys::generate());
    let [file, marker] = ["a", "b"].map(File::picture);
    away.interrupt().await;
    let notes =
        [file.share(&author, &keys, "den").await, marker.share(&author, &keys, "den").await];
    let quote = file.name(&author, &quoter, "den").await;
    becomes(&admin, &[notes[0].clone(), notes[1].clone(), quote.clone()]).await;
    file.wait_for_disk(&admin, true).await;
    marker.wait_until_served(&admin, &[]).await;
    author.interrupt().await;
    for note in &notes {
        delete(&admin, &keys, note).await;
    }
    marker.wait_for_disk(&admin, false).await;
    let away = away.restart().await;
    file.wait_until_served(&away, &[]).await;

    delete(&away, &quoter, &quote).await;
    for at in [&admin, &away, &author.restart().await] {
        file.wait_for_disk(at, false).await;
        file.assert_unknown(at, &[]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_picture_that_only_a_tag_links_reaches_the_members() {
    let (admin, keys) = (home(None).await, Keys::generate());
    let member = friend(&admin, "member").await;
    let files = ["a", "b", "c"].map(File::picture);
    for file in &files {
        assert_eq!(file.upload(&admin, &keys, &[]).await.status, 200);
    }

    let [inline, cover, emoji] =
        files.each_ref().map(|file| format!("http://{}/{}.gif", admin.relay, file.hash));
    let tags: &[&[&str]] = &[&["d", "trip"], &["image", &cover], &["emoji", "cat", &emoji]];
    let article = [events::event(&keys, 30_023, &inline, tags, events::now())];
    publish(&admin, &article).await;
    becomes(&member, &article).await;

    assert_eq!(synchronized_files(&member).await["present"], 3);
    assert_eq!(files.each_ref().map(|file| file.path(&member).exists()), [true; 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cover_that_an_earlier_release_has_overlooked_reaches_the_members() {
    let (mut admin, keys, cover) = (home(None).await, Keys::generate(), File::picture("a"));
    assert_eq!(cover.upload(&admin, &keys, &[]).await.status, 200);
    let link = format!("http://{}/{}.gif", admin.relay, cover.hash);
    let article = [events::event(&keys, 30_023, "", &[&["image", &link]], events::now())];
    publish(&admin, &article).await;

    assert!(admin.interrupt().await.success());
    let as_released = "DELETE FROM file_notes; DELETE FROM file_topics; UPDATE file_uploads SET is_named = 0, claims = 1; \
                       DELETE FROM state WHERE name = 'file_links'";
    rusqlite::Connection::open(admin.data_dir().join("gateway.db"))
        .unwrap()
        .execute_batch(as_released)
        .unwrap();

    let admin = admin.restart().await;
    let member = friend(&admin, "member").await;
    becomes(&member, &article).await;
    assert_eq!(synchronized_files(&member).await["present"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn naming_1000_hashes_brings_no_foreign_file_and_blocks_no_other() {
    let (admin, keys) = (home(None).await, Keys::generate());
    let member = friend(&admin, "member").await;
    admin.command(&["topic", "create", "attic", "--private"]).await.assert_success();
    let [foreign, shared] = ["a", "b"].map(File::picture);
    foreign.share(&admin, &keys, "attic").await;
    let hashes = [foreign.hash.clone()].into_iter().chain((1..1_000).map(|n| format!("{n:064x}")));
    let links = Vec::from_iter(hashes.map(|hash| format!("http://{}/{hash}", admin.relay)));
    // Only 32 hashes of a note count.
    let author = Keys::generate();
    let notes =
        Vec::from_iter(links.chunks(32).map(|links| events::note(&author, &links.join(" "))));
    publish(&member, &notes).await;
    becomes(&admin, &notes).await;
    let status = member.command(&["status", "--json"]).await.json();
    assert_eq!(status["files"]["missing"], 1_000);
    shared.share(&admin, &keys, "den").await;
    shared.wait_for_disk(&member, true).await;
    foreign.assert_unknown(&member, &[]).await;
    assert!(!foreign.path(&member).exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_evicted_file_returns_on_demand_resumed_and_verified() {
    let (admin, keys) = (home(None).await, Keys::generate());
    let mut member = friend(&admin, "member").await;
    member.interrupt().await;
    let member = member.restart_with(|it| it.set("files", "others_bytes", "150000")).await;
    let [own, old, new] = ["a", "b", "c"].map(File::picture);
    own.share(&member, &keys, "den").await;
    own.wait_until_served(&admin, &[]).await;
    for file in [&old, &new] {
        file.share(&admin, &keys, "den").await;
        file.wait_for_disk(&member, true).await;
        file.wait_until_served(&member, &[]).await;
    }
    old.wait_for_disk(&member, false).await;

    // The source's first half is damaged, so only a resumed transfer can succeed.
    let (head, tail) = old.body.split_at(50_000);
    fs::write(old.path(&admin), "x".repeat(head.len()) + tail).unwrap();
    let topic = HEXLOWER.encode(&Sha256::digest("den")[..16]);
    fs::write(member.data_dir().join(format!("files/partial/{}-{topic}", old.hash)), head).unwrap();
    old.wait_until_served(&member, &[]).await;
    assert!(
        own.path(&member).exists() && new.path(&member).exists() && !old.path(&member).exists()
    );

    // The source finds its damage before it sends anything.
    fs::write(new.path(&admin), &old.body).unwrap();
    fs::remove_file(new.path(&member)).unwrap();
    new.assert_unknown(&member, &[]).await;
    assert!(!new.path(&admin).exists() && !new.path(&member).exists());

    // It does not verify the rest of a resumed transfer, so the receiver must.
    fs::write(own.path(&member), &old.body).unwrap();
    fs::remove_file(own.path(&admin)).unwrap();
    fs::write(admin.data_dir().join(format!("files/partial/{}-{topic}", own.hash)), "GIF").unwrap();
    own.assert_unknown(&admin, &[]).await;
    assert!(!own.path(&admin).exists());
}
