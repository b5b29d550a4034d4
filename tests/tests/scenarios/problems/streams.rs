//! Scenes with streams.

use std::time::{Duration, Instant};

use nostr_gateway::pipeline::problems::{ProblemCode, Severity};
use nostr_gateway_tests::{
    Gateway, RawClient, ScriptedRelay,
    events::{event, now},
    poll_until,
    scripted::{OnEvent, OnReq, Script},
};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::{
    owners::follows,
    support::{Clock, Ended, MINUTE, arrives, codes, listed, relay, relay_list, run},
};
use crate::{
    bridge::stream,
    common::{bridge::builder, plugin_host::note, sharing::npub},
};

async fn is_fetched(gateway: &Gateway, event: &Event) {
    let mut client = RawClient::connect(&gateway.url()).await;
    let has_it = async || (client.count(&[json!({"ids": [event.id]})]).await == 1).then_some(());
    poll_until("the stream has brought the event", MINUTE, has_it).await;
}

pub async fn a_stream_gets_its_topic() -> [Ended; 1] {
    let (relay, theirs) = (relay().await, note("about cats"));
    relay.store(&theirs);
    let gateway = builder("A").upstream("pets", &relay.url(), "cats").start().await;
    let mut stopped = listed(&gateway, ProblemCode::StreamStopped, "pets", "not joined").await;
    assert!(stopped.run_command(&gateway).await.contains("not joined"));
    run(&gateway, "topic join cats").await;
    is_fetched(&gateway, &theirs).await;
    [stopped.ends(&gateway).await]
}

pub async fn the_relay_of_a_stream_returns() -> [Ended; 1] {
    let (mut relay, theirs) = (relay().await, note("while it was away"));
    let gateway = builder("A").upstream("bridge", &relay.url(), "town").start().await;
    let is_connected = r#"nostr_gateway_upstream_connected{stream="bridge""#;
    gateway.wait_for_metric(is_connected, 1, MINUTE).await;
    relay.stop();
    relay.store(&theirs);

    let mut away = listed(&gateway, ProblemCode::StreamAway, "bridge", &relay.url()).await;
    assert_eq!(codes(&gateway).await, [ProblemCode::StreamAway]);
    relay.restart().await;
    assert!(away.run_command(&gateway).await.contains(&relay.url()));
    is_fetched(&gateway, &theirs).await;
    [away.ends(&gateway).await]
}

