//! Tests that a stream is `live` only while its subscriptions can bring events.

use std::time::Duration;

use nostr_gateway_pipeline::problems::{Problem, ProblemCode, ProblemSource};
use nostr_sdk::Keys;
use serde_json::json;
use tokio::time::sleep;

use super::{
    Gateway, Relay,
    context::{Thread, aged, answer, bridge},
    events, notes,
    scripted::{Document, Habits, Script},
    stream,
};

const MINUTE: Duration = Duration::from_secs(60);

async fn only_problem(gateway: &Gateway) -> Problem {
    let mut problems = gateway.streams.problems().await.unwrap();
    assert_eq!(problems.len(), 1, "{problems:?}");
    problems.remove(0)
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_subscription_is_repaired_and_its_events_are_fetched() {
    for limits in [json!({}), json!({"max_subscriptions": 1})] {
        let gateway = Gateway::start().await;
        let mut all = notes(3, events::now() - 10_000);
        let relay = Relay::new(Script::default().limits(limits), &all);
        gateway.apply(&[stream("s", &relay, json!({}))]).await;
        sleep(60 * MINUTE).await;

        relay.forget_subscriptions();
        sleep(MINUTE).await;
        all.push(events::note(&Keys::generate(), "missed"));
        relay.publish(all.last().unwrap());
        sleep(6 * MINUTE).await;
        assert_eq!(gateway.count_stored(&all).await, all.len());

        all.push(events::note(&Keys::generate(), "live again"));
        relay.publish(all.last().unwrap());
        sleep(Duration::from_secs(1)).await;
        assert_eq!(gateway.count_stored(&all).await, all.len());
        assert_eq!(relay.counts().connections, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_forgets_every_subscription_is_a_problem_until_an_event_comes_live() {
    let (gateway, author) = (Gateway::start().await, Keys::generate());
    let mut all = notes(3, events::now() - 10_000);
    let relay = Relay::new(Script::default(), &all);
    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;
    sleep(60 * MINUTE).await;

    for _ in 0..3 {
        assert_eq!(gateway.streams.problems().await.unwrap(), []);
        relay.forget_subscriptions();
        sleep(Duration::from_secs(5)).await;
        all.push(events::note(&author, "missed"));
        relay.publish(all.last().unwrap());
        sleep(20 * MINUTE).await;
        assert_eq!(gateway.count_stored(&all).await, all.len());
    }
    let problem = only_problem(&gateway).await;
    assert!(!problem.is_serious() && problem.effect.contains("come late"), "{problem:?}");

    relay.publish(&events::note(&author, "live again"));
    sleep(Duration::from_secs(1)).await;
    assert_eq!(gateway.streams.problems().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn late_events_of_a_forgotten_subscription_are_fetched() {
    const HOUR_S: u64 = 3_600;
    // The ages of the relay's newest event and of the late one, and the minutes until that one is here.
    for (kind, newest_s, late_s, minutes) in [
        (1, 3 * HOUR_S, HOUR_S, 6),
        (1, 0, 2 * HOUR_S, 1_440),
        (1_059, 45 * HOUR_S, 40 * HOUR_S, 6),
        (1_059, 0, 40 * HOUR_S, 1_440),
    ] {
        let (gateway, author) = (Gateway::start().await, Keys::generate());
        let mut all = vec![aged(&author, kind, &[], newest_s)];
        let relay = Relay::new(Script::default(), &all);
        let settings = json!({"filter": {"kinds": [kind]}, "topics": [], "local": true});
        gateway.apply(&[stream("s", &relay, settings)]).await;
        sleep(60 * MINUTE).await;

        relay.forget_subscriptions();
        all.push(aged(&author, kind, &[], late_s));
        relay.publish(all.last().unwrap());
        sleep(6 * MINUTE).await;

        // No test has found an event of this time.
        all.push(aged(&author, kind, &[], 99 * HOUR_S));
        relay.publish(all.last().unwrap());
        sleep((minutes - 5) * MINUTE).await;
        let status = gateway.status("s");
        assert_eq!(status["new"], all.len(), "kind {kind}, {late_s} s late: {status}");
        gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_test_that_the_read_budget_has_cut_proves_nothing() {
    let (gateway, author) = (Gateway::start().await, Keys::generate());
    let mut all = vec![aged(&author, 1, &[], 3_600)];
    let script =
        Script { document: Document::Json(json!({"software": "strfry"})), ..Script::default() };
    let relay = Relay::new(script, &all);
    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;
    sleep(60 * MINUTE).await;

    // The budget has room for the first note, but not for this one.
    relay.forget_subscriptions();
    relay.change(|script| script.habits.read_budget = Some(3_000));
    all.push(events::note(&author, &"x".repeat(5_000)));
    relay.publish(&all[1]);
    sleep(8 * 60 * MINUTE).await;

    relay.change(|script| script.habits.read_budget = None);
    sleep(20 * MINUTE).await;
    assert_eq!(gateway.count_stored(&all).await, all.len());
}

#[tokio::test(start_paused = true)]
async fn forgotten_subscriptions_for_context_are_repaired() {
    let gateway = Gateway::start().await;
    let thread = Thread::new(3_600);
    let mut all = thread.wanted();
    let relay = Relay::new(Script::default(), &all);
    gateway.apply(&[bridge(&relay, json!({}))]).await;
    sleep(60 * MINUTE).await;

    relay.forget_subscriptions();
    for _ in 0..2 {
        sleep(Duration::from_secs(5)).await;
        all.push(answer(&Keys::generate(), 1, &thread.note, 0));
        relay.publish(all.last().unwrap());
    }
    sleep(6 * MINUTE).await;
    assert_eq!(gateway.count_stored(&all).await, all.len());
}

#[tokio::test(start_paused = true)]
async fn a_quiet_relay_is_no_problem_and_gets_few_requests() {
    let gateway = Gateway::start().await;
    let relay = Relay::new(Script::default(), &notes(3, events::now() - 10_000));
    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;
    sleep(60 * MINUTE).await;

    let before = relay.counts().verb("REQ");
    sleep(60 * MINUTE).await;
    let requests = relay.counts().verb("REQ") - before;
    // Every five minutes: the test, its evidence, and the new subscription.
    assert!((12..=36).contains(&requests), "{requests}");
    assert_eq!(gateway.status("s")["relays"][0]["state"], "live");
    assert_eq!(gateway.streams.problems().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn an_ignored_filter_is_a_serious_problem_until_the_relay_serves_it() {
    for filter in [json!({"kinds": [1]}), json!({})] {
        let gateway = Gateway::start().await;
        let mut all = notes(3, events::now() - 10_000);
        let habits = Habits { limits_scrapers: true, ..Habits::default() };
        let relay = Relay::new(Script { habits, ..Script::default() }, &all);
        gateway.apply(&[stream("s", &relay, json!({"filter": filter, "direction": "both"}))]).await;
        sleep(Duration::from_secs(5)).await;
        all.push(events::note(&Keys::generate(), "ours"));
        gateway.publish(&all[3..]).await;

        sleep(MINUTE).await;
        let problem = only_problem(&gateway).await;
        assert!(problem.code == ProblemCode::StreamRefused && problem.is_serious(), "{problem:?}");
        assert!(problem.effect.contains("two of kinds, authors and tags"), "{problem}");

        relay.change(|script| script.habits.limits_scrapers = false);
        sleep(6 * MINUTE).await;
        gateway.has_exactly("town", &all).await;
        assert_eq!(gateway.streams.problems().await.unwrap(), []);
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_serves_only_deletions_is_a_serious_problem_in_its_own_words() {
    let gateway = Gateway::start().await;
    let habits = Habits { restricted_kind: Some(1), ..Habits::default() };
    let relay = Relay::new(Script { habits, ..Script::default() }, &[]);
    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;

    sleep(MINUTE).await;
    let problem = only_problem(&gateway).await;
    assert!(problem.is_serious() && problem.effect.contains("sign in first"), "{problem:?}");
    assert_eq!(gateway.status("s")["relays"][0]["learned_limits"], json!({}));
}
