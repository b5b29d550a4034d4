//! Tests `nostr-gateway doctor` with working and failing parts.

use std::{
    net::{TcpListener, UdpSocket},
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_tests::{
    CommandResult, GatewayBuilder, Keyring, Lan, Mapping, Network, REPLY_TIMEOUT, Testnet,
    poll_until,
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net,
};

use crate::{
    DHT_TESTNET, GATEWAY,
    nat::{start_certified_iroh_relay, start_iroh_relay},
};

/// The verdict of one check, and its full text.
fn check(finished: &CommandResult, what: &str) -> (String, String) {
    let answer: Value = serde_json::from_str(&finished.stdout).unwrap();
    let checks = answer["checks"].as_array().unwrap();
    let found = checks.iter().find(|check| check["what"] == what);
    let found = found.unwrap_or_else(|| panic!("{what}: {answer}"));
    (found["verdict"].as_str().unwrap().to_owned(), found.to_string())
}

/// Starts an HTTP server that reports this date.
async fn clock(date: &'static str) -> String {
    let listener = net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = [0; 1_024];
            let _ = stream.read(&mut request).await;
            let answer =
                format!("HTTP/1.1 404 Not Found\r\nDate: {date}\r\nContent-Length: 0\r\n\r\n");
            let _ = stream.write_all(answer.as_bytes()).await;
        }
    });
    format!("http://{address}")
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_working_parts() {
    let testnet = Testnet::on_loopback(DHT_TESTNET).await;
    let builder = GatewayBuilder::new(GATEWAY, "well").dht(&testnet);
    let before = builder.command(&["doctor", "--json"]).await;
    let gateway = builder.start().await;
    let while_it_runs = gateway.command(&["doctor", "--json"]).await;
    for finished in [&before, &while_it_runs] {
        assert_eq!(finished.code, Some(0), "{finished:?}");
        for what in ["UDP", "DHT", "relay port", "admin port", "disk space"] {
            let (verdict, text) = check(finished, what);
            assert_eq!(verdict, "ok", "{text}");
        }
        for what in ["mDNS", "iroh relay", "NAT", "port mapping", "clock"] {
            let (verdict, text) = check(finished, what);
            assert_eq!(verdict, "not_checked", "{text}");
        }
        // The file system depends on the machine that runs the tests.
        let (verdict, text) = check(finished, "file system");
        assert!(["ok", "warning"].contains(&verdict.as_str()), "{text}");
    }
    // Ports used by the running gateway do not count as taken.
    let (_, text) = check(&while_it_runs, "relay port");
    assert!(text.contains(&gateway.relay), "{text}");
    let answer: Value = serde_json::from_str(&while_it_runs.stdout).unwrap();
    assert_eq!(answer["gateway_running"], true);
    assert_eq!(check(&before, "keyring").0, "not_checked", "there were no secrets yet");
    assert_eq!(check(&while_it_runs, "keyring").0, "ok");
    assert_eq!(check(&before, "data directory").0, "not_checked", "there was none yet");
    let (verdict, text) = check(&while_it_runs, "data directory");
    assert_eq!(verdict, "ok", "{text}");
    let output = gateway.command(&["doctor"]).await;
    assert!(output.stdout.lines().any(|line| line.starts_with("ok ") && line.contains("DHT")));
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_reports_failures_with_advice() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (taken_address, silent_address) =
        (taken.local_addr().unwrap(), silent.local_addr().unwrap());
    let wrong_clock = clock("Sun, 06 Nov 1994 08:49:37 GMT").await;
    let builder = GatewayBuilder::new(GATEWAY, "ill")
        .set("relay", "listen", &format!("\"{taken_address}\""))
        .set("endpoint", "bind", &format!("\"{silent_address}\""))
        .set("endpoint", "iroh_relays", &format!("{wrong_clock:?}"))
        .set("discovery", "dht", "true")
        .set("discovery", "dht_bootstrap", &format!("[\"{silent_address}\"]"));
    std::fs::create_dir_all(builder.data_dir().parent().unwrap()).unwrap();
    std::fs::write(builder.data_dir(), "a file").unwrap();
    let finished = builder.command(&["doctor", "--json"]).await;
    assert_eq!(finished.code, Some(1), "{finished:?}");
    for (what, words) in [
        ("UDP", "endpoint.bind"),
        ("DHT", "firewall"),
        ("relay port", "relay.listen"),
        ("clock", "NTP"),
        ("data directory", "--data-dir"),
    ] {
        let (verdict, text) = check(&finished, what);
        assert_eq!(verdict, "failed", "{text}");
        assert!(text.contains(words), "{text}");
    }
    let output = builder.command(&["doctor"]).await;
    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.stdout.contains("-> synchronize the clock"), "{output:?}");
    // Configuration errors are reported first.
    builder.command(&["doctor", "--listen", "nowhere"]).await.assert_fails(2, &["--listen"]);
}

