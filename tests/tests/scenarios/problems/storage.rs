//! Scenes with a faulty database or disk.

use std::{
    fs,
    io::Write,
    path::{Path, PathBuf},
    process::Command,
};

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{
    Child, Gateway, GatewayBuilder, RawClient, ScriptedRelay, events, poll_until, scripted::Script,
};
use nostr_sdk::Keys;
use serde_json::json;

use super::support::{Ended, MINUTE, listed, listed_as_serious, publish};
use crate::{GATEWAY, common::plugin_host::note};

pub async fn a_damaged_database_is_repaired() -> [Ended; 1] {
    let mut gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let (mut client, keys) =
        (RawClient::connect(&gateway.topic_url("town")).await, Keys::generate());
    for n in 0..50 {
        let text = format!("note-{n}. {}", "x".repeat(1_000));
        client.publish_accepted(&events::note(&keys, &text)).await;
    }
    gateway.interrupt().await;
    let database = gateway.data_dir().join("gateway.db");
    let mut bytes = fs::read(&database).unwrap();
    for page in bytes.chunks_mut(2_048) {
        if page.windows(8).any(|text| text == b"note-20.") {
            page.fill(0xa5);
        }
    }
    fs::write(&database, bytes).unwrap();
    let mut gateway = gateway.restart().await;
    // Damage is found when the page is read.
    assert_eq!(gateway.command(&["export"]).await.code, Some(1));

    let mut damaged = listed(&gateway, ProblemCode::DatabaseDamaged, "", "damaged").await;
    gateway.interrupt().await;
    damaged.run_command(&gateway).await;
    let gateway = gateway.restart().await;
    gateway.command(&["export"]).await.assert_success();
    [damaged.ends(&gateway).await]
}

/// Writes more than the size limit holds, as a local user.
async fn overfill(gateway: &Gateway, keys: &Keys) {
    let mut client = RawClient::connect_as(&gateway.topic_url("town"), &[keys]).await;
    for age in (0..30).rev() {
        let text = "x".repeat(100_000);
        client.publish_accepted(&events::event(keys, 1, &text, &[], events::now() - age)).await;
    }
}

fn with_size_limit() -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).set("storage", "max_bytes", "2000000")
}

pub async fn a_size_limit_is_raised() -> [Ended; 1] {
    let old = [events::event(&Keys::generate(), 1, "old", &[], events::now() - 5 * 86_400)];
    let relay = ScriptedRelay::with_events(Script::default(), &old).await;
    let mut gateway = with_size_limit().upstream("news", &relay.url(), "town").start().await;
    let has_old = async |gateway: &Gateway| {
        let mut client = RawClient::connect(&gateway.url()).await;
        !client.stored_ids(&[json!({ "ids": [old[0].id] })]).await.is_empty()
    };
    poll_until("the stream has the old note", MINUTE, async || {
        has_old(&gateway).await.then_some(())
    })
    .await;
    overfill(&gateway, &Keys::generate()).await;
    let mut full = listed(&gateway, ProblemCode::SizeLimitReached, "", "removes the oldest").await;
    assert!(!has_old(&gateway).await);

    full.fill("BYTES", "100000000").run_command(&gateway).await;
    gateway.interrupt().await;
    let gateway =
        gateway.restart_with(|builder| builder.set("storage", "max_bytes", "100000000")).await;
    poll_until("the old note is back", MINUTE, async || has_old(&gateway).await.then_some(()))
        .await;
    [full.ends(&gateway).await]
}

pub async fn a_size_limit_is_accepted() -> [Ended; 1] {
    let mut gateway = with_size_limit().start().await;
    let owner = Keys::generate();
    gateway.add_owner(&owner).await;
    overfill(&gateway, &owner).await;
    let mut full = listed(&gateway, ProblemCode::SizeLimitReached, "", "events of owners").await;
    full.problem.command = "nostr-gateway problem dismiss size_limit_reached".to_owned();
    full.run_command(&gateway).await;
    gateway.interrupt().await;
    let mut gateway = gateway.restart().await;
    let ended = full.ends(&gateway).await;

    // Another limit ends the dismissal, even if the first one comes back.
    for max_bytes in ["100000000", "2000000"] {
        gateway.interrupt().await;
        gateway =
            gateway.restart_with(|builder| builder.set("storage", "max_bytes", max_bytes)).await;
    }
    listed(&gateway, ProblemCode::SizeLimitReached, "", "events of owners").await;
    [ended]
}

pub async fn a_tiny_size_limit_removes_nothing() -> [Ended; 1] {
    let mut gateway = with_size_limit().start().await;
    let old = events::event(&Keys::generate(), 1, "old", &[], events::now() - 5 * 86_400);
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&old).await;
    gateway.interrupt().await;
    let mut gateway =
        gateway.restart_with(|builder| builder.set("storage", "max_bytes", "500")).await;

    let mut tiny = listed_as_serious(&gateway, ProblemCode::SizeLimitTooSmall).await;
    let new = events::note(&Keys::generate(), "new");
    publish(&gateway, &new).await;

    tiny.fill("BYTES", "500MB").run_command(&gateway).await;
    gateway.interrupt().await;
    let gateway =
        gateway.restart_with(|builder| builder.set("storage", "max_bytes", "500000000")).await;
    RawClient::connect(&gateway.url()).await.assert_stored(&events::ids([&old, &new])).await;
    [tiny.ends(&gateway).await]
}

