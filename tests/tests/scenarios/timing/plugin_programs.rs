//! Timing tests of plugins that are programs.

use std::{
    fs,
    time::{Duration, Instant},
};

use nostr_gateway_tests::{RawClient, events, median, poll_until, report};
use nostr_sdk::Keys;
use serde_json::json;

use super::size;
use crate::common::{
    plugin_programs::{SOON, answer, assert_no_zombies, lives, note, pid, state, with},
    tools_export::{file, lines},
};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn a_changed_program_is_reloaded() {
    let builder = with("A", &[("policy", "policy.py", "")]);
    let folder = builder.plugin_folder("policy");
    let gateway = builder.start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    assert!(answer(&mut client, "fine").await.0);
    let before = pid(&mut client).await;

    let script = folder.join("policy.py");
    let text = fs::read_to_string(&script).unwrap();
    let changed =
        text.replace(r#""action": "accept"}"#, r#""action": "reject", "msg": "changed"}"#);
    assert_ne!(text, changed);
    fs::write(&script, changed).unwrap();
    poll_until("the changed program is used", SOON, async || {
        (answer(&mut client, "fine").await.1 == "blocked: changed").then_some(())
    })
    .await;
    poll_until("the previous process has exited", SOON, async || (!lives(before)).then_some(()))
        .await;

    // A program that exits within the startup check of 300 ms does not replace the running one.
    let now = pid(&mut client).await;
    fs::write(&script, "#!/bin/sh\necho 'no such module' >&2\nexit 1\n").unwrap();
    poll_until("the list says why", SOON, async || {
        let update = state(&gateway, "policy").await["update"].as_str()?.to_owned();
        assert!(update.contains("it ended (exit status: 1): no such module"), "{update}");
        Some(())
    })
    .await;
    assert_eq!(
        (answer(&mut client, "fine").await.1.as_str(), pid(&mut client).await),
        ("blocked: changed", now)
    );
    assert_no_zombies(&gateway).await;
}

/// Response times for events of a kind that the program does not check: `count` of them, or as many as fit
/// into a few seconds. Sorted.
async fn times(client: &mut RawClient, count: usize) -> Vec<Duration> {
    let (start, keys, mut times) = (Instant::now(), Keys::generate(), Vec::new());
    while times.len() < count && start.elapsed() < Duration::from_secs(4) {
        let event = events::note(&keys, &times.len().to_string());
        let began = Instant::now();
        client.publish_accepted(&event).await;
        times.push(began.elapsed());
    }
    times.sort();
    times
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs node"]
async fn a_slow_program_delays_only_its_own_events() {
    let gateway = with("A", &[("policy", "policy.mjs", "[applies_to]\nkinds = [7]")]).start().await;
    let reaction = |content: &str| events::event(&Keys::generate(), 7, content, &[], events::now());
    let mut other = RawClient::connect(&gateway.url()).await;
    let mut slow = RawClient::connect(&gateway.url()).await;
    slow.publish_accepted(&reaction("fine")).await;
    let counted = r#"nostr_gateway_plugin_calls_total{plugin="policy",verdict="busy""#;
    let before = gateway.metric(counted).await;
    times(&mut other, size(1, 100)).await;
    let alone = times(&mut other, size(3, 400)).await;

    // One connection sends more events than may wait for a slow program, which has a limit of ten seconds.
    let folder = tempfile::tempdir().unwrap();
    let end = folder.path().join("end");
    let first = reaction(&format!("until:{}", end.to_str().unwrap()));
    slow.send_event(&first).await;
    // After this time the program counts as slow.
    tokio::time::sleep(Duration::from_millis(size(2_000, 400))).await;
    let waiting: Vec<_> = (0..100).map(|n| reaction(&format!("{n}"))).collect();
    for event in &waiting {
        slow.send_event(event).await;
    }
    let beside = times(&mut other, size(3, 400)).await;
    // Other events on the same connection are not delayed, either.
    let same = median(&times(&mut slow, size(1, 9)).await);
    gateway.wait_for_metric(counted, before + 100 - 63, SOON).await;
    // The program worked on one event until now.
    fs::write(&end, "").unwrap();
    assert_eq!(slow.ok(&first.id.to_hex()).await, (true, String::new()));
    let mut busy = 0;
    for event in &waiting {
        match slow.ok(&event.id.to_hex()).await {
            (true, _) => {}
            (false, text) => {
                assert_eq!(text, "error: plugin policy is busy");
                busy += 1;
            }
        }
    }
    assert_eq!(gateway.metric(counted).await - before, busy);
    assert_eq!(busy, 100 - 63, "64 events of a connection may wait, including the current one");
    let at = |times: &[Duration], part: usize| times[times.len() * part / 100];
    let [p50, p99] = [50, 99].map(|part| (at(&alone, part), at(&beside, part)));
    report(&format!(
        "OKs for other events: median {:?}, 99th percentile {:?} \
         without a slow program, {:?} and {:?} with it; {same:?} on its own connection",
        p50.0, p99.0, p50.1, p99.1
    ));
    // Delays of seconds would be a defect, milliseconds are noise.
    goal!(p50.1 < p50.0 * 3 + Duration::from_millis(5), "{p50:?}");
    goal!(p99.1 < p99.0 * 3 + Duration::from_millis(100), "{p99:?}");
    goal!(same < Duration::from_millis(500), "{same:?}");
}

/// An import may have more events in flight than otherwise may wait for a program.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3"]
async fn an_import_through_a_program_does_not_delay_others() {
    let count: u64 = size(2_000, 4_000);
    let gateway = with("A", &[("policy", "policy.py", "[applies_to]\nkinds = [7]")]).start().await;
    let judged = r#"nostr_gateway_plugin_calls_total{plugin="policy",verdict="accept""#;
    let (keys, begin) = (Keys::generate(), events::now() - 100_000);
    // Long enough that the import reads several chunks with more than 512 events each.
    let text = |n| format!("work:{n} {}", "x".repeat(1_300));
    let imported: Vec<_> =
        (0..count).map(|n| events::event(&keys, 7, &text(n), &[], begin + n)).collect();
    let (_dir, path) = file(&lines(&imported));
    let before = gateway.metric(judged).await;

    let beside = async {
        gateway.wait_for_metric(judged, before + 100, SOON).await;
        let mut other = RawClient::connect(&gateway.url()).await;
        let of_no_program = times(&mut other, size(5, 50)).await;
        let mut own = Vec::new();
        for n in 0..5 {
            let event = events::event(&keys, 7, &format!("{n}"), &[], events::now());
            let began = Instant::now();
            other.publish_accepted(&event).await;
            own.push(began.elapsed());
        }
        (of_no_program, own, gateway.metric(judged).await)
    };
    let command = ["import", &path, "--json"];
    let (import, (of_no_program, own, by_then)) = tokio::join!(gateway.command(&command), beside);
    let counts = import.json();
    assert_eq!((&counts["added"], &counts["refused"]), (&json!(count), &json!(0)), "{counts}");
    let (of_no_program, own) = (median(&of_no_program), median(&own));
    report(&format!(
        "an import checked by a program at {:.0} events/s: median OK of other events after \
         {of_no_program:?}, for events that it checks after {own:?}",
        count as f64 / counts["seconds"].as_f64().unwrap()
    ));
    // Other events do not wait for the end of the import. Behind all of its events in flight, those that
    // the program checks would take at least three seconds.
    let is_undisturbed = by_then < before + count
        && of_no_program < Duration::from_millis(500)
        && own < Duration::from_secs(1);
    goal!(is_undisturbed, "{:?}", (by_then - before, of_no_program, own));
}

/// The queue of a fast program accepts a burst.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an idle machine"]
async fn when_idle_a_program_checks_a_whole_burst() {
    let gateway = with("A", &[("policy", "policy.mjs", "")]).start().await;
    let mut client = RawClient::connect(&gateway.url()).await;
    let notes: Vec<_> = (0..800).map(|n| note(&format!("{n}"))).collect();
    let began = Instant::now();
    for event in &notes {
        client.send_event(event).await;
    }
    for event in &notes {
        assert_eq!(client.ok(&event.id.to_hex()).await, (true, String::new()));
    }
    let each = began.elapsed() / 800;
    report(&format!("a program in Node: 800 events of one client, {each:?} each"));
}
