//! Tests `wss://` with certificates from files, and from Debian's `pebble` as the ACME server.

use std::{fs, net::TcpListener, path::Path, process::Command};

use nostr_gateway_tests::{
    Child, Gateway, GatewayBuilder, Network, REPLY_TIMEOUT, RawClient, events, free_port, http,
    poll_until,
    tls::{self, Certificate},
};
use nostr_sdk::Keys;
use serde_json::json;

use crate::GATEWAY;

fn listening(port: u16) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, "A").set("tls", "listen", &format!(r#"["127.0.0.1:{port}"]"#))
}

async fn logs(gateway: &Gateway, words: &[&str]) {
    gateway.log_line(REPLY_TIMEOUT, |line| words.iter().all(|word| line.contains(word))).await;
}

/// Waits for a certificate other than this one.
async fn next_certificate(url: &str, previous: &[u8]) -> Vec<u8> {
    let other = async || tls::presented(url).await.filter(|der| der != previous);
    poll_until("another certificate is in use", REPLY_TIMEOUT, other).await
}

/// The verdict and the text of one check.
async fn doctor(gateway: &Gateway, what: &str) -> (String, String) {
    let result = gateway.command(&["doctor", "--json"]).await;
    let reply: serde_json::Value = serde_json::from_str(&result.stdout).unwrap();
    let check = reply["checks"].as_array().unwrap().iter().find(|check| check["what"] == what);
    let text = |field: &str| check.unwrap()[field].as_str().unwrap().to_owned();
    (text("verdict"), text("found"))
}

#[tokio::test]
async fn clients_publish_and_read_over_tls() {
    let port = free_port();
    let url = format!("wss://127.0.0.1:{port}");
    let builder = Certificate::generate().install(listening(port));
    let ca_file = format!("{:?}", builder.config_file().with_file_name("certificate.pem"));
    let mut gateway = builder.set("relay", "url", &format!("{url:?}")).start().await;

    let keys = Keys::generate();
    let (mut writer, mut reader) =
        (RawClient::connect_tls(&url).await, RawClient::connect_tls(&url).await);
    writer.authenticate(&keys, &url).await;
    reader.req("live", &[json!({"kinds": [1]})]).await;
    // More than the sockets hold while the reader waits, so live delivery ends within a record.
    let note = |n| events::note(&keys, &format!("{n} {}", "x".repeat(50_000)));
    let notes = Vec::from_iter((0..150).map(note));
    for note in &notes {
        writer.publish_accepted(note).await;
    }
    for note in &notes {
        assert_eq!(reader.live("live").await, events::value(note));
    }

    let plain = http::get(&format!("127.0.0.1:{port}"), "/").await;
    assert_eq!((plain.status, plain.body.contains("use wss://")), (400, true));

    let (verdict, found) = doctor(&gateway, "relay URL").await;
    assert!(verdict == "failed" && found.contains("certificate"), "{found}");
    gateway.configure(|builder| builder.set("upstream_tls", "ca_file", &ca_file));
    assert_eq!(doctor(&gateway, "relay URL").await.0, "ok");
}

#[tokio::test]
async fn a_tls_client_on_loopback_is_not_local() {
    let gateway = Certificate::generate().install(listening(0)).start().await;
    gateway.command(&["topic", "create", "family", "--private"]).await.assert_success();
    let secret = events::note(&Keys::generate(), "secret");
    let family = format!("{}/topic/family", gateway.url().trim_end_matches('/'));
    RawClient::connect(&family).await.publish_accepted(&secret).await;

    let mut program = RawClient::connect(&gateway.url()).await;
    assert_eq!(program.stored_ids(&[json!({"kinds": [1]})]).await, [secret.id.to_hex()]);
    let mut tunnel = RawClient::connect_tls(&tls::url(&gateway).unwrap()).await;
    assert!(tunnel.stored_ids(&[json!({"kinds": [1]})]).await.is_empty());
}

#[tokio::test]
async fn bad_files_are_reported_and_the_previous_certificate_stays() {
    let (first, second) = (Certificate::generate(), Certificate::generate());
    let port = free_port();
    // No certificate has the second name, which must not hinder a renewal.
    let urls = format!("['wss://localhost:{port}', 'wss://proxy.localhost:{port}']");
    let gateway = first.install(listening(port)).set("relay", "url", &urls).start().await;
    let url = tls::url(&gateway).unwrap();
    let mut client = RawClient::connect_tls(&url).await;
    let half = |text: &str| text[..text.len() / 2].to_owned();
    // In this order, no mix of two consecutive pairs of files is valid.
    for (files, why) in [
        (Certificate { key: first.key.clone(), ..second.clone() }, "the key does not match"),
        (Certificate::until(2_020), "the certificate expired on"),
        (Certificate::for_name("other.example"), "is not for localhost"),
        (Certificate { pem: half(&second.pem), ..second.clone() }, "not a complete certificate"),
        (Certificate { key: half(&second.key), ..second.clone() }, "not a complete private key"),
    ] {
        files.write_beside(&gateway.config_file());
        logs(&gateway, &[why, "the previous certificate stays in use"]).await;
        assert_eq!(tls::presented(&url).await.unwrap(), first.der);
    }
    assert_eq!(doctor(&gateway, "TLS").await.0, "failed");
    let status = gateway.command(&["status"]).await.stdout;
    assert!(status.contains("not a complete private key"), "{status}");

    second.write_beside(&gateway.config_file());
    assert_eq!(next_certificate(&url, &first.der).await, second.der);
    assert_eq!(doctor(&gateway, "TLS").await.0, "ok");
    client.publish_accepted(&events::note(&Keys::generate(), "still connected")).await;
}

#[tokio::test]
async fn a_gateway_starts_without_a_usable_certificate_or_port() {
    let gateway = Certificate::until(2_020).install(listening(0)).start().await;
    let url = tls::url(&gateway).unwrap();
    logs(&gateway, &["tls.certificate", "expired", "wss:// does not work"]).await;
    assert_eq!(tls::presented(&url).await, None);
    let valid = Certificate::generate();
    valid.write_beside(&gateway.config_file());
    assert_eq!(next_certificate(&url, &[]).await, valid.der);

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let gateway = valid.install(listening(taken.local_addr().unwrap().port())).start().await;
    logs(&gateway, &["tls.listen", "the port is in use", "running without wss://"]).await;
    assert_eq!(tls::url(&gateway), None);
}

#[tokio::test]
async fn incomplete_settings_are_refused() {
    let with_acme = listening(0).set("tls", "acme", "true");
    let with_files = Certificate::generate().install(listening(0));
    for (builder, words) in [
        (listening(0), "needs a certificate"),
        (with_acme, "needs a host name in relay.url"),
        (with_files.clone().set("tls", "acme", "true"), "use either"),
        (with_files.set("tls", "listen", r#"["0.0.0.0:0"]"#), "access.read and access.write"),
    ] {
        builder.command(&["config", "show"]).await.assert_fails(2, &[words]);
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_forbidden_port_is_reported() {
    let network = Network::create();
    let host = network.add_isolated("a");
    let builder = Certificate::generate().install(listening(443));
    // Writes the configuration file.
    builder.command(&["config", "path"]).await.assert_success();
    let mut command = host.command(Path::new("setpriv"));
    command.args([
        "--bounding-set=-net_bind_service",
        "--inh-caps=-net_bind_service",
        GATEWAY.as_str(),
        "run",
    ]);
    command.arg("--config").arg(builder.config_file()).arg("--data-dir").arg(builder.data_dir());
    let gateway = Child::spawn("gateway", command);
    let is_reported = |line: &str| line.contains("tls.listen") && line.contains("need privileges");
    gateway.stderr_line(REPLY_TIMEOUT, is_reported).await;
    gateway.stdout_line(REPLY_TIMEOUT, |line| line == "ready").await;
}

#[tokio::test]
#[ignore = "needs pebble"]
async fn acme_issues_and_renews_and_survives_an_outage() {
    let (port, acme_port) = (free_port(), free_port());
    let url = format!("wss://127.0.0.1:{port}");
    let builder = listening(port);
    let beside = |name: &str| builder.config_file().with_file_name(name);
    Certificate::generate().write_beside(&builder.config_file());
    let (ca_file, settings) = (beside("certificate.pem"), beside("pebble.json"));
    let pebble = json!({ "pebble": {
        "listenAddress": format!("127.0.0.1:{acme_port}"),
        "certificate": ca_file,
        "privateKey": beside("key.pem"),
        "tlsPort": port,
        // In seconds. Renewal is due after two thirds.
        "certificateValidityPeriod": 12,
    }});
    fs::write(&settings, pebble.to_string()).unwrap();
    let mut command = Command::new("pebble");
    command.arg("-config").arg(&settings);
    command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_WFE_NONCEREJECT", "0")]);
    let mut pebble = Child::spawn("pebble", command);
    pebble.stdout_line(REPLY_TIMEOUT, |line| line.contains("ACME directory available")).await;

    let mut gateway = builder
        .set("relay", "url", &format!(r#""wss://localhost:{port}""#))
        .env("ALL_PROXY", "socks5://127.0.0.1:1")
        .set("tls", "acme", "true")
        .set("tls", "acme_directory", &format!(r#""https://127.0.0.1:{acme_port}/dir""#))
        .set("tls", "acme_ca_file", &format!("{ca_file:?}"))
        .start()
        .await;
    let first = next_certificate(&url, &[]).await;
    // As after a power failure with an earlier release.
    assert!(gateway.interrupt().await.success());
    for file in fs::read_dir(gateway.data_dir().join("acme")).unwrap() {
        fs::write(file.unwrap().path(), "").unwrap();
    }
    let mut gateway = gateway.restart().await;
    let first = next_certificate(&url, &first).await;
    let mut client = RawClient::connect_tls(&url).await;
    next_certificate(&url, &first).await;
    client.publish_accepted(&events::note(&Keys::generate(), "after the renewal")).await;

    pebble.kill().await;
    logs(&gateway, &["ACME server is unreachable", "the previous certificate stays in use"]).await;
    let last = tls::presented(&url).await.unwrap();
    assert!(gateway.interrupt().await.success());
    let _gateway = gateway.restart().await;
    assert_eq!(next_certificate(&url, &[]).await, last, "the saved certificate is used");
}