pub async fn the_files_of_the_secrets_are_put_back() -> [Ended; 2] {
    tokio::join!(remove_and_put_back("secrets.key"), remove_and_put_back("secrets.age")).into()
}

async fn remove_and_put_back(name: &str) -> Ended {
    let mut gateway = GatewayBuilder::new(GATEWAY, name).start().await;
    let (file, aside) = (gateway.data_dir().join(name), gateway.config_file().with_file_name(name));
    fs::rename(&file, &aside).unwrap();

    let mut unreadable = listed_as_serious(&gateway, ProblemCode::SecretsUnreadable).await;
    unreadable.run_command(&gateway).await;
    fs::rename(&aside, &file).unwrap();
    let ended = unreadable.ends(&gateway).await;

    let endpoint = gateway.endpoint.clone();
    gateway.interrupt().await;
    assert_eq!(gateway.restart().await.endpoint, endpoint);
    ended
}

/// A file system of 64 MiB in memory.
struct SmallDisk(PathBuf);

impl SmallDisk {
    fn mount(folder: &Path) -> Self {
        fs::create_dir_all(folder).unwrap();
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", "size=64m,mode=700", "tmpfs"]).arg(folder);
        assert!(mount.output().is_ok_and(|output| output.status.success()), "mounting needs root");
        Self(folder.to_owned())
    }

    /// Fills the disk until this many bytes are free, as another program would.
    fn leave(&self, bytes: u64) {
        let disk = rustix::fs::statvfs(&self.0).unwrap();
        let size = (disk.f_bavail * disk.f_frsize).saturating_sub(bytes);
        let file = fs::File::options().create(true).append(true).open(self.0.join("filler"));
        // The gateway may have taken some of the space meanwhile.
        let _ = file.unwrap().write_all(&vec![7; size as usize]);
    }

    fn free(&self) {
        fs::remove_file(self.0.join("filler")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // This also runs when a test fails, while its gateway may still be running.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).output();
    }
}

/// Publishes large notes until the store fails. The gateway has reserves, so `worsen` runs before each.
async fn publish_until_refused(gateway: &Gateway, worsen: impl Fn()) {
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for _ in 0..200 {
        worsen();
        let (is_accepted, why) = client.publish(&note(&"x".repeat(100_000))).await;
        if !is_accepted {
            return assert!(why.starts_with("error: "), "{why}");
        }
    }
    panic!("the gateway still stores events");
}

pub async fn a_filling_disk_is_freed() -> [Ended; 2] {
    let builder = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]);
    let disk = SmallDisk::mount(&builder.data_dir());
    let gateway = builder.start().await;

    disk.leave(9 << 20);
    let mut low = listed(&gateway, ProblemCode::DiskLow, "", "nearly full").await;
    low.run_command(&gateway).await;
    disk.free();
    let low = low.ends(&gateway).await;

    publish_until_refused(&gateway, || disk.leave(0)).await;
    let mut full = listed(&gateway, ProblemCode::DiskFull, "", "cannot be stored").await;
    full.run_command(&gateway).await;
    disk.free();
    let full = full.ends(&gateway).await;
    publish(&gateway, &note("there is space")).await;
    [low, full]
}

pub async fn a_failing_disk_recovers() -> [Ended; 2] {
    let gateway = GatewayBuilder::new(GATEWAY, "A").topics(&["town"]).start().await;
    let mut strace = Command::new("strace");
    strace.args(["-f", "-o", "/dev/null", "-p", &gateway.pid().to_string()]);
    strace.args(["-e", "trace=pwrite64", "-e", "inject=pwrite64:error=EIO"]);
    let mut strace = Child::spawn("strace with EIO in pwrite64", strace);
    strace.stderr_line(MINUTE, |line| line.contains(" attached")).await;
    publish_until_refused(&gateway, || ()).await;

    let mut failing = listed(&gateway, ProblemCode::StoreFailing, "", "cannot be stored").await;
    assert!(failing.run_command(&gateway).await.contains("store_failing"));

    let key = Keys::generate().public_key().to_hex();
    assert!(gateway.command(&["ban", &key]).await.stderr.contains("applies it anyway"));
    let mut unsaved = listed(&gateway, ProblemCode::AccessUnsaved, "", "is not saved").await;
    unsaved.run_command(&gateway).await;

    strace.signal("INT");
    strace.exit(MINUTE).await;
    let ended = [failing.ends(&gateway).await, unsaved.ends(&gateway).await];
    publish(&gateway, &note("the disk works")).await;

    let mut gateway = gateway;
    gateway.interrupt().await;
    assert!(gateway.command(&["banned", "--json"]).await.stdout.contains(&key));
    ended
}