/// `doctor` must not contact servers from its own settings that the running gateway may not use.
#[tokio::test(flavor = "multi_thread")]
async fn doctor_contacts_only_servers_of_the_running_gateway() {
    const VARIABLE: &str = "NOSTR_GATEWAY_ENDPOINT__PKARR_RELAY";
    let foreign = TcpListener::bind("127.0.0.1:0").unwrap();
    foreign.set_nonblocking(true).unwrap();
    let own = clock("Sun, 06 Nov 1994 08:49:37 GMT").await;
    let builder = GatewayBuilder::new(GATEWAY, "offline");
    let other = format!("http://{}", foreign.local_addr().unwrap());
    let examiner = builder.clone().env(VARIABLE, &other);

    let mut offline = builder.clone().start().await;
    let (verdict, text) = check(&doctor(&examiner).await, "clock");
    assert_eq!(verdict, "not_checked", "{text}");
    offline.interrupt().await;

    // The setting is only in the gateway's environment.
    let gateway = builder.clone().env(VARIABLE, &own).start().await;
    let (verdict, text) = check(&doctor(&examiner).await, "clock");
    assert_eq!(verdict, "failed", "{text}");
    assert!(text.contains(&own), "{text}");

    // The running gateway cannot be reached.
    std::fs::remove_file(gateway.control_socket()).unwrap();
    let silent = doctor(&examiner).await;
    assert_eq!(silent.code, Some(1), "{silent:?}");
    assert_eq!(check(&silent, "gateway").0, "failed");
    for what in ["network", "clock", "relay port"] {
        let (verdict, text) = check(&silent, what);
        assert_eq!(verdict, "not_checked", "{text}");
    }
    let contacted = foreign.accept().map(|(_, address)| address);
    assert!(contacted.is_err(), "{contacted:?}");
}

fn with_keyring(store: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, store)
        .set("secrets", "store", &format!("{store:?}"))
        .set("secrets", "timeout_ms", "2000")
        .env("DBUS_SESSION_BUS_ADDRESS", "unix:path=/nonexistent/bus")
}

