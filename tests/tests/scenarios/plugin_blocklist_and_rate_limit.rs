//! Tests the shipped blocklist and rate-limit plugins in the running gateway.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until, report};
use nostr_sdk::{Event, Keys};

use crate::GATEWAY;

/// Timeout for changes that the gateway detects by itself, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

fn builder() -> GatewayBuilder {
    // Generous, because the machine may be busy and time limits are not tested here.
    GatewayBuilder::new(GATEWAY, "A").topics(&[]).set("plugins", "budget_ms", "5000")
}

fn hex(keys: &Keys) -> String {
    keys.public_key().to_hex()
}

async fn at(gateway: &Gateway) -> RawClient {
    RawClient::connect(&gateway.url()).await
}

/// Publishes new events until one is rejected with this reason.
async fn refused(gateway: &Gateway, reason: &str, event: impl Fn(u64) -> Event) {
    let mut client = at(gateway).await;
    let mut n = 0;
    poll_until(reason, SOON, async || {
        n += 1;
        let (accepted, reply) = client.publish(&event(n)).await;
        (!accepted && reply == reason).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_blocklist_rejects_by_patterns_and_mute_lists() {
    let (admin, bob, carol) = (Keys::generate(), Keys::generate(), Keys::generate());
    let config = format!(
        "patterns = ['(?i)free\\s+sats', '^GM$']\nmute_lists = [{:?}]\nmute_lists_refresh_s = 1",
        hex(&admin)
    );
    let gateway = builder().install_shipped_plugin("blocklist", &config, &[]).start().await;
    // Without the grant the plugin cannot read mute lists, and does not run.
    let list = gateway.command(&["plugin", "list", "--json"]).await.json();
    let cause = list["plugins"][0]["state"]["broken"]["cause"].as_str().unwrap();
    assert!(cause.ends_with("nostr-gateway plugin enable blocklist --grant lookup"), "{cause}");
    gateway.command(&["plugin", "enable", "blocklist", "--grant", "lookup"]).await.assert_success();

    let mut client = at(&gateway).await;
    let by_pattern = (false, "blocked: the content matches a blocked pattern".to_owned());
    assert_eq!(client.publish(&events::note(&carol, "get FREE \n sats")).await, by_pattern);
    assert_eq!(client.publish(&events::note(&carol, "GM")).await, by_pattern);
    for passes in ["GM all", "freesats"] {
        client.publish_accepted(&events::note(&carol, passes)).await;
    }

    // A mute list applies shortly after it is published.
    let now = events::now();
    client.publish_accepted(&events::note(&bob, "before")).await;
    let thread = events::note(&carol, "a long thread");
    let muted: &[&[&str]] =
        &[&["p", &hex(&bob)], &["word", "Casino"], &["t", "ads"], &["e", &thread.id.to_hex()]];
    client.publish_accepted(&events::event(&admin, 10_000, "", muted, now - 10)).await;
    refused(&gateway, "blocked: this author is on a mute list", |n| {
        events::note(&bob, &format!("note {n}"))
    })
    .await;
    // Each worker has its own instance of the plugin. After the refresh interval, all know the list.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let tagged = |tag: [&str; 2]| events::event(&carol, 1, "x", &[&tag], now);
    for (event, reason) in [
        (events::note(&carol, "CASINO"), "a word is on a mute list"),
        (tagged(["t", "Ads"]), "a hashtag is on a mute list"),
        (tagged(["e", &thread.id.to_hex()]), "this thread is on a mute list"),
        (thread.clone(), "this event is on a mute list"),
    ] {
        let expected = (false, format!("blocked: {reason}"));
        assert_eq!(client.publish(&event).await, expected);
    }
    client.publish_accepted(&events::event(&carol, 1, "the ads", &[&["p", &hex(&bob)]], now)).await;
    client.publish_accepted(&events::note(&admin, "casino")).await;

    // After a restart the list is read from the store.
    let mut gateway = gateway;
    gateway.interrupt().await;
    let gateway = gateway.restart().await;
    let mut client = at(&gateway).await;
    let first = client.publish(&events::note(&bob, "after the start")).await;
    assert_eq!(first, (false, "blocked: this author is on a mute list".to_owned()));
    // An older list changes nothing, a newer one does.
    let (older, newer) = (now - 100, now - 5);
    client.publish(&events::event(&admin, 10_000, "", &[], older)).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert!(!client.publish(&events::note(&bob, "still muted")).await.0);
    client
        .publish_accepted(&events::event(&admin, 10_000, "", &[&["word", "casino"]], newer))
        .await;
    let mut n = 0;
    poll_until("the author may write again", SOON, async || {
        n += 1;
        client.publish(&events::note(&bob, &format!("again {n}"))).await.0.then_some(())
    })
    .await;
}

fn limited(per_author: u32, per_address: u32) -> GatewayBuilder {
    // Refilling is slow enough not to affect the counts.
    let limit = |burst| format!("{{ per_minute = 0.1, burst = {burst} }}");
    let config = format!(
        "per_author = {}\nper_address = {}\nexempt_kinds = [7]",
        limit(per_author),
        limit(per_address)
    );
    builder()
        .set("access", "read", r#""open""#)
        .set("access", "write", r#""open""#)
        .set("relay", "trusted_proxies", r#"["127.0.0.1"]"#)
        .install_shipped_plugin("rate-limit", &config, &["kv"])
}

async fn from(gateway: &Gateway, address: &str) -> RawClient {
    let headers = [("X-Forwarded-For", address)];
    RawClient::try_connect_with(&gateway.url(), &headers).await.unwrap()
}

/// The number of accepted notes from this author and address, and the reason that rejects the next one.
async fn pass(gateway: &Gateway, keys: &Keys, address: &str) -> (usize, String) {
    let mut client = from(gateway, address).await;
    for n in 0..20 {
        let (accepted, reply) =
            client.publish(&events::note(keys, &format!("{address} {n}"))).await;
        if !accepted {
            let (reply, _) = reply.split_once(';').expect("it says when to try again");
            return (n, reply.to_owned());
        }
    }
    (20, String::new())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rate_limit_counts_authors_and_addresses() {
    let gateway = limited(3, 5).start().await;
    let [alice, bob, carol, dave] = [(); 4].map(|()| Keys::generate());
    let author = "rate-limited: too many events from this author";
    let address = "rate-limited: too many events from this address";
    assert_eq!(pass(&gateway, &alice, "203.0.113.1").await, (3, author.to_owned()));
    assert_eq!(pass(&gateway, &alice, "203.0.113.2").await, (0, author.to_owned()));
    assert_eq!(pass(&gateway, &bob, "203.0.113.1").await, (2, address.to_owned()));
    assert_eq!(pass(&gateway, &bob, "203.0.113.3").await, (1, author.to_owned()));
    // An IPv6 network counts as one address.
    assert_eq!(pass(&gateway, &carol, "2001:db8::1").await, (3, author.to_owned()));
    assert_eq!(pass(&gateway, &dave, "2001:db8::2:0:0:1").await, (2, address.to_owned()));
    assert_eq!(pass(&gateway, &dave, "2001:db8:0:1::1").await, (1, author.to_owned()));
    let reaction = events::event(&alice, 7, "+", &[], events::now());
    from(&gateway, "203.0.113.1").await.publish_accepted(&reaction).await;

    // The counts persist over a restart.
    let mut gateway = gateway;
    gateway.interrupt().await;
    let gateway = gateway.restart().await;
    assert_eq!(pass(&gateway, &alice, "203.0.113.9").await, (0, author.to_owned()));
}

/// The burst limit holds across all connections and threads.
#[tokio::test(flavor = "multi_thread")]
async fn the_rate_limit_holds_across_concurrent_connections() {
    let gateway = limited(20, 1_000_000).start().await;
    let keys = Keys::generate();
    let connections = (0..8).map(|connection| {
        let (url, keys) = (gateway.url(), keys.clone());
        tokio::spawn(async move {
            let mut client = RawClient::connect(&url).await;
            let events: Vec<_> =
                (0..50).map(|n| events::note(&keys, &format!("{connection} {n}"))).collect();
            for event in &events {
                client.send_event(event).await;
            }
            let mut accepted = 0;
            for event in &events {
                accepted += usize::from(client.ok(&event.id.to_hex()).await.0);
            }
            accepted
        })
    });
    let mut accepted = 0;
    for connection in connections.collect::<Vec<_>>() {
        accepted += connection.await.unwrap();
    }
    report(&format!(
        "rate limit: of 400 events at once on 8 connections {accepted} passed a burst of 20"
    ));
    assert_eq!(accepted, 20);
}

/// Every shipped plugin can be installed unchanged with one command.
#[tokio::test(flavor = "multi_thread")]
async fn shipped_plugins_can_be_installed_unchanged() {
    let gateway = builder().start().await;
    for (name, grant) in [
        ("blocklist", None),
        ("rate-limit", Some("kv")),
        ("web-of-trust", Some("lookup")),
        ("moderators", Some("kv,lookup,hiding,known-authors")),
        ("topic-router", None),
        ("rotate-by-age", None),
    ] {
        let path = format!("{}/../plugins/{name}", env!("CARGO_MANIFEST_DIR"));
        let add = ["plugin", "add", &path];
        let Some(grant) = grant else {
            gateway.command(&add).await.assert_success();
            continue;
        };
        gateway.command(&add).await.assert_fails(1, &[&format!("--grant {grant}")]);
        gateway.command(&[&add[..], &["--grant", grant]].concat()).await.assert_success();
    }
    let mut client = at(&gateway).await;
    client.publish_accepted(&events::note(&Keys::generate(), "hello")).await;
    let shown = gateway.command(&["plugin", "show", "blocklist"]).await;
    assert!(shown.stdout.contains("log, config, facts; optional lookup"), "{shown:?}");
    assert!(shown.stdout.contains("not granted     lookup"), "{shown:?}");
}
