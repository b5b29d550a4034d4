//! Scenes with a wrong clock, certificate, address or configuration.

use std::{net::TcpListener, process::Command, sync::Arc, time::Duration};

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{
    Gateway, GatewayBuilder, Network, RawClient, WebServer, events, free_port, http,
    tls::Certificate,
};
use nostr_sdk::Keys;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::json;

use super::support::{Clock, Ended, HOUR_S, codes, listed, listed_as_serious, run};
use crate::{
    GATEWAY,
    common::sharing::npub,
    hosting_friends::{for_friends, visitor_as},
    phone::{self, phone_on},
};

/// Makes the server answer with the current time.
fn set_date(server: &WebServer) {
    let date =
        Command::new("date").env("LC_ALL", "C").args(["-u", "+%a, %d %b %Y %T GMT"]).output();
    let date = String::from_utf8(date.unwrap().stdout).unwrap();
    server.set("/", &format!("404 Not Found\r\nDate: {}", date.trim()), "");
}

pub async fn a_wrong_clock_is_set() -> [Ended; 1] {
    let server = WebServer::start().await;
    set_date(&server);
    let (builder, clock) = Clock::of_day(GatewayBuilder::new(GATEWAY, "A"));
    clock.set_ahead(HOUR_S);
    let url = format!("'{}'", server.url(""));
    let gateway = builder.set("endpoint", "pkarr_relay", &url).start().await;

    let mut wrong = listed(&gateway, ProblemCode::ClockWrong, "", "ahead of").await;
    clock.set_ahead(0);
    set_date(&server);
    wrong.run_command(&gateway).await;
    [wrong.ends(&gateway).await]
}

fn expiring_tomorrow() -> Certificate {
    let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
    params.not_after = date_time_ymd(1970, 1, 2) + Duration::from_secs(events::now());
    let key = KeyPair::generate().unwrap();
    let made = params.self_signed(&key).unwrap();
    Certificate { der: made.der().to_vec(), pem: made.pem(), key: key.serialize_pem() }
}

pub async fn certificates_are_renewed() -> [Ended; 2] {
    let builder = GatewayBuilder::new(GATEWAY, "A").set("tls", "listen", "['127.0.0.1:0']");
    let gateway = Certificate::until(2_020).install(builder).start().await;
    let mut failing = listed(&gateway, ProblemCode::TlsFailing, "", "expired").await;
    assert!(failing.run_command(&gateway).await.contains("certificate.pem"));
    expiring_tomorrow().write_beside(&gateway.config_file());
    let failing = failing.ends_first(&gateway).await;

    let mut expiring = listed(&gateway, ProblemCode::CertificateExpiring, "", "24 h").await;
    // Monitoring must not fail on a warning.
    run(&gateway, "status --check").await;
    expiring.run_command(&gateway).await;
    Certificate::generate().write_beside(&gateway.config_file());
    [failing, expiring.ends(&gateway).await]
}

pub async fn the_port_for_phones_is_freed() -> [Ended; 1] {
    let address = format!("127.0.0.1:{}", free_port());
    let builder = GatewayBuilder::new(GATEWAY, "A");
    let mut gateway = builder.set("relay", "phone_listen", &format!("'{address}'")).start().await;
    let owner = Keys::generate();
    let url = phone_on(&gateway, &owner).await;
    assert_eq!(codes(&gateway).await, []);
    gateway.interrupt().await;

    let taken = TcpListener::bind(&address).unwrap();
    let gateway = gateway.restart().await;
    let mut closed = listed_as_serious(&gateway, ProblemCode::PhonePortClosed).await;
    assert_ne!(closed.try_command(&gateway).await.code, Some(0), "the port is still taken");
    assert_eq!(codes(&gateway).await, [ProblemCode::PhonePortClosed]);

    drop(taken);
    closed.run_command(&gateway).await;
    phone::connect(&url, &owner).await;
    [closed.ends(&gateway).await]
}

