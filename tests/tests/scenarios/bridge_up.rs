//! Tests publishing to relays: events are queued while a relay is down, and rejections are shown.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use nostr_gateway_tests::{
    Gateway, RawClient, ScriptedRelay, events, poll_until, report,
    scripted::{Auth, OnEvent, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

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
    let waiting = poll_until("pending events are shown", FLOW, async || {
        let shown = shown(&gateway, "s").await;
        up(&shown)["waiting"].as_u64().filter(|waiting| *waiting >= 150)
    })
    .await;
    assert_eq!(waiting, 150);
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

/// `rates` limits both directions without losing events.
#[tokio::test(flavor = "multi_thread")]
async fn stream_rates_limit_both_directions() {
    const EVENTS: usize = 60;
    let theirs = Keys::generate();
    let then = events::now() - 1_000;
    let held: Vec<Event> = (0..EVENTS as u64)
        .map(|n| events::event(&theirs, 1, &format!("theirs {n}"), &[], then - n))
        .collect();
    let relay = ScriptedRelay::holding(Script::default(), &held).await;
    let more = "rates = { up_events_per_s = 10, down_events_per_s = 10 }";
    let gateway = builder("A").table(&stream("s", &relay.url(), "both", more)).start().await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    let filter = json!({"authors": [theirs.public_key().to_hex()]});
    let down = paced(EVENTS, async || client.count(std::slice::from_ref(&filter)).await as usize);
    let up = paced(EVENTS, async || relay.counts().events.len());
    let (down, up, _) = tokio::join!(down, up, publish(&gateway, EVENTS, "ours"));
    report(&format!("{EVENTS} events at 10 a second: down in {down:?}, up in {up:?}"));
    assert_eq!(relay.counts().verb("EVENT"), EVENTS as u64);
}

/// Waits until `wanted` events have arrived, at most ten per second. Returns the time it took.
async fn paced(wanted: usize, mut number: impl AsyncFnMut() -> usize) -> Duration {
    let began = Instant::now();
    let mut looks: Vec<(Duration, usize)> = Vec::new();
    poll_until("all of it", FLOW, async || {
        let before = began.elapsed();
        let now = number().await;
        let after = began.elapsed();
        for (then, earlier) in &looks {
            // Allows for a burst of one second, and for a few events in flight.
            let most = 10.0 * (after - *then).as_secs_f64() + 15.0;
            let new = now - earlier;
            assert!(new as f64 <= most, "{new} events from {then:?} to {after:?}");
        }
        looks.push((before, now));
        (now >= wanted).then_some(())
    })
    .await;
    began.elapsed()
}

/// Events that are deleted or expire while the relay is unreachable are not sent.
#[tokio::test(flavor = "multi_thread")]
async fn deleted_and_expired_events_are_not_sent() {
    let mut relay = ScriptedRelay::start(Script::default()).await;
    relay.stop();
    let gateway = builder("A").table(&stream("s", &relay.url(), "up", "")).start().await;
    let keys = Keys::generate();
    let now = events::now();
    let soon = now + 6;
    let until = soon.to_string();
    let expiring = events::event(&keys, 1, "soon gone", &[&["expiration", &until]], now);
    let deleted = events::note(&keys, "a mistake");
    let kept = events::note(&keys, "for good");
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for event in [&expiring, &deleted, &kept] {
        client.publish_accepted(event).await;
    }
    // All events are queued, and one has expired.
    poll_until("it has expired", FLOW, async || (events::now() > soon).then_some(())).await;
    let id = deleted.id.to_hex();
    let deletion = events::event(&keys, 5, "", &[&["e", &id], &["k", "1"]], events::now());
    client.publish_accepted(&deletion).await;
    relay.restart().await;
    poll_until("the rest at the relay", FLOW, async || {
        (relay.ids() == events::ids([&kept, &deletion])).then_some(())
    })
    .await;
    let sent = settled("up", QUIET, async || relay.counts().verb("EVENT")).await;
    assert_eq!(sent, 2);
    assert_eq!(up(&shown(&gateway, "s").await)["waiting"], 0);

    // A paused stream shows its pending events.
    gateway.command(&["upstream", "pause", "s"]).await.assert_success();
    publish(&gateway, 3, "while it is paused").await;
    let paused = gateway.command(&["upstream", "show", "s", "--json"]).await.json();
    assert_eq!(paused["state"], "paused", "{paused}");
    assert_eq!(paused["waiting"], 3, "{paused}");
}

/// Tests `OK false` with each prefix, repeated OKs and missing OKs.
#[tokio::test(flavor = "multi_thread")]
async fn each_kind_of_rejection_is_handled() {
    const EVENTS: u64 = 12;
    /// Longer than the delay before the third attempt.
    const QUIET: Duration = Duration::from_secs(12);
    let refuse = |reason: &str| Script::on_event(OnEvent::Refuse(reason.to_owned()));
    let asking = Auth { to_write: true, to_read: false };
    let cases = [
        ("blocked", refuse("blocked: not here")),
        ("invalid", refuse("invalid: too new")),
        ("restricted", refuse("restricted: members only")),
        ("pow", refuse("pow: 30 bits at least")),
        ("unprefixed", refuse("I do not like it")),
        ("error", refuse("error: the disk is full")),
        ("duplicate", Script::on_event(OnEvent::Duplicate)),
        ("false-duplicate", refuse("duplicate: have it")),
        ("thrice", Script::on_event(OnEvent::Thrice)),
        ("silent", Script::on_event(OnEvent::Silence)),
        ("limited", Script::default()),
        ("auth", Script { auth: asking, ..Script::default() }),
        ("no-auth", Script { auth: asking, ..Script::default() }),
    ];
    let mut gateway = builder("A");
    let mut relays = Vec::new();
    for (name, script) in &cases {
        let relay = ScriptedRelay::start(script.clone()).await;
        let more = if *name == "auth" { "auth = true" } else { "" };
        gateway = gateway.table(&stream(name, &relay.url(), "up", more));
        relays.push(relay);
    }
    let gateway = gateway.start().await;
    let of = |wanted: &str| {
        let at = cases.iter().position(|(name, _)| *name == wanted).unwrap();
        &relays[at]
    };
    let end = Instant::now() + Duration::from_secs(12);
    of("limited").change(|script| script.event = OnEvent::RateLimitedUntil(end));
    let all = publish(&gateway, EVENTS as usize, "up").await;
    // Accepted events arrive, also after the rate limit and after authentication.
    for name in ["thrice", "silent", "limited", "auth"] {
        let relay = of(name);
        poll_until(&format!("all of it at {name}"), FLOW, async || {
            (relay.ids() == events::ids(&all)).then_some(())
        })
        .await;
    }
    let auth = of("auth").counts();
    assert!(auth.wrong_auths.is_empty() && !auth.authenticated.is_empty(), "{auth:?}");
    // Authentication reveals the gateway's key, so it needs permission.
    assert_eq!(of("no-auth").counts().verb("AUTH"), 0);

    // Events that are rejected for good are dropped, and the relay's reason is shown.
    for name in ["blocked", "invalid", "restricted", "pow", "unprefixed"] {
        let reason = match &cases.iter().find(|case| case.0 == name).unwrap().1.event {
            OnEvent::Refuse(reason) => reason.clone(),
            _ => unreachable!("these refuse"),
        };
        let told = poll_until(&format!("{name} is shown"), FLOW, async || {
            let (stream, _) = shown(&gateway, name).await;
            stream.to_string().contains(&reason).then_some(stream)
        })
        .await;
        report(&format!("{name}: {}", told["relays"][0]["up"]));
    }
    for name in ["duplicate", "false-duplicate"] {
        poll_until(&format!("{name} is a success"), FLOW, async || {
            let shown = shown(&gateway, name).await;
            let up = up(&shown);
            let is_empty = up["refused"].as_object().is_none_or(serde_json::Map::is_empty);
            (up["waiting"] == 0 && is_empty).then_some(())
        })
        .await;
    }
    // Errors are retried, but only a few times.
    let rests = cases
        .iter()
        .zip(&relays)
        .map(|((name, _), relay)| settled(name, QUIET, async move || relay.counts().verb("EVENT")));
    let sent = join_all(rests).await;
    for ((name, _), sent) in cases.iter().zip(sent) {
        let most = match *name {
            "error" => EVENTS * 6,
            // The first events are sent again.
            "limited" | "silent" => EVENTS * 4,
            "auth" => EVENTS * 2,
            "no-auth" => EVENTS * 2,
            _ => EVENTS,
        };
        report(&format!("{name}: {sent} messages for {EVENTS} events"));
        assert!(sent <= most, "{name}: {sent} messages for {EVENTS} events");
        let connections = of(name).counts().connections;
        assert!(connections <= 12, "{name}: {connections}");
    }
    for name in ["error", "limited"] {
        assert!(of(name).counts().verb("EVENT") > EVENTS, "{name} is tried again");
    }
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
    let sent = settled("up", QUIET, async || relay.counts().verb("EVENT")).await;
    report(&format!("paused after {sent} of 300: {reason}"));
    assert!(sent < 200, "{sent} were sent to a relay that takes nothing");
    let status = gateway.status().await["upstreams"].to_string();
    assert!(status.contains("nobody writes here"), "{status}");
    for command in [&["status"][..], &["upstream", "list"]] {
        poll_until("the text output shows the reason", FLOW, async || {
            let told = gateway.command(command).await.stdout;
            told.contains("running; a relay is paused: blocked: nobody writes here").then_some(())
        })
        .await;
    }
}
