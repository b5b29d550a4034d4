//! Tests a full disk: no event is lost, reads still work, and deleting events frees space.

use std::{
    fs,
    io::{ErrorKind, Write},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, REPLY_TIMEOUT, RawClient, events, http, poll_until,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    GATEWAY,
    common::{malformed_peers::Peer, sharing::npub},
};

/// For a busy machine; otherwise it takes about a second.
const SOON: Duration = Duration::from_secs(30);

/// A small file system in memory.
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    pub fn mount(folder: &Path, size: &str) -> Self {
        fs::create_dir_all(folder).unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={size},mode=700"), "tmpfs"])
            .arg(folder)
            .output();
        assert!(mounted.is_ok_and(|mounted| mounted.status.success()), "mounting needs root");
        Self(folder.to_owned())
    }

    pub fn resize(&self, size: &str) {
        let option = format!("remount,size={size}");
        let resized = Command::new("mount").args(["-o", &option]).arg(&self.0).status().unwrap();
        assert!(resized.success());
    }

    /// Fills the disk completely, as another program would.
    fn fill(&self) {
        let mut file =
            fs::File::options().create(true).append(true).open(self.0.join("filler")).unwrap();
        for block in [1 << 20, 4_096] {
            let error = loop {
                if let Err(error) = file.write_all(&vec![7; block]) {
                    break error;
                }
            };
            assert_eq!(error.kind(), ErrorKind::StorageFull);
        }
    }

    /// Fills the disk until this many bytes are free.
    fn leave(&self, bytes: u64) {
        let disk = rustix::fs::statvfs(&self.0).unwrap();
        let size = disk.f_bavail * disk.f_frsize - bytes;
        fs::write(self.0.join("filler"), vec![7; size as usize]).unwrap();
    }

    pub fn empty(&self) {
        fs::remove_file(self.0.join("filler")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // This also runs when a test fails, while its gateway may still be running.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}

fn note(keys: &Keys, n: usize) -> Event {
    events::note(keys, &format!("{n} {}", "x".repeat(100_000)))
}

async fn is_well(gateway: &Gateway) {
    poll_until("the gateway can store events again", SOON, async || {
        (http::get(&gateway.admin, "/health").await.status == 200).then_some(())
    })
    .await;
}

/// Publishes until the disk is full. Returns the ids of the accepted events.
async fn publish_until_full(gateway: &Gateway, keys: &Keys) -> Vec<String> {
    let mut client = RawClient::connect_as(&gateway.url(), &[keys]).await;
    let mut accepted = Vec::new();
    loop {
        let note = note(keys, accepted.len());
        match client.publish(&note).await {
            (true, _) => accepted.push(note.id.to_hex()),
            (false, why) => {
                assert!(why.starts_with("error: the disk is full"), "{why}");
                return accepted;
            }
        }
    }
}

/// Fills the disk repeatedly, because the gateway frees space from its own log, until it cannot store events.
pub async fn fill_up(disk: &SmallDisk, gateway: &Gateway, keys: &Keys) {
    let mut client = RawClient::connect_as(&gateway.url(), &[keys]).await;
    for n in 0..100 {
        disk.fill();
        let (accepted, why) = client.publish(&note(keys, n)).await;
        if !accepted {
            assert!(why.starts_with("error: the disk is full"), "{why}");
            return is_full(gateway).await;
        }
    }
    panic!("the gateway still stores events");
}

async fn is_full(gateway: &Gateway) {
    let health = http::get(&gateway.admin, "/health").await;
    assert_eq!(health.status, 503);
    assert!(health.body.contains("disk is full"), "{health:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_full_disk_is_logged_once_and_recovery_is_automatic() {
    let builder = GatewayBuilder::new(GATEWAY, "A");
    let disk = SmallDisk::mount(&builder.data_dir(), "24m");
    let gateway = builder.start().await;
    let keys = Keys::generate();
    let accepted = publish_until_full(&gateway, &keys).await;
    assert!(accepted.len() > 30, "{} of 100 KB in 24 MB", accepted.len());
    is_full(&gateway).await;
    let mut client = RawClient::connect(&gateway.url()).await;
    for n in 0..50 {
        client.publish_rejected(&note(&keys, 1_000 + n), "error").await;
    }
    client.assert_stored(&accepted).await;
    let errors = |gateway: &Gateway| {
        let log = gateway.log();
        let lines = log.iter().filter(|line| line.contains("ERROR"));
        lines.cloned().collect::<Vec<_>>()
    };
    assert_eq!(errors(&gateway).len(), 1, "{:?}", errors(&gateway));
    // The refusal log leaves the last space to the store.
    assert_eq!(gateway.command(&["refused", "--json"]).await.json()["dropped"], 51);

    disk.resize("100m");
    is_well(&gateway).await;
    gateway.log_line(REPLY_TIMEOUT, |line| line.contains("can be stored again")).await;
    client.publish_accepted(&note(&keys, 2_000)).await;
    client.assert_stored(&accepted).await;
    assert_eq!(errors(&gateway).len(), 1, "{:?}", errors(&gateway));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_restore_without_room_blames_the_disk_and_not_the_backup() {
    let source = GatewayBuilder::new(GATEWAY, "A").start().await;
    let mut client = RawClient::connect(&source.url()).await;
    let keys = Keys::generate();
    for n in 0..30 {
        client.publish_accepted(&note(&keys, n)).await;
    }
    let file = crate::problems::support::backup(&source, "").await;
    let target = GatewayBuilder::new(GATEWAY, "B");
    let _disk = SmallDisk::mount(&target.data_dir(), "2m");
    target.command(&["restore", &file]).await.assert_fails(1, &["cannot copy", "disk is full"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn deleting_events_frees_space_on_a_full_disk() {
    let builder = GatewayBuilder::new(GATEWAY, "A");
    let disk = SmallDisk::mount(&builder.data_dir(), "40m");
    let (first, second) = (Keys::generate(), Keys::generate());
    let of = |keys: &Keys| json!({"authors": [keys.public_key().to_hex()]}).to_string();
    let mut gateway = builder.clone().start().await;
    let mut client = RawClient::connect_as(&gateway.url(), &[&first, &second]).await;
    let mut kept = Vec::new();
    for n in 0..60 {
        client.publish_accepted(&note(&first, n)).await;
        let event = note(&second, n);
        client.publish_accepted(&event).await;
        kept.push(event.id.to_hex());
    }

    // Deletes events while the gateway runs.
    fill_up(&disk, &gateway, &first).await;
    let deleted = gateway.command(&["delete", &of(&first), "--yes"]).await;
    deleted.assert_success();
    is_well(&gateway).await;
    for n in 200..235 {
        client.publish_accepted(&note(&first, n)).await;
    }
    client.assert_stored(&kept).await;

    // The gateway also starts on a full disk, after a crash and after a clean shutdown.
    fill_up(&disk, &gateway, &first).await;
    gateway.sigkill().await;
    disk.fill();
    let mut gateway = gateway.restart().await;
    RawClient::connect(&gateway.url()).await.assert_stored(&kept).await;
    is_full(&gateway).await;
    assert!(gateway.interrupt().await.success());

    // Without a gateway.
    disk.fill();
    builder.command(&["delete", &of(&first), "--yes"]).await.assert_success();
    let gateway = gateway.restart().await;
    is_well(&gateway).await;
    let mut client = RawClient::connect(&gateway.url()).await;
    client.publish_accepted(&note(&second, 300)).await;
    client.assert_stored(&kept).await;
    disk.empty();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_nearly_full_disk_stops_peers_but_not_the_owner() {
    const NEARLY_FULL: &str = "the disk is nearly full; events of peers";
    let (owner, stranger) = (Keys::generate(), Keys::generate());
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let builder = builder.set("relay", "owners", &format!("['{}']", npub(&owner)));
    let disk = SmallDisk::mount(&builder.data_dir(), "64m");
    let gateway = builder.start().await;
    let peer = Peer::join(&gateway, "town").await;
    let gossiped = |outcome: &str| {
        format!(r#"nostr_gateway_events_total{{origin="gossip",outcome="{outcome}""#)
    };
    peer.say(events::json(&events::note(&stranger, "before"))).await;
    gateway.wait_for_metric(&gossiped("stored"), 1, SOON).await;

    disk.leave(9 << 20);
    gateway.log_line(SOON, |line| line.contains(NEARLY_FULL)).await;
    for n in 0..10 {
        peer.say(events::json(&events::note(&stranger, &n.to_string()))).await;
    }
    gateway.wait_for_metric(&gossiped("refused"), 10, SOON).await;
    let mut page = RawClient::connect_from_page(&gateway.url(), "https://client.example").await;
    page.publish_rejected(&events::note(&Keys::generate(), "of a page"), "rate-limited").await;
    let mut client = RawClient::connect(&gateway.url()).await;
    for n in 0..5 {
        client.publish_accepted(&note(&owner, n)).await;
    }
    page.publish_accepted(&events::wrap_for(&owner)).await;
    let of_stranger = [json!({"authors": [stranger.public_key().to_hex()]})];
    assert_eq!(client.count(&of_stranger).await, 1);
    gateway.command(&["ban", &npub(&stranger)]).await.assert_success();
    assert_eq!(client.count(&of_stranger).await, 0);

    disk.empty();
    gateway.log_line(SOON, |line| line.contains("room for the events of peers again")).await;
    peer.say(events::json(&events::note(&Keys::generate(), "after"))).await;
    gateway.wait_for_metric(&gossiped("stored"), 2, SOON).await;
    assert_eq!(gateway.log().iter().filter(|line| line.contains(NEARLY_FULL)).count(), 1);
}
