//! Tests replicas with the settings that 0.4.0 has needed.

use std::time::Instant;

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, median, poll_until, report};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::{NAME, RELEASED_SETTINGS, SOON};
use crate::GATEWAY;

const PAGE: &str = "https://client.example.org";

async fn start(name: &str, command: &[&str]) -> Gateway {
    let builder = GatewayBuilder::new(GATEWAY, name).table(RELEASED_SETTINGS).set(
        "relay",
        "url",
        &format!("{NAME:?}"),
    );
    let gateway = builder.unset("topics", "join").unset("topics", "default").start().await;
    gateway.command(command).await.assert_success();
    gateway
}

/// Waits until a client that is not trusted gets exactly these events.
async fn answers(gateway: &Gateway, reader: &Keys, expected: &[Event]) {
    let mut client = RawClient::connect_from_page(&gateway.url(), PAGE).await;
    client.authenticate(reader, &gateway.url()).await;
    poll_until("it gives the same answer", SOON, async || {
        let mut ids = client.stored_ids(&[json!({})]).await;
        ids.sort();
        (ids == events::ids(expected)).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_gateways_give_the_same_answers() {
    let mut a = start("A", &["topic", "create", "replicas", "--private"]).await;
    let invite = a.command(&["topic", "invite", "replicas"]).await.stdout;
    let b = start("B", &["topic", "join", invite.trim()]).await;
    b.wait_for_neighbors("replicas", 1, SOON).await;

    let keys = Keys::generate();
    let mut writer = RawClient::connect_from_page(&a.url(), PAGE).await;
    let mut reader = RawClient::connect_from_page(&b.url(), PAGE).await;
    reader.req("live", &[json!({"kinds": [1]})]).await;
    let (mut all, mut delays) = (Vec::new(), Vec::new());
    for number in 0..20 {
        let (note, sent) = (events::note(&keys, &format!("note {number}")), Instant::now());
        writer.publish_accepted(&note).await;
        assert_eq!(reader.live("live").await, events::value(&note));
        delays.push(sent.elapsed());
        all.push(note);
    }
    writer.authenticate(&keys, &a.url()).await;
    let deleted = all.remove(0).id.to_hex();
    for event in [
        events::event(&keys, 5, "", &[&["e", &deleted]], events::now()),
        events::event(&keys, 0, "{}", &[], events::now() - 1_000_000),
        events::wrap_for(&keys),
        events::event(&keys, 1, "protected", &[&["-"]], events::now()),
    ] {
        writer.publish_accepted(&event).await;
        all.push(event);
    }
    answers(&b, &keys, &all).await;

    let added = Instant::now();
    let c = start("C", &["topic", "join", invite.trim()]).await;
    answers(&c, &keys, &all).await;
    let added = added.elapsed();
    c.wait_for_neighbors("replicas", 2, SOON).await;
    a.log_line(SOON, |line| line.contains("saved a neighbor")).await;
    a.sigkill().await;
    let lost = Instant::now();
    all.push(events::note(&keys, "after a loss"));
    RawClient::connect_from_page(&c.url(), PAGE).await.publish_accepted(&all[all.len() - 1]).await;
    answers(&b, &keys, &all).await;
    let (delay, lost) = (median(&delays), lost.elapsed());
    report(&format!(
        "three gateways: a note takes {delay:.1?}, a new one {added:.1?}, after a loss {lost:.1?}"
    ));
    let a = a.restart().await;
    answers(&a, &keys, &all).await;

    let vanish = events::event(&keys, 62, "", &[&["relay", NAME]], events::now());
    RawClient::connect_from_page(&c.url(), PAGE).await.publish_accepted(&vanish).await;
    answers(&a, &keys, &[vanish]).await;
}
