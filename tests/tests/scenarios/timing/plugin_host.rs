//! Timing tests of plugins in the running gateway.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use nostr_gateway_tests::{Gateway, RawClient, events, median, poll_until, report};
use nostr_sdk::{Event, Keys};

use super::checks_goals;
use crate::common::plugin_host::{SOON, builder, fixture, note};

/// Publishes an event, and meanwhile notes of another client until the event is answered. Returns the answer,
/// and how long each of these notes took.
async fn meanwhile(
    bad: &mut RawClient,
    event: &Event,
    good: &mut RawClient,
) -> ((bool, String), Vec<Duration>) {
    let is_answered = Cell::new(false);
    bad.send_event(event).await;
    let id = event.id.to_hex();
    let answer = async {
        let answer = bad.ok(&id).await;
        is_answered.set(true);
        answer
    };
    let others = async {
        let mut took = Vec::new();
        loop {
            let began = Instant::now();
            good.publish_accepted(&note("meanwhile")).await;
            if is_answered.get() {
                return took;
            }
            took.push(began.elapsed());
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::join!(answer, others)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an optimized build and an idle machine: just timing"]
async fn speed_goal_flooding_the_kv_store_does_not_delay_others() {
    let capabilities = "capabilities = [\"log\", \"kv\", \"lookup\"]\n[applies_to]\nkinds = [7]";
    let gateway =
        fixture(builder("A"), "fixtures-store", "event-filter", capabilities).start().await;
    let mut bad = RawClient::connect(&gateway.url()).await;
    let mut good = RawClient::connect(&gateway.url()).await;
    // One thread is busy for a second; the others continue to store events.
    let flood = events::event(&Keys::generate(), 7, "flood", &[], events::now());
    let (answer, beside) = meanwhile(&mut bad, &flood, &mut good).await;
    assert_eq!(answer, (false, "error: plugin fixtures-store failed".to_owned()));
    assert!(beside.len() >= 10, "other events during the call: {beside:?}");
    let bytes = "nostr_gateway_plugin_kv_bytes{plugin=\"fixtures-store\"}";
    gateway.wait_for_metric(bytes, 100_000, SOON).await;
    assert!(gateway.metric(bytes).await <= 1_048_576);
}

/// The rows read by a lookup and by a call are limited, and endless lookups end with the call's time limit.
#[tokio::test(flavor = "multi_thread")]
async fn endless_lookups_do_not_delay_others() {
    let manifest = "capabilities = [\"log\", \"kv\", \"lookup\"]\n[applies_to]\nkinds = [7]";
    let gateway = fixture(builder("A"), "fixtures-store", "event-filter", manifest).start().await;
    let author = Keys::generate();
    let mut good = RawClient::connect(&gateway.url()).await;
    for n in 0..300 {
        good.publish_accepted(&events::event(&author, 1, &format!("{n}"), &[], events::now() - n))
            .await;
    }
    let asks = |more: &str| {
        let content = format!("asks {}{more}", author.public_key().to_hex());
        events::event(&Keys::generate(), 7, &content, &[], events::now())
    };
    // Each lookup counts 300 events, and a call may read 5000 rows.
    let mut bad = RawClient::connect(&gateway.url()).await;
    let (answered, said) = poll_until("it is answered in time", SOON, async || {
        let (_, said) = bad.publish(&asks(" 100")).await;
        let words: Vec<&str> = said.trim_start_matches("blocked: ").split([' ', ',']).collect();
        let answered: u32 = words[0].parse().expect(&said);
        (answered > 0).then_some((answered, said))
    })
    .await;
    assert!(answered <= 16, "{said}");
    assert!(said.ends_with(&format!("{} refused", 100 - answered)), "{said}");

    let mut took = Vec::new();
    for _ in 0..2 {
        let (answer, beside) = meanwhile(&mut bad, &asks(""), &mut good).await;
        assert_eq!(answer, (false, "error: plugin fixtures-store failed".to_owned()));
        goal!(beside.len() >= 10, "{beside:?}");
        took.extend(beside);
        gateway.log_line(SOON, |line| line.contains("it ran longer than 1000 ms")).await;
        // A second failure in a row would suspend the plugin briefly.
        let again = events::event(&Keys::generate(), 7, "get x", &[], events::now());
        assert_eq!(bad.publish(&again).await.1, "blocked: None");
    }
    // On a busy machine, there may be no sample.
    if checks_goals() {
        report(&format!(
            "OKs for other clients during endless lookups: {}, {:?} each",
            took.len(),
            median(&took)
        ));
    }
    // Waiting for the plugin would take about a second.
    goal!(median(&took) < Duration::from_millis(500), "{took:?}");
}

/// Each plugin is stopped at its limit, the reason is logged, and other clients do not wait.
#[tokio::test(flavor = "multi_thread")]
async fn misbehaving_plugins_are_stopped_and_do_not_delay_others() {
    let manifest = "capabilities = [\"log\", \"config\", \"clock\"]\n\
                    [applies_to]\nkinds = [7]";
    let gateway = fixture(builder("A"), "fixtures", "event-filter", manifest).start().await;
    let mut bad = RawClient::connect(&gateway.url()).await;
    others_beside_hostile_plugins(&gateway, &mut bad).await;
    // Excess log lines are dropped, and the event is accepted.
    bad.publish_accepted(&reaction("flood:very loud")).await;
    gateway.log_line(SOON, |line| line.contains("very loud")).await;
    let lines = gateway.log().iter().filter(|line| line.contains("very loud")).count();
    assert!((1..200).contains(&lines), "{lines}");
}

fn reaction(content: &str) -> Event {
    events::event(&Keys::generate(), 7, content, &[], events::now())
}

/// Triggers each kind of misbehaviour, and compares the others' response times without and during it.
async fn others_beside_hostile_plugins(gateway: &Gateway, bad: &mut RawClient) {
    let mut good = RawClient::connect(&gateway.url()).await;
    let accepted_in = async |good: &mut RawClient, text: String| {
        let event = note(&text);
        let began = Instant::now();
        good.publish_accepted(&event).await;
        began.elapsed()
    };
    let (mut undisturbed, mut beside) = (Vec::new(), Vec::new());
    for n in 0..60 {
        undisturbed.push(accepted_in(&mut good, format!("undisturbed {n}")).await);
    }
    for (content, cause) in [
        ("loop", "it ran longer than 1000 ms"),
        ("bomb", "it wanted more memory than 64 MiB"),
        ("recurse", "its stack overflowed"),
        ("giant", "it returned more than 262144 bytes"),
        ("panic", "it trapped"),
        ("many", "it routed to 1000 topics"),
    ] {
        let event = reaction(content);
        bad.send_event(&event).await;
        for n in 0..10 {
            beside.push(accepted_in(&mut good, format!("{content} {n}")).await);
        }
        let (accepted, reason) = bad.ok(&event.id.to_hex()).await;
        assert_eq!((accepted, reason.as_str()), (false, "error: plugin fixtures failed"));
        let failed = format!("the plugin failed: {cause}");
        gateway.log_line(SOON, |line| line.contains(&failed)).await;
        // Wait until the plugin works again; it may be suspended briefly.
        poll_until("the plugin works again", SOON, async || {
            let mut client = RawClient::connect(&gateway.url()).await;
            let (_, reason) = client.publish(&reaction("reject:well")).await;
            (reason == "blocked: well").then_some(())
        })
        .await;
    }
    undisturbed.sort();
    beside.sort();
    let took = [29, 54, 59].map(|at| (undisturbed[at], beside[at]));
    let [p50, p90, most] = took;
    report(&format!(
        "others' OK after {:?} at the median, {:?} at the 90th percentile and {:?} at most without hostile \
         plugins; beside them after {:?}, {:?} and {:?}",
        p50.0, p90.0, most.0, p50.1, p90.1, most.1
    ));
    // One of two cores is busy with the plugin, and the machine may have other load: delays of tenths of a
    // second would be a defect, milliseconds are noise.
    let is_undisturbed = p50.1 < p50.0 * 3 + Duration::from_millis(20)
        && p90.1 < p90.0 * 3 + Duration::from_millis(200)
        && most.1 < Duration::from_secs(1);
    goal!(is_undisturbed, "{took:?}");
}