/// The relay stays connected, but closes every subscription and refuses every event.
pub async fn a_membership_is_renewed() -> [Ended; 1] {
    let script = Script {
        req: OnReq::Closed("restricted: your membership has ended".to_owned()),
        event: OnEvent::Refuse("blocked: not a member".to_owned()),
        ..Script::default()
    };
    let (free, paid) = (relay().await, ScriptedRelay::start(script).await);
    let gateway = builder("A")
        .table(&stream("free", &free.url(), "both", ""))
        .table(&stream("paid", &paid.url(), "both", ""))
        .start()
        .await;
    let ours = note("ours");
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&ours).await;
    arrives(&free, &ours).await;

    let mut refused = listed(&gateway, ProblemCode::StreamRefused, "paid", "membership").await;
    assert_eq!(codes(&gateway).await, [ProblemCode::StreamRefused]);
    for (gauge, expected) in [
        (r#"nostr_gateway_problems{code="stream_refused",severity="serious""#, 1),
        (r#"nostr_gateway_upstream_refusing{stream="paid""#, 1),
        (r#"nostr_gateway_upstream_refusing{stream="free""#, 0),
    ] {
        assert_eq!(gateway.metric(gauge).await, expected, "{gauge}");
    }
    assert!(refused.run_command(&gateway).await.contains("membership"));
    paid.change(|script| *script = Script::default());
    let ended = refused.ends(&gateway).await;
    arrives(&paid, &ours).await;
    [ended]
}

/// Each refusal is final, so nothing waits.
pub async fn a_relay_stops_dropping_events() -> [Ended; 2] {
    let refusal = OnEvent::Refuse("pow: difficulty 20 is required".to_owned());
    let relay = ScriptedRelay::start(Script::on_event(refusal)).await;
    let gateway = builder("A").table(&stream("bridge", &relay.url(), "up", "")).start().await;
    let mut client = RawClient::connect(&gateway.topic_url("town")).await;
    for text in ["one", "two", "three"] {
        client.publish_accepted(&note(text)).await;
    }

    let mut refused = listed(&gateway, ProblemCode::StreamRefused, "bridge", "difficulty").await;
    assert!(refused.problem.is_serious());
    refused.run_command(&gateway).await;
    relay.change(|script| script.event = OnEvent::Store);
    client.publish_accepted(&note("four")).await;
    let refused = refused.ends_first(&gateway).await;

    let mut unsent = listed(&gateway, ProblemCode::StreamUnsent, "bridge", "").await;
    unsent.run_command(&gateway).await;
    [refused, unsent.ends(&gateway).await]
}

pub async fn a_single_refused_event_is_a_warning() -> [Ended; 1] {
    let relay = relay().await;
    let builder = builder("A").default_sharing("town");
    let gateway = builder.table(&stream("bridge", &relay.url(), "up", "")).start().await;
    let honest = note("honest");
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&honest).await;
    arrives(&relay, &honest).await;
    relay.change(|script| script.event = OnEvent::Refuse("blocked: spam".to_owned()));
    // A new author's note on `/` is shared some seconds after it is stored, with a second entry in the log.
    let spam = note("spam");
    RawClient::connect(&gateway.url()).await.publish_accepted(&spam).await;

    let mut refused = listed(&gateway, ProblemCode::StreamRefused, "bridge", "spam").await;
    assert_eq!(refused.problem.severity, Severity::Warning);
    assert!(run(&gateway, "waiting").await.contains(&spam.id.to_hex()));
    refused.run_command(&gateway).await;
    relay.change(|script| script.event = OnEvent::Store);
    arrives(&relay, &spam).await;
    [refused.ends(&gateway).await]
}

pub async fn a_crowded_second_is_dismissed() -> [Ended; 1] {
    let (keys, second) = (Keys::generate(), now() - 8_000);
    let note = |n: u64, at: u64| event(&keys, 1, &n.to_string(), &[], at);
    let around = (1..60).flat_map(|n| [note(n, second - n), note(n, second + n)]);
    let all = Vec::from_iter(around.chain((0..80).map(|n| note(n, second))));
    let relay =
        ScriptedRelay::with_events(Script { max_limit: 50, ..Script::default() }, &all).await;
    let gateway = builder("A").upstream("bridge", &relay.url(), "town").start().await;

    let mut gap = listed(&gateway, ProblemCode::StreamIncomplete, "bridge", "one second").await;
    assert_eq!((gap.problem.severity, gap.problem.is_dismissible), (Severity::Warning, true));
    gap.run_command(&gateway).await;
    [gap.ends(&gateway).await]
}

pub async fn a_rate_limit_ends() -> [Ended; 1] {
    let limited = OnEvent::RateLimitedUntil(Instant::now() + Duration::from_secs(3_600));
    let relay = ScriptedRelay::start(Script::on_event(limited)).await;
    let (builder, clock) = Clock::with_timers(builder("A"));
    let gateway = builder.table(&stream("bridge", &relay.url(), "up", "")).start().await;
    let ours = note("ours");
    RawClient::connect(&gateway.topic_url("town")).await.publish_accepted(&ours).await;
    let is_offered = async || (relay.counts().verb("EVENT") > 0).then_some(());
    poll_until("the relay was offered the event", MINUTE, is_offered).await;
    assert_eq!(codes(&gateway).await, []);
    clock.set_ahead(600);

    let mut lagging = listed(&gateway, ProblemCode::StreamLagging, "bridge", "rate limit").await;
    lagging.run_command(&gateway).await;
    relay.change(|script| script.event = OnEvent::Store);
    arrives(&relay, &ours).await;
    [lagging.ends(&gateway).await]
}

pub async fn a_timeline_gets_its_follow_list() -> [Ended; 1] {
    let (empty, own, owner) = (relay().await, relay().await, Keys::generate());
    let list = follows(&owner, 1, now() - 60);
    own.store(&list);
    own.store(&relay_list(&owner, &[&own]));
    let gateway = builder("A").start().await;
    let on = format!("timeline on {} --allow-private-relays --relay", npub(&owner));
    run(&gateway, &format!("{on} {}", empty.url())).await;

    let mut missing = listed(&gateway, ProblemCode::FollowListMissing, "timeline", "1 key").await;
    assert!(run(&gateway, "timeline status").await.contains("follow_list_missing"));
    missing.run_command(&gateway).await;
    run(&gateway, &format!("{on} {}", own.url())).await;
    is_fetched(&gateway, &list).await;
    [missing.ends(&gateway).await]
}
