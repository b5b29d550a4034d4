//! Tests what surrounds a self-hosted gateway: tunnels, proxy variables, a paused console, a failing disk.

use std::{fs, process::Stdio};

use nostr_gateway_tests::{GatewayBuilder, RawClient, events};
use nostr_sdk::Keys;
use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader, Lines},
    net::TcpListener,
    process::Command,
    time::timeout,
};
use tokio_tungstenite::tungstenite::Error;

use crate::{
    GATEWAY,
    common::sync::SOON,
    obsolete_copies::{builder, create_den, send},
};

#[tokio::test(flavor = "multi_thread")]
async fn visitors_need_access_rules_and_read_no_private_note_or_draft() {
    let owner = Keys::generate();
    let mut gateway = builder("A", &owner).start().await;
    create_den(&gateway).await;
    let (note, secret) = (events::note(&owner, "public"), events::note(&owner, "private"));
    let draft = events::event(&owner, 30_024, "draft", &[&["d", "x"]], events::now());
    for (url, event) in
        [(gateway.url(), &note), (gateway.topic_url("den"), &secret), (gateway.url(), &draft)]
    {
        send(&url, event).await;
    }
    assert!(gateway.status().await["tunnel_warning"].is_null());
    for header in [("Host", "a.onion"), ("x-forwarded-for", "203.0.113.7")] {
        let refused = RawClient::try_connect_with(&gateway.url(), &[header]).await;
        assert!(matches!(refused, Err(Error::Http(answer)) if answer.status() == 403));
    }
    for command in ["status", "doctor"] {
        assert!(gateway.command(&[command]).await.stdout.contains("relay.proxy_listen"));
    }
    for is_open in [false, true] {
        gateway.configure(|builder| {
            builder
                .open_access()
                .set("access", "open_drafts", &is_open.to_string())
                .set("relay", "proxy_listen", "['127.0.0.1:0']")
                .set("relay", "trusted_proxies", "['127.0.0.1']")
        });
        assert!(gateway.interrupt().await.success());
        gateway = gateway.restart().await;
        let banner = gateway.banner();
        let url = banner.iter().find_map(|line| line.strip_prefix("  proxies   ")).unwrap();
        let mut visitor = RawClient::connect(url).await;
        if !is_open {
            assert_eq!(visitor.stored_ids(&[json!({})]).await, events::ids([&note]));
            let why = visitor.refused_req("drafts", &[json!({"kinds": [30_024]})]).await;
            assert!(why.contains("access.open_drafts"), "{why}");
            visitor.authenticate(&owner, url).await;
        }
        assert_eq!(visitor.count(&[json!({"kinds": [30_024]})]).await, 1);
        assert_eq!(visitor.stored_ids(&[json!({"kinds": [1]})]).await, events::ids([&note]));
        assert_eq!(RawClient::connect(&gateway.url()).await.count(&[json!({})]).await, 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_uses_its_own_proxy_or_refuses() {
    let (mut gateway, proxy) = (
        GatewayBuilder::new(GATEWAY, "A").start().await,
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
    );
    gateway.configure(|builder| {
        builder.env("ALL_PROXY", &format!("socks://{}/", proxy.local_addr().unwrap()))
    });
    let (relay, key) = ("ws://a.onion", Keys::generate().public_key().to_hex());
    let version = async { proxy.accept().await.unwrap().0.read_u8().await.unwrap() };
    let (version, _) =
        tokio::join!(timeout(SOON, version), async { gateway.command(&["sync", relay]).await });
    assert_eq!(version, Ok(5));
    create_den(&gateway).await;
    for command in [
        &["upstream", "add", relay][..],
        &["timeline", "on", &key, "--relay", relay],
        &["topic", "mailbox", "den", relay],
        &["upstream", "resume", "any"],
        &["config", "set", "outbox.enabled", "true"],
    ] {
        gateway.command(command).await.assert_fails(1, &["would not use this command's proxy"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxy_that_needs_a_restart_is_not_passed_by_a_reload() {
    let gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let set = async |key, value| gateway.command_after_edit(&["config", "set", key, value]).await;
    set("upstream_proxy.url", "socks5://127.0.0.1:1").await.assert_success();
    set("outbox.enabled", "true").await.assert_fails(1, &["restart it"]);

    let file = gateway.config_file();
    fs::write(&file, fs::read_to_string(&file).unwrap() + "\n[outbox]\nenabled = true\n").unwrap();
    let reloaded = gateway.command_after_edit(&["config", "reload"]).await;
    assert!(
        reloaded.code != Some(0) && reloaded.stderr.contains("has changed; restart"),
        "{reloaded:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn pkarr_ignores_a_socks_variable() {
    let pkarr = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let builder = GatewayBuilder::new(GATEWAY, "A").env("ALL_PROXY", "socks5://127.0.0.1:1").set(
        "discovery",
        "publish_addresses",
        "'all'",
    );
    let _gateway = builder
        .set("endpoint", "pkarr_relay", &format!("'http://{}'", pkarr.local_addr().unwrap()))
        .start()
        .await;
    timeout(SOON, pkarr.accept()).await.unwrap().unwrap();
}

async fn line_with(lines: &mut Lines<BufReader<impl AsyncRead + Unpin>>, text: &str) -> String {
    loop {
        let line = timeout(SOON, lines.next_line()).await.unwrap().unwrap().unwrap();
        if line.contains(text) {
            return line;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_log_drops_lines_and_stops_nothing() {
    let builder = GatewayBuilder::new(GATEWAY, "A");
    builder.command(&["config", "show"]).await.assert_success();
    let mut command = Command::new(GATEWAY.as_str());
    command
        .arg("run")
        .arg("--config")
        .arg(builder.config_file())
        .arg("--data-dir")
        .arg(builder.data_dir());
    let mut gateway = command
        .env_clear()
        .env("RUST_LOG", "trace")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let relay =
        line_with(&mut BufReader::new(gateway.stdout.take().unwrap()).lines(), "ws://").await;
    let url = relay.split(' ').next_back().unwrap();
    // Each connection logs its beginning and its end. Their own address leaves the ports of other tests free.
    for _ in 0..5_000 {
        RawClient::connect_from([127, 0, 0, 77], url).await.count(&[json!({})]).await;
    }
    let note = events::note(&Keys::generate(), "still here");
    RawClient::connect(url).await.publish_accepted(&note).await;
    let mut log = BufReader::new(gateway.stderr.take().unwrap()).lines();
    let reported = line_with(&mut log, "dropped log lines");
    tokio::time::timeout(crate::private_people::SOON, reported).await.expect("lines were dropped");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_behind_damage_in_the_write_ahead_log_are_reported_and_salvaged() {
    const FRAME: usize = 24 + 2_048;
    let (mut gateway, author) = (GatewayBuilder::new(GATEWAY, "A").start().await, Keys::generate());
    let mut client = RawClient::connect(&gateway.url()).await;
    for n in 0..20 {
        client.publish_accepted(&events::note(&author, &format!("note {n}."))).await;
    }
    gateway.sigkill().await;
    let log = fs::read(gateway.data_dir().join("gateway.db-wal")).unwrap();
    let frame_of = |text: &[u8]| {
        (log.windows(text.len()).position(|part| part == text).unwrap() - 32) / FRAME * FRAME + 32
    };
    let repair = async |folder: &std::path::Path| {
        let output = Command::new(GATEWAY.as_str())
            .args(["repair", "--json", "--data-dir"])
            .arg(folder)
            .output()
            .await
            .unwrap();
        serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap()
    };
    let damage = |folder: &std::path::Path, at: usize| {
        let mut log = log.clone();
        log[at] ^= 0x55;
        fs::write(folder.join("gateway.db-wal"), log).unwrap();
    };
    let (first, last) = (frame_of(b"note 1."), frame_of(b"note 19."));
    // The salt of the log; the page number, salt and checksum of a frame; the only version of an event.
    for at in [17, first + 3, first + 9, first + 17, last + 500] {
        let folder = tempfile::tempdir().unwrap();
        fs::copy(gateway.data_dir().join("gateway.db"), folder.path().join("gateway.db")).unwrap();
        damage(folder.path(), at);
        let repaired = repair(folder.path()).await;
        assert_eq!(repaired["events"], if at > last { 19 } else { 20 }, "{at}");
        assert!(at < last || repaired["lost_events"] != 0, "{repaired}");
    }
    damage(&gateway.data_dir(), first + 500);
    let gateway = gateway.restart().await;
    let line = gateway.log_line(SOON, |line| line.contains("the write-ahead log is damaged")).await;
    let copy = line.split_once("--data-dir ").unwrap().1.split_once(',').unwrap().0;
    assert!(gateway.command(&["doctor"]).await.stdout.contains(copy));
    let repaired = repair(copy.as_ref()).await;
    assert!(repaired["events"] == 20 && repaired["lost_events"] == 0, "{repaired}");
}
