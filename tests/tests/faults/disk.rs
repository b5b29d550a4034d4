//! Tests disks that return errors, are full or read-only. Events are rejected with `error:`, stored events
//! are served, and the gateway recovers when the fault ends.

use std::{fs, path::PathBuf, process::Command, time::Duration};

use nostr_gateway_tests::{Child, Gateway, GatewayBuilder, RawClient, events, http, poll_until};
use nostr_sdk::{Event, Keys};

use crate::{GATEWAY, tables};

/// Maintenance runs every few seconds.
const SOON: Duration = Duration::from_secs(30);

/// Failing system calls, with their errors.
const ERRORS: [(&str, &str); 4] = [
    ("fsync,fdatasync", "EIO"),
    ("pwrite64", "EIO"),
    ("pwrite64", "ENOSPC"),
    // A file system that the kernel has made read-only after an error.
    ("pwrite64,ftruncate,fsync,fdatasync", "EROFS"),
];

/// A client that remembers which events were accepted.
struct Witness {
    client: RawClient,
    keys: Keys,
    accepted: Vec<String>,
    refused: Vec<Event>,
}

impl Witness {
    async fn new(gateway: &Gateway) -> Self {
        let client = RawClient::connect(&gateway.topic_url("town")).await;
        Self { client, keys: Keys::generate(), accepted: Vec::new(), refused: Vec::new() }
    }

    /// Publishes a note. Returns the reason if it is rejected.
    async fn publish(&mut self, length: usize) -> Option<String> {
        let text = format!("{} {}", self.accepted.len(), "x".repeat(length));
        let note = events::note(&self.keys, &text);
        let (accepted, message) = self.client.publish(&note).await;
        if accepted {
            self.accepted.push(note.id.to_hex());
            return None;
        }
        self.refused.push(note);
        Some(message)
    }

    /// Publishes the rejected notes again, and new ones. All must be accepted.
    async fn is_accepted(&mut self) {
        for note in std::mem::take(&mut self.refused) {
            self.client.publish_accepted(&note).await;
            self.accepted.push(note.id.to_hex());
        }
        for _ in 0..20 {
            assert_eq!(self.publish(200).await, None);
        }
    }

    /// Publishes until an event is rejected because of the disk. All accepted events must still be served.
    async fn is_refused(&mut self) {
        for _ in 0..1_000 {
            if let Some(message) = self.publish(100_000).await {
                assert!(message.starts_with("error: "), "{message}");
                self.client.assert_stored(&self.accepted).await;
                return;
            }
        }
        panic!("no event was rejected");
    }

    /// After a kill, all accepted events must be in the files, and served after a restart.
    async fn finds_everything(&mut self, mut gateway: Gateway, data_dir: PathBuf) {
        gateway.sigkill().await;
        let copy = tables::copy(&data_dir);
        let found = tables::read(&copy.path().join("gateway.db"));
        assert!(found.problems.is_empty(), "{:#?}", found.problems);
        assert!(self.accepted.iter().all(|id| found.held.contains(id)), "accepted and lost");
        let gateway = gateway.restart().await;
        self.client = RawClient::connect(&gateway.topic_url("town")).await;
        self.client.assert_stored(&self.accepted).await;
        self.is_accepted().await;
    }
}

async fn health(gateway: &Gateway) -> u16 {
    http::get(&gateway.admin, "/health").await.status
}

/// Waits until the gateway is healthy. It must notice by itself that the disk works, without new events.
async fn becomes_healthy(gateway: &Gateway) {
    poll_until("the gateway is healthy again", SOON, async || {
        (health(gateway).await == 200).then_some(())
    })
    .await;
}

/// Makes system calls of a running gateway fail, until [`mend`].
async fn fail(gateway: &Gateway, (calls, error): (&str, &str)) -> Child {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-o", "/dev/null", "-p", &gateway.pid().to_string()]);
    strace.args(["-e", &format!("trace={calls}"), "-e", &format!("inject={calls}:error={error}")]);
    let strace = Child::spawn(format!("strace with {error} in {calls}"), strace);
    strace.stderr_line(SOON, |line| line.contains(" attached")).await;
    strace
}

