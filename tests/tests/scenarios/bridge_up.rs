//! Tests publishing to relays: events are queued while a relay is down, and rejections are shown.

use std::time::Duration;

use nostr_gateway_tests::{
    Gateway, RawClient, ScriptedRelay, events, poll_until, report,
    scripted::{OnEvent, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::Value;

use crate::{
    bridge::{settled, stream},
    common::bridge::{FLOW, builder, shown},
};

/// Publishing is finished when nothing was sent for this long.
const QUIET: Duration = Duration::from_secs(4);

async fn publish(gateway: &Gateway, count: usize, word: &str) -> Vec<Event> {
    let keys = Keys::generate();
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let mut published = Vec::new();
    for n in 0..count {
        let event = events::note(&keys, &format!("{word} {n}"));
        client.publish_accepted(&event).await;
        published.push(event);
    }
    published
}

fn up(shown: &(Value, Value)) -> &Value {
    let up = &shown.1["up"];
    assert!(up.is_object(), "{}", shown.0);
    up
}

/// Events published while the relay is down are sent later, even after restarts, and only once.
#[tokio::test(flavor = "multi_thread")]
async fn events_published_while_the_relay_is_down_arrive_later() {
    let mut relay = ScriptedRelay::start(Script::default()).await;
    relay.stop();
    let table = stream("s", &relay.url(), "up", "");
    let mut gateway = builder("A").table(&table).start().await;
    let mut all = publish(&gateway, 150, "the relay was never there").await;
    let pending = poll_until("pending events are shown", FLOW, async || {
        let shown = shown(&gateway, "s").await;
        up(&shown)["waiting"].as_u64().filter(|pending| *pending >= 150)
    })
    .await;
    assert_eq!(pending, 150);
    let lag = "nostr_gateway_upstream_lag_seconds{stream=\"s\"";
    gateway.wait_for_metric(lag, 1, FLOW).await;
    let away = shown(&gateway, "s").await;
    assert!(up(&away)["lag_s"].as_u64().is_some_and(|seconds| seconds >= 1), "{}", away.0);
    assert_eq!(up(&away)["state"], "away", "{}", away.0);
    gateway.interrupt().await;
    gateway = gateway.restart().await;
    all.extend(publish(&gateway, 50, "the gateway was restarted").await);
    relay.restart().await;
    poll_until("all of it at the relay", FLOW, async || {
        (relay.ids().len() >= all.len()).then_some(())
    })
    .await;
    // The relay stops during the transfer, and the gateway is killed.
    let before = relay.counts();
    relay.stop();
    all.extend(publish(&gateway, 100, "and away again").await);
    gateway.sigkill().await;
    gateway = gateway.restart().await;
    all.extend(publish(&gateway, 20, "killed meanwhile").await);
    relay.restart().await;
    poll_until("the rest at the relay", FLOW, async || {
        (relay.ids().len() >= all.len()).then_some(())
    })
    .await;
    assert_eq!(relay.ids(), events::ids(&all));
    let sent = settled("up", QUIET, async || relay.counts().verb("EVENT")).await;
    report(&format!("{} events went up in {sent} messages", all.len()));
    // A kill may lose the last seconds of the cursor, so events sent since then are sent again.
    assert!(sent <= all.len() as u64 + before.verb("EVENT"), "{sent} messages");
    let shown = shown(&gateway, "s").await;
    assert_eq!(up(&shown)["waiting"], 0, "{}", shown.0);
    assert_eq!(up(&shown)["lag_s"], 0, "{}", shown.0);
    assert_eq!(gateway.metric(lag).await, 0);
    assert!(shown.0["sent"].as_u64().is_some_and(|sent| sent >= 120), "{}", shown.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn upstream_show_prints_the_reason_of_a_rejected_event() {
    const REASON: &str = "invalid: too new";
    let relay = ScriptedRelay::start(Script::on_event(OnEvent::Refuse(REASON.to_owned()))).await;
    let gateway = builder("A").table(&stream("s", &relay.url(), "up", "")).start().await;
    publish(&gateway, 1, "up").await;
    // The reasons are saved every few seconds.
    poll_until("the rejected event is listed", FLOW, async || {
        shown(&gateway, "s").await.0["dropped"].to_string().contains(REASON).then_some(())
    })
    .await;
    let output = gateway.command(&["upstream", "show", "s"]).await.stdout;
    assert!(output.contains(REASON), "{output}");
}

/// A relay that rejects everything gets no events for a while, and its reason is shown.
#[tokio::test(flavor = "multi_thread")]
async fn publishing_pauses_when_a_relay_rejects_everything() {
    let refuse = OnEvent::Refuse("blocked: nobody writes here".to_owned());
    let relay = ScriptedRelay::start(Script::on_event(refuse)).await;
    let gateway = builder("A").table(&stream("s", &relay.url(), "up", "")).start().await;
    publish(&gateway, 300, "up").await;
    let reason = poll_until("the pause is shown", FLOW, async || {
        let shown = shown(&gateway, "s").await;
        let up = up(&shown);
        (up["state"] == "paused").then(|| up["reason"].as_str().unwrap_or_default().to_owned())
    })
    .await;
    assert!(reason.contains("nobody writes here"), "{reason}");
    let status = gateway.status().await["upstreams"].to_string();
    assert!(status.contains("nobody writes here"), "{status}");
    for command in [&["status"][..], &["upstream", "list"]] {
        poll_until("the text output shows the reason", FLOW, async || {
            let output = gateway.command(command).await.stdout;
            output.contains("running; a relay is paused: blocked: nobody writes here").then_some(())
        })
        .await;
    }
}
