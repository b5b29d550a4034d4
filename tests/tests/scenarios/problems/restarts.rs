//! Tests that a restart neither hides a problem nor makes it new.

use nostr_gateway::pipeline::problems::ProblemCode;
use nostr_gateway_tests::{
    ScriptedRelay,
    events::{event, now},
    scripted::{OnReq, Script},
};
use nostr_sdk::Keys;
use serde_json::Value;

use super::support::{MINUTE, codes, listed, relay, stopped_relay};
use crate::common::bridge::builder;

#[tokio::test(flavor = "multi_thread")]
async fn a_problem_keeps_its_age_and_fails_the_first_check() {
    let mut relay = stopped_relay().await;
    let mut gateway = builder("A").upstream("bridge", &relay.url(), "town").start().await;
    let before = listed(&gateway, ProblemCode::StreamAway, "bridge", &relay.url()).await;
    gateway.interrupt().await;

    let mut gateway = gateway.restart().await;
    let check = gateway.command(&["status", "--check", "--json"]).await;
    let status: Value = serde_json::from_str(&check.stdout).unwrap();
    assert_eq!(check.code, Some(1), "{status}");
    assert_eq!(status["problems"][0]["since"], before.problem.since);
    gateway.interrupt().await;

    // One that has ended during the stop does not return.
    relay.restart().await;
    gateway.restart().await.command(&["status", "--check"]).await.assert_success();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_check_after_a_first_start_waits_for_the_relays() {
    let refusal = Script::on_req(OnReq::Closed("restricted: members only".to_owned()));
    for (relay, code) in [(relay().await, 0), (ScriptedRelay::start(refusal).await, 1)] {
        let gateway = builder("A").upstream("bridge", &relay.url(), "town").start().await;
        let check = gateway.command(&["status", "--check"]).await;
        assert_eq!(check.code, Some(code), "{check:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dismissed_problem_stays_dismissed() {
    let (keys, second) = (Keys::generate(), now() - 8_000);
    let note = |n: u64, at: u64| event(&keys, 1, &n.to_string(), &[], at);
    let around = (1..60).flat_map(|n| [note(n, second - n), note(n, second + n)]);
    let all = Vec::from_iter(around.chain((0..80).map(|n| note(n, second))));
    let script = Script { max_limit: 50, ..Script::default() };
    let relay = ScriptedRelay::with_events(script, &all).await;
    let mut gateway = builder("A").upstream("bridge", &relay.url(), "town").start().await;
    let mut gap = listed(&gateway, ProblemCode::StreamIncomplete, "bridge", "one second").await;
    gap.run_command(&gateway).await;
    gateway.interrupt().await;

    let gateway = gateway.restart().await;
    let has_read = |stream: &Value| stream["relays"][0]["catch_up"]["completed_at"].is_u64();
    gateway.wait_for_stream("bridge", "it has looked back", MINUTE, has_read).await;
    assert_eq!(codes(&gateway).await, []);
}