/// Ends the failures.
async fn mend(mut strace: Child) {
    strace.signal("INT");
    strace.exit(SOON).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn events_are_rejected_during_disk_errors_only() {
    let builder = crate::gateway(GATEWAY, "errors");
    let data_dir = builder.data_dir();
    let gateway = builder.start().await;
    let mut witness = Witness::new(&gateway).await;
    for error in ERRORS {
        witness.is_accepted().await;
        let fault = fail(&gateway, error).await;
        witness.is_refused().await;
        assert_eq!(health(&gateway).await, 503, "{error:?}");
        mend(fault).await;
        becomes_healthy(&gateway).await;
        witness.is_accepted().await;
        assert_eq!(health(&gateway).await, 200, "{error:?}");
    }
    witness.finds_everything(gateway, data_dir).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs strace"]
async fn health_recovers_without_events_after_a_disk_error() {
    let gateway = crate::gateway(GATEWAY, "healthy").start().await;
    let mut witness = Witness::new(&gateway).await;
    for error in ERRORS {
        let fault = fail(&gateway, error).await;
        witness.is_refused().await;
        mend(fault).await;
        becomes_healthy(&gateway).await;
    }
}

/// A small file system in memory, mounted as the data directory.
struct SmallDisk {
    path: PathBuf,
    /// Keeps the directory, which can only be removed after unmounting.
    _builder: GatewayBuilder,
}

impl SmallDisk {
    fn mount(builder: &GatewayBuilder) -> Self {
        let path = builder.data_dir();
        fs::create_dir_all(&path).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=32m,mode=700", "tmpfs"]).arg(&path);
        assert!(mount.output().is_ok_and(|output| output.status.success()), "mounting needs root");
        Self { path, _builder: builder.clone() }
    }

    fn remount(&self, option: &str) {
        let mut mount = Command::new("mount");
        mount.args(["-o", &format!("remount,{option}")]).arg(&self.path);
        let output = mount.output().unwrap();
        assert!(output.status.success(), "{option}: {}", String::from_utf8_lossy(&output.stderr));
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // This also runs while a failed test unwinds, when the gateway may still be running.
        let _ = Command::new("umount").arg("--lazy").arg(&self.path).output();
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_full_disk_rejects_events_until_space_is_free() {
    let builder = crate::gateway(GATEWAY, "full");
    let data_dir = builder.data_dir();
    let disk = SmallDisk::mount(&builder);
    let mut gateway = builder.start().await;
    let mut witness = Witness::new(&gateway).await;
    witness.is_accepted().await;
    witness.is_refused().await;
    assert_eq!(health(&gateway).await, 503);
    // It also starts and serves on a full disk.
    gateway.sigkill().await;
    let gateway = gateway.restart().await;
    witness.client = RawClient::connect(&gateway.topic_url("town")).await;
    witness.is_refused().await;
    disk.remount("size=200m");
    becomes_healthy(&gateway).await;
    witness.is_accepted().await;
    assert_eq!(health(&gateway).await, 200);
    witness.finds_everything(gateway, data_dir).await;
}

/// The kernel refuses to remount a file system read-only while files are open for writing, so this tests a
/// start. [`ERRORS`] covers the running gateway.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn a_read_only_disk_is_reported_at_start() {
    let builder = crate::gateway(GATEWAY, "read-only");
    let data_dir = builder.data_dir();
    let disk = SmallDisk::mount(&builder);
    let mut gateway = builder.clone().start().await;
    let mut witness = Witness::new(&gateway).await;
    witness.is_accepted().await;
    gateway.sigkill().await;
    disk.remount("ro");
    let refused = builder.wait_for_exit(builder.spawn()).await;
    refused.assert_fails(1, &["Read-only", data_dir.to_str().unwrap()]);
    disk.remount("rw");
    witness.finds_everything(builder.start().await, data_dir).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn health_recovers_without_events_when_disk_space_is_free() {
    let builder = crate::gateway(GATEWAY, "room");
    let disk = SmallDisk::mount(&builder);
    let gateway = builder.start().await;
    Witness::new(&gateway).await.is_refused().await;
    disk.remount("size=200m");
    becomes_healthy(&gateway).await;
}