pub async fn a_tunnel_gets_its_own_port() -> [Ended; 1] {
    let mut gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    let visitor = [("Host", "relay.example.org")];
    assert!(RawClient::try_connect_with(&gateway.url(), &visitor).await.is_err());

    let mut tunnel = listed(&gateway, ProblemCode::TunnelDetected, "", "access.read").await;
    gateway.configure(GatewayBuilder::open_access);
    tunnel.run_command(&gateway).await;
    gateway.interrupt().await;
    // The printed port may be taken on this machine.
    let any_port =
        |builder: GatewayBuilder| builder.set("relay", "proxy_listen", "['127.0.0.1:0']");
    let gateway = gateway.restart_with(any_port).await;
    let status = gateway.status().await;
    let url = status["proxy_listen"][0].as_str().unwrap();
    let url = format!("ws://{}", url.trim_start_matches("ws://"));
    RawClient::try_connect_with(&url, &visitor).await.unwrap();
    [tunnel.ends(&gateway).await]
}

pub async fn a_missing_address_appears() -> [Ended; 1] {
    let network = Network::create();
    let (host, late) = (Arc::new(network.add("a", 1, 1)), network.host(2));
    let listen = format!("['{}:4869', '{late}:4869']", host.address());
    let builder = GatewayBuilder::new(GATEWAY, "A").namespace(Arc::clone(&host));
    let gateway = builder.set("relay", "listen", &listen).start().await;

    let mut missing = listed_as_serious(&gateway, ProblemCode::AddressMissing).await;
    assert!(run(&gateway, "problem list").await.contains(&format!("{late}:4869")));
    missing.run_command(&gateway).await;

    let mut add = host.command("ip".as_ref());
    add.args(["addr", "add", &format!("{late}/24"), "dev", "eth0"]);
    assert!(add.status().unwrap().success());
    let ended = missing.ends(&gateway).await;
    RawClient::connect(&format!("ws://{late}:4869")).await;
    [ended]
}

pub async fn friends_get_private_drafts() -> [Ended; 1] {
    let (author, friend) = (Keys::generate(), Keys::generate());
    let mut gateway = for_friends(&[&author]).set("access", "read", "'list'").start().await;
    let draft = events::event(&author, 31_234, "sealed", &[&["d", "1"]], events::now());
    visitor_as(&gateway, &author).await.publish_accepted(&draft).await;
    let reads = async |gateway: &Gateway, keys: &Keys| {
        let filters = [json!({"ids": [draft.id.to_hex()]})];
        !visitor_as(gateway, keys).await.stored_ids(&filters).await.is_empty()
    };
    assert_eq!(codes(&gateway).await, []);
    run(&gateway, &format!("allow {}", npub(&friend))).await;
    assert!(reads(&gateway, &friend).await);

    let mut shared = listed(&gateway, ProblemCode::DraftsShared, "", "2 listed keys").await;
    shared.run_command(&gateway).await;
    gateway.interrupt().await;
    let gateway = gateway.restart_with(|old| old.set("access", "private_drafts", "true")).await;
    assert!(reads(&gateway, &author).await && !reads(&gateway, &friend).await);
    [shared.ends(&gateway).await]
}

pub async fn a_configuration_is_corrected_and_applied() -> [Ended; 2] {
    let mut gateway = GatewayBuilder::new(GATEWAY, "A").start().await;
    gateway.write_invalid_config("[relay]\nlisen = '127.0.0.1:0'\n");
    let mut invalid = listed(&gateway, ProblemCode::ConfigInvalid, "", "lisen").await;
    assert!(run(&gateway, "status").await.contains("config_invalid"));
    let errors = invalid.try_command(&gateway).await;
    assert!(errors.code != Some(0) && errors.stderr.contains("lisen"), "{errors:?}");
    gateway.configure(|builder| builder);
    invalid.run_command(&gateway).await;
    let invalid = invalid.ends(&gateway).await;

    gateway.configure(|builder| builder.set("relay", "page", "false"));
    let mut restart = listed(&gateway, ProblemCode::RestartNeeded, "", "relay.page").await;
    assert_eq!(codes(&gateway).await, [ProblemCode::RestartNeeded]);
    assert_eq!(restart.take_arguments(), ["run"]);
    gateway.interrupt().await;
    let gateway = gateway.restart().await;
    assert_eq!(http::get(&gateway.relay, "/page/main.js").await.status, 404);
    [invalid, restart.ends(&gateway).await]
}
