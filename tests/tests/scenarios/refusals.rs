//! Tests `refused`: refusals of every cause and source can be found, also later and after a flood.

use std::{fs, time::Duration};

use nostr_gateway_tests::{
    Gateway, GatewayBuilder, RawClient, ReferenceRelay, events, http, poll_until,
};
use nostr_sdk::{Event, Keys, ToBech32};
use serde_json::{Value, json};

use crate::{GATEWAY, plugin_review::with_plugin, plugin_verdicts::judging};

const SOON: Duration = Duration::from_secs(60);

async fn refused(gateway: &Gateway, flags: &[&str]) -> Vec<Value> {
    let mut reply = gateway.command(&[&["refused", "--json"], flags].concat()).await.json();
    serde_json::from_value(reply["refusals"].take()).unwrap()
}

/// Cause, plugin and `verified` of the newest refusal of an event, whose reason must contain `words`.
fn grounds(refusals: &[Value], event: &Event, words: &str) -> Value {
    let found = refusals.iter().find(|refusal| refusal["id"] == event.id.to_hex());
    let found = found.unwrap_or_else(|| panic!("{words}: not in {refusals:?}"));
    assert!(found["reason"].as_str().unwrap().contains(words), "{found}");
    json!([found["cause"], found["plugin"], found["verified"]])
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_of_the_pipeline_are_found_with_and_without_the_gateway() {
    let builder = judging(GatewayBuilder::new(GATEWAY, "A"), r#"["in"]"#)
        .topics(&["town"])
        .table("[[retention]]\nkinds = [7]\nmax_age_s = 60\n")
        .env("RUST_LOG", "info,nostr_gateway::pipeline::refusals=debug");
    let mut gateway = builder.start().await;
    let (keys, spammer, now) = (Keys::generate(), Keys::generate(), events::now());
    gateway.command(&["ban", &spammer.public_key().to_hex()]).await.assert_success();
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let event = |kind, tags: &[&[&str]], at| events::event(&keys, kind, "my diary", tags, at);
    let deleted = event(1, &[], now);
    client.publish_accepted(&deleted).await;
    client.publish_accepted(&event(5, &[&["e", &deleted.id.to_hex()]], now)).await;
    client.publish_accepted(&event(0, &[], now)).await;
    let mut forged = event(1, &[], now - 1);
    forged.sig = deleted.sig;
    let cases = [
        (events::note(&keys, "reject:spam"), "blocked: spam", json!(["plugin", "judge", true])),
        (events::note(&keys, "shadow"), "shadow-rejected", json!(["plugin", "judge", true])),
        (events::note(&spammer, "my diary"), "author is banned", json!(["ban", null, false])),
        (event(1, &[], now + 999_999), "in the future", json!(["limit", null, false])),
        (event(1, &[&["-"]], now), "NIP-70", json!(["access", null, false])),
        (event(7, &[], now - 600), "too old", json!(["retention", null, false])),
        (deleted, "by its author", json!(["deleted", null, false])),
        (event(0, &[], now - 9), "newer version", json!(["replaced", null, true])),
        (event(4, &[], now), "restricted", json!(["routing", null, false])),
        (forged, "signature", json!(["invalid", null, false])),
    ];
    for (event, ..) in &cases {
        client.publish(event).await;
    }

    let found = refused(&gateway, &["--since", "24h"]).await;
    assert_eq!(found.len(), cases.len(), "{found:?}");
    for ((event, words, expected), refusal) in cases.iter().rev().zip(&found) {
        assert_eq!(grounds(std::slice::from_ref(refusal), event, words), *expected);
        assert_eq!(refusal["author"], event.pubkey.to_hex());
        assert_eq!(refusal["kind"], event.kind.as_u16());
        assert_eq!(refusal["source"], "client 127.0.0.1");
        assert!((now..=events::now()).contains(&refusal["at"].as_u64().unwrap()));
    }
    let (npub, rejected) = (spammer.public_key().to_bech32().unwrap(), cases[0].0.id);
    assert_eq!(refused(&gateway, &["--author", &npub]).await, found[7..8]);
    assert_eq!(refused(&gateway, &["--id", &rejected.to_bech32().unwrap()]).await, found[9..]);
    assert_eq!(refused(&gateway, &["--cause", "plugin", "--limit", "1"]).await, found[8..9]);
    assert!(refused(&gateway, &["--since", "2200-01-01"]).await.is_empty());
    let text = gateway.command(&["refused"]).await.stdout;
    for part in ["plugin (judge)  blocked: spam", &format!("{npub} (not verified)")] {
        assert!(text.contains(part), "{text}");
    }
    gateway.command(&["refused", "--cause", "mood"]).await.assert_fails(2, &["retention"]);
    gateway.command(&["refused", "--author", "me"]).await.assert_fails(2, &["npub1"]);
    assert_eq!(http::get(&gateway.admin, "/refused").await.status, 404);

    gateway.sigkill().await;
    let lines = gateway.log().into_iter().filter(|line| line.contains("event refused"));
    assert_eq!(lines.count(), cases.len());
    for file in ["refusals.db", "refusals.db-wal"] {
        let bytes = fs::read(gateway.data_dir().join(file)).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("diary"), "content is never stored");
    }
    assert_eq!(refused(&gateway, &[]).await, found);
    let mut gateway = gateway.restart().await;
    assert_eq!(refused(&gateway, &[]).await, found);

    gateway.interrupt().await;
    let gateway = gateway.restart_with(|b| b.set("storage", "max_refusals", "0")).await;
    RawClient::connect(&gateway.url()).await.publish_rejected(&cases[2].0, "blocked").await;
    assert!(gateway.command(&["refused"]).await.stdout.starts_with("refusals are not recorded"));
    assert!(!gateway.data_dir().join("refusals.db").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_record_what_never_reaches_the_pipeline() {
    let gateway = GatewayBuilder::new(GATEWAY, "A")
        .set("relay", "trusted_proxies", r#"["127.0.0.1"]"#)
        .set("access", "read", r#""open""#)
        .set("access", "write", r#""authenticated""#)
        .set("rates", "events_per_minute_per_ip", "1")
        .start()
        .await;
    let (keys, url) = (Keys::generate(), gateway.url());
    let headers = [("X-Forwarded-For", "203.0.113.7")];
    let mut client = RawClient::try_connect_with(&url, &headers).await.unwrap();
    let challenge = client.next_challenge().await;
    let [anonymous, first, second, malformed] =
        ["a", "b", "c", "d"].map(|text| events::note(&keys, text));
    client.publish_rejected(&anonymous, "auth-required").await;
    client.authenticate_with(&keys, &url, &challenge).await;
    client.publish_accepted(&first).await;
    client.publish_rejected(&second, "rate-limited").await;
    let mut value = events::value(&malformed);
    value["tags"] = "my diary".into();
    client.send(&json!(["AUTH", { "id": first.id.to_hex() }])).await;
    client.send(&json!(["EVENT", value])).await;
    client.ok(&malformed.id.to_hex()).await;
    let huge = events::note(&keys, &"x".repeat(2_200_000));
    client.try_send_text(&format!(r#"["EVENT",{}]"#, events::json(&huge))).await;
    client.closed().await;

    let found = refused(&gateway, &[]).await;
    assert_eq!(found.len(), 4, "{found:?}");
    assert_eq!(grounds(&found, &anonymous, "auth-required")[0], "access");
    assert_eq!(grounds(&found, &second, "rate-limited")[0], "limit");
    assert_eq!(grounds(&found, &malformed, "tags")[0], "invalid");
    assert_eq!(grounds(&found, &huge, "relay.max_message_bytes")[0], "limit");
    assert!(found.iter().all(|refusal| refusal["source"] == "client 203.0.113.7"), "{found:?}");
    assert!(!json!(found).to_string().contains("diary"));
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_relays_and_imports_are_named_as_sources() {
    let keys = Keys::generate();
    let [by_peer, by_relay, by_file] =
        ["a", "b", "c"].map(|text| events::note(&keys, &format!("reject:{text}")));
    let relay = ReferenceRelay::start(std::slice::from_ref(&by_relay)).await;
    let peer = GatewayBuilder::new(GATEWAY, "B").topics(&["town"]).start().await;
    RawClient::connect(&peer.topic_url("town")).await.publish_accepted(&by_peer).await;
    let mut gateway = judging(GatewayBuilder::new(GATEWAY, "A"), r#"["in"]"#)
        .topics(&["town"])
        .set("discovery", "peers", &format!("[{:?}]", peer.as_peer().await))
        .upstream("news", &relay.url(), "town")
        .start()
        .await;
    let source = async |gateway: &Gateway, event: &Event| {
        let found = refused(gateway, &["--id", &event.id.to_hex(), "--cause", "plugin"]).await;
        Some(found.first()?["source"].as_str()?.to_owned())
    };
    let from = poll_until("the peer's", SOON, async || source(&gateway, &by_peer).await).await;
    assert_eq!(from, format!("topic town, peer {}", peer.endpoint));
    let from = poll_until("the relay's", SOON, async || source(&gateway, &by_relay).await).await;
    assert!(from.starts_with("relay ws://127.0.0.1:") && from.ends_with("stream news"), "{from}");

    gateway.interrupt().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, events::json(&by_file)).unwrap();
    assert_eq!(gateway.command(&["import", file.path().to_str().unwrap()]).await.code, Some(1));
    assert_eq!(source(&gateway, &by_file).await.unwrap(), "import");
}

#[tokio::test(flavor = "multi_thread")]
async fn held_and_rejected_events_name_their_plugin() {
    let gateway = with_plugin("").start().await;
    let note = events::note(&Keys::generate(), "hold new");
    RawClient::connect(&gateway.topic_url("town")).await.publish_rejected(&note, "blocked").await;
    gateway.command(&["review", "reject", &note.id.to_hex()]).await.assert_success();
    let found = refused(&gateway, &[]).await;
    assert_eq!(grounds(&found, &note, "rejected in review: new"), json!(["review", "ask", true]));
    assert_eq!(grounds(&found[1..], &note, "held for review: new"), json!(["review", "ask", true]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flood_does_not_replace_earlier_refusals() {
    // More than one reply holds, so the command reads several pages.
    let (max, batches) = (5_200, 60);
    let gateway =
        GatewayBuilder::new(GATEWAY, "A").set("storage", "max_refusals", "5200").start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let early = |keys| events::event(&keys, 1, "", &[], events::now() + 999_999);
    let (interesting, spam) = (early(Keys::generate()), early(Keys::generate()));
    client.publish_rejected(&interesting, "invalid").await;
    let frame = format!(r#"["EVENT",{}]"#, events::json(&spam));
    for _ in 0..batches {
        for _ in 0..100 {
            client.send_text(&frame).await;
        }
        for _ in 0..100 {
            client.next_text().await;
        }
    }
    let found = refused(&gateway, &["--limit", "100000"]).await;
    assert!((max..max + 100).contains(&found.len()), "{}", found.len());
    assert_eq!(found.last().unwrap()["id"], interesting.id.to_hex());
    assert!(gateway.command(&["refused"]).await.stdout.ends_with("raise --limit to see them\n"));
}