async fn doctor(builder: &GatewayBuilder) -> CommandResult {
    builder.command(&["doctor", "--json"]).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs D-Bus and gnome-keyring"]
async fn doctor_tests_the_keyring_before_the_first_start() {
    let keyring = Keyring::create();
    for (which, session, says) in [
        ("locked", keyring.locked().await, "the keyring"),
        ("missing", keyring.without_service().await, "the keyring"),
        ("hanging", keyring.with_service_that_hangs().await, "secrets.timeout_ms"),
    ] {
        for (store, expected) in [("keyring", "failed"), ("auto", "warning")] {
            let builder = session.for_gateway(with_keyring(store));
            let began = Instant::now();
            let finished = doctor(&builder).await;
            assert!(began.elapsed() < Duration::from_secs(20), "{which}: {:?}", began.elapsed());
            let (verdict, text) = check(&finished, "keyring");
            assert_eq!(verdict, expected, "{which}, {store}: {text}");
            assert!(text.contains(says), "{which}, {store}: {text}");
            assert!(text.contains("unlock the keyring"), "{which}, {store}: {text}");
            assert_eq!(finished.code, Some(i32::from(expected == "failed")), "{finished:?}");
            assert!(!builder.data_dir().exists(), "`doctor` created the data directory");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs D-Bus and gnome-keyring"]
async fn doctor_detects_a_lost_keyring() {
    let keyring = Keyring::create();
    let session = keyring.unlocked().await;
    // The timeout is long enough for a busy machine.
    let patient = with_keyring("keyring").set("secrets", "timeout_ms", "30000");
    let builder = session.for_gateway(patient);
    let (verdict, text) = check(&doctor(&builder).await, "keyring");
    assert_eq!(verdict, "ok", "{text}");
    assert!(text.contains("the keyring works"), "{text}");
    assert_eq!(session.entries("nostr-gateway"), 0, "the test entry must be removed");
    let mut gateway = builder.clone().start().await;
    let (verdict, text) = check(&gateway.command(&["doctor", "--json"]).await, "keyring");
    assert_eq!(verdict, "ok", "{text}");
    assert!(text.contains("secrets are stored in: keyring"), "{text}");
    assert_eq!(session.entries("nostr-gateway"), 1, "the identity, and nothing else");

    // The session ends while the gateway runs.
    drop(session);
    let finished = gateway.command(&["doctor", "--json"]).await;
    let (verdict, text) = check(&finished, "keyring");
    assert_eq!((verdict.as_str(), finished.code), ("failed", Some(1)), "{text}");
    assert!(text.contains("unlock the keyring"), "{text}");
    gateway.interrupt().await;
    // The gateway would not start again, either.
    let finished = doctor(&builder).await;
    let (verdict, text) = check(&finished, "keyring");
    assert_eq!((verdict.as_str(), finished.code), ("failed", Some(1)), "{text}");
    assert!(text.contains("keyring.json") && text.contains("unlock the keyring"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn doctor_reports_network_problems_with_advice() {
    let network = Network::create();
    let host = Arc::new(network.add("a", 2, 1));
    let elsewhere = network.add("relay", 3, 1);
    let (mut relay, url) = start_iroh_relay(&elsewhere).await;
    let builder = GatewayBuilder::new(GATEWAY, "network")
        .namespace(host.clone())
        .set("discovery", "mdns", "true")
        .set("endpoint", "iroh_relays", &format!("{url:?}"));
    let well = doctor(&builder).await;
    for what in ["mDNS", "iroh relay"] {
        let (verdict, text) = check(&well, what);
        assert_eq!(verdict, "ok", "{text}");
    }
    // No router answers in this network.
    let (verdict, text) = check(&well, "port mapping");
    assert_eq!(verdict, "warning", "{text}");
    assert!(text.contains("forward a UDP port"), "{text}");

    host.filter("multicast", "output", "ip daddr 224.0.0.0/4 drop");
    relay.kill().await;
    let ill = doctor(&builder).await;
    assert_eq!(ill.code, Some(1), "{ill:?}");
    for (what, expected, advice) in
        [("mDNS", "warning", "224.0.0.251"), ("iroh relay", "failed", "endpoint.iroh_relays")]
    {
        let (verdict, text) = check(&ill, what);
        assert_eq!(verdict, expected, "{text}");
        assert!(text.contains(advice), "{text}");
    }
    let off = builder.set("discovery", "mdns", "false");
    let (verdict, text) = check(&doctor(&off).await, "mDNS");
    assert_eq!(verdict, "not_checked", "{text}");
    assert!(text.contains("discovery.mdns"), "{text}");
}

/// Tests routers with one port per destination, and a router with the same port for all.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn doctor_detects_whether_hole_punching_is_possible() {
    let network = Network::create();
    let folder = tempfile::tempdir().unwrap();
    // Two relays are needed to see whether the mapping differs by destination.
    let relays = [2, 3].map(|number| network.add(&format!("relay{number}"), number, 1));
    let certificates = [0, 1].map(|number| folder.path().join(format!("ca{number}.pem")));
    let (_one, first) = start_certified_iroh_relay(&relays[0], &certificates[0]).await;
    let (_two, second) = start_certified_iroh_relay(&relays[1], &certificates[1]).await;
    let both = folder.path().join("ca.pem");
    let [a, b] = certificates.each_ref().map(|path| std::fs::read_to_string(path).unwrap());
    std::fs::write(&both, a + &b).unwrap();
    let cases = [
        (Lan::behind(&network, 4, 1), "warning", "another port"),
        (Lan::mapped(&network, 5, 1, Mapping::EndpointIndependent), "ok", "seen from outside as"),
    ];
    for (lan, expected, says) in cases {
        let host = lan.add(&network, &format!("at-{expected}"), 2);
        let builder = GatewayBuilder::new(GATEWAY, expected)
            .namespace(Arc::new(host))
            .set("endpoint", "iroh_relays", &format!("[{first:?}, {second:?}]"))
            .set("endpoint", "ca_file", &format!("{:?}", both.display().to_string()));
        let (verdict, text) = check(&doctor(&builder).await, "NAT");
        assert_eq!(verdict, expected, "{text}");
        assert!(text.contains(says) && text.contains(&lan.outside().to_string()), "{text}");
    }
}

/// The router supports only NAT-PMP.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip, nft and python3"]
async fn doctor_reports_an_automatic_port_mapping() {
    const PORT: u16 = 45_000;
    let network = Network::create();
    let home = Lan::behind(&network, 2, 1);
    let _forwards = home.forward_on_request(PORT).await;
    let host = Arc::new(home.add(&network, "a", 2));
    let gateway = GatewayBuilder::new(GATEWAY, "forwarded").namespace(host).start().await;
    let outside = json!(format!("{}:{PORT}", home.outside()));
    poll_until("the gateway announces the router's address", REPLY_TIMEOUT, async || {
        let addresses = gateway.status().await["addresses"].take();
        addresses.as_array()?.contains(&outside).then_some(())
    })
    .await;
    let (verdict, text) = check(&gateway.command(&["doctor", "--json"]).await, "port mapping");
    assert_eq!(verdict, "ok", "{text}");
    assert!(text.contains("NAT-PMP"), "{text}");
}
