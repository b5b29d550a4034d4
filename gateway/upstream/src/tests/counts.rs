//! Tests the cuts that only a relay's count of its events (NIP-45) shows, and relays whose counts are of no use.

use std::{collections::HashSet, time::Duration};

use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::tasks::Tasks;
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{
    Gateway, Relay, events,
    evidence::{BUDGET, heavy_notes, truly_complete, with_budget},
    notes,
    read_budget::notes_of,
    scripted::{OnCount, Script},
    stream,
    sync::{down, sync_as},
};
use crate::{
    one_time_sync::SyncRequest,
    relays::{Access, Answer, Priority, Purpose},
};

fn stream_of(relay: &Relay, filter: Value) -> Value {
    stream("s", relay, json!({"filter": filter}))
}

/// Checks that a stream and a sync each get all of these events, and say so only then. Returns how many events each
/// reports as withheld.
async fn read_whole(script: &Script, all: &[Event], wanted: &[Event], name: &str) -> [u64; 2] {
    let filter = json!({"kinds": [1, 20]});
    let (gateway, relay) = (Gateway::start().await, Relay::new(script.clone(), all));
    gateway.apply(&[stream_of(&relay, filter.clone())]).await;
    let status = truly_complete(&gateway, wanted, name).await;
    gateway.apply(&[]).await;

    let (gateway, relay) = (Gateway::start().await, Relay::new(script.clone(), all));
    let filter = Filter::parse(&filter.to_string()).unwrap();
    let (result, counts) = sync_as(&gateway, SyncRequest { filter, ..down(&relay) }, None).await;
    assert!(result.is_ok() && counts["added"] == wanted.len(), "{name}: {result:?} {counts}");
    [&status["catch_up"], &counts].map(|report| report["withheld"].as_u64().unwrap())
}

#[tokio::test(start_paused = true)]
async fn cuts_that_no_marker_shows_are_found_when_another_device_has_used_the_budget() {
    for (name, batch_events, max_filters) in
        [("a gap before the marker", Some(10), None), ("no room for a marker", None, Some(1))]
    {
        for long_at in [0, 8, 29] {
            let notes = notes_of((0..30).map(|n| if n == long_at { 60_000 } else { 100 }));
            let other = events::event(&Keys::generate(), 7, "+", &[], events::now() - 90_000);
            let all = [&notes[..], &[other]].concat();

            let mut script = with_budget(true, Script::counting_strfry());
            script.habits.read_by_others = BUDGET - 20_000;
            script.habits.batch_events = batch_events;
            script.habits.max_filters = max_filters;
            let name = format!("{name}, note {long_at}");
            assert_eq!(read_whole(&script, &all, &notes, &name).await, [0, 0], "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_counts_hidden_events_is_read_to_its_end() {
    for count in [3, 700] {
        let notes = notes(count, events::now() - 7_200);
        let hidden = [7_000, 7_201, 90_000]
            .map(|age_s| events::event(&Keys::generate(), 20, "", &[], events::now() - age_s));
        let mut script = Script::counting_strfry();
        script.habits.hidden_kind = Some(20);
        let withheld = read_whole(&script, &[&notes[..], &hidden].concat(), &notes, "hidden").await;

        // Only the answer at which the gateway stops counting shows them.
        assert!(withheld.iter().all(|events| (1..=3).contains(events)), "{count}: {withheld:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_answer_below_its_count_shows_no_budget_by_itself() {
    for is_hidden in [false, true] {
        let notes = notes_of([1_000; 800].into_iter());
        let last = events::event(&Keys::generate(), 20, "", &[], events::now() - 9_000_000);
        let mut script = Script { delay: Duration::from_millis(40), ..Script::counting_strfry() };
        script.habits.hidden_kind = is_hidden.then_some(20);
        let (gateway, relay) = (Gateway::start().await, Relay::new(script, &notes));
        relay.store(&last);
        gateway.apply(&[stream_of(&relay, json!({"kinds": [1, 20]}))]).await;

        // The event is deleted after the count of its page.
        let is_last_page = |request: &Value| {
            let is_old =
                request[2]["until"].as_u64().is_some_and(|at| at < events::now() - 300_000);
            is_old && request[2]["limit"] == 500 && request[2]["kinds"][0] == 1
        };
        while !relay.counts().requests.iter().any(is_last_page) {
            sleep(Duration::from_millis(5)).await;
        }
        if !is_hidden {
            relay.delete(&last);
        }

        let status = truly_complete(&gateway, &notes, "below").await;
        assert_eq!(status["learned_limits"], json!({}), "{is_hidden}");
        assert_eq!(gateway.setup.relays.get(&relay.url()).cuts() > 0, is_hidden);
        gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_budget_is_learned_from_counted_answers() {
    for is_named in [true, false] {
        let notes = heavy_notes(&Keys::generate());
        let script = with_budget(is_named, Script::counting_strfry());
        let (gateway, relay) = (Gateway::start().await, Relay::new(script, &notes));
        gateway.apply(&[stream_of(&relay, json!({"kinds": [1]}))]).await;

        let status = truly_complete(&gateway, &notes, "heavy").await;
        let learned = status["learned_limits"]["read_bytes_per_minute"].as_u64();
        assert!(learned.is_some_and(|bytes| bytes.abs_diff(BUDGET) < BUDGET / 4), "{status}");
        gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn direct_messages_that_strfry_counts_and_hides_are_no_cut() {
    let notes = notes(30, events::now() - 7_200);
    let message = events::event(&Keys::generate(), 4, "", &[], events::now() - 7_210);
    let mut script = Script::counting_strfry();
    script.habits.hidden_kind = Some(4);

    for filter in [json!({}), json!({"kinds": [1, 4]})] {
        let (gateway, relay) = (Gateway::start().await, Relay::new(script.clone(), &notes));
        relay.store(&message);
        gateway.apply(&[stream_of(&relay, filter.clone())]).await;
        truly_complete(&gateway, &notes, "messages").await;
        assert_eq!(gateway.setup.relays.get(&relay.url()).cuts(), 0, "{filter}");
        gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_only_announces_counts_is_read_without_them() {
    for count in [
        OnCount::Silence,
        OnCount::Closed("ERROR: bad req: COUNT disabled"),
        OnCount::Notice("ERROR: bad msg: unknown cmd"),
    ] {
        let notes = notes(700, events::now() - 7_200);
        let relay = Relay::new(Script { count, ..Script::counting_strfry() }, &notes);
        let gateway = Gateway::start().await;
        gateway.apply(&[stream_of(&relay, json!({"kinds": [1]}))]).await;

        let status = truly_complete(&gateway, &notes, &format!("{count:?}")).await;
        assert_eq!(status["learned_limits"], json!({}), "{count:?}");

        // The test of a quiet subscription may ask while the backfill waits for its answer.
        assert!((1..=2).contains(&relay.counts().verb("COUNT")), "{count:?}");
        gateway.apply(&[]).await;
    }
}

/// Starts a stream at a relay with a budget, and waits until it is live.
async fn live_stream(filter: Value) -> (Gateway, Relay) {
    let gateway = Gateway::start().await;
    let relay = Relay::new(with_budget(true, Script::counting_strfry()), &[]);
    gateway.apply(&[stream_of(&relay, filter)]).await;
    truly_complete(&gateway, &[], "at first").await;
    sleep(Duration::from_secs(2)).await;
    (gateway, relay)
}

/// Publishes a short note every five seconds, so that the subscription is never tested.
async fn chat(relay: &Relay, author: &Keys, minutes: u64) {
    for _ in 0..minutes * 12 {
        sleep(Duration::from_secs(5)).await;
        relay.publish(&events::note(author, "hello"));
    }
}

/// Publishes a note that does not fit into what another device has left of the budget.
async fn withhold_note(gateway: &Gateway, relay: &Relay, author: &Keys) -> [Event; 1] {
    let withheld = [events::note(author, &"x".repeat(60_000))];
    relay.change(|script| script.habits.read_budget = Some(20_000));
    relay.publish(&withheld[0]);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(gateway.count_stored(&withheld).await, 0);

    relay.change(|script| script.habits.read_budget = Some(BUDGET));
    withheld
}

#[tokio::test(start_paused = true)]
async fn a_withheld_live_event_is_fetched_within_minutes() {
    let author = Keys::generate();
    let key = author.public_key().to_hex();
    for filter in [json!({"kinds": [1]}), json!({"authors": [key]}), json!({"kinds": [1, 4]})] {
        let (gateway, relay) = live_stream(filter.clone()).await;
        for minutes_before in [0, 11] {
            chat(&relay, &author, minutes_before).await;
            let withheld = withhold_note(&gateway, &relay, &author).await;
            chat(&relay, &author, 7).await;
            assert_eq!(gateway.count_stored(&withheld).await, 1, "{filter}, {minutes_before}");
        }
        gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn events_that_the_relay_has_removed_do_not_make_up_for_a_withheld_one() {
    let author = Keys::generate();
    let (gateway, relay) = live_stream(json!({"kinds": [0, 1, 20_001]})).await;
    let event = |kind: u16, tags: &[&[&str]]| events::event(&author, kind, "", tags, events::now());

    let expiry = (events::now() + 30).to_string();
    let removed =
        [event(0, &[]), event(1, &[]), event(1, &[&["expiration", &expiry]]), event(20_001, &[])];
    removed.iter().for_each(|event| relay.publish(event));
    sleep(Duration::from_secs(1)).await;
    relay.publish(&event(0, &[]));
    relay.publish(&event(5, &[&["e", &removed[1].id.to_hex()], &["k", "1"]]));
    removed.iter().for_each(|event| relay.delete(event));
    sleep(Duration::from_secs(1)).await;

    let withheld = withhold_note(&gateway, &relay, &author).await;
    chat(&relay, &author, 7).await;
    assert_eq!(gateway.count_stored(&withheld).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_withheld_version_is_fetched_although_it_has_replaced_a_received_one() {
    let author = Keys::generate();
    let (gateway, relay) = live_stream(json!({"kinds": [0, 1]})).await;
    let old = events::event(&author, 0, "", &[], events::now());
    relay.publish(&old);
    sleep(Duration::from_secs(2)).await;

    let new = [events::event(&author, 0, "", &[], events::now())];
    relay.store(&new[0]);
    relay.delete(&old);
    chat(&relay, &author, 7).await;
    assert_eq!(gateway.count_stored(&new).await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_look_back_replaces_a_count_that_fails() {
    let author = Keys::generate();
    for count in [OnCount::Silence, OnCount::Closed("no"), OnCount::Closed("rate-limited: wait")] {
        let (gateway, relay) = live_stream(json!({"kinds": [1]})).await;
        chat(&relay, &author, 8).await;
        let withheld = withhold_note(&gateway, &relay, &author).await;
        relay.change(|script| script.count = count);
        chat(&relay, &author, 7).await;
        assert_eq!(gateway.count_stored(&withheld).await, 1, "{count:?}");
        gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_event_that_arrives_after_the_count_does_not_make_up_for_a_cut() {
    let (gateway, tasks) = (Gateway::start().await, Tasks::new());
    let notes = notes_of([100, 100, 60_000].into_iter());
    let mut script = with_budget(true, Script::counting_strfry());
    script.habits.read_by_others = BUDGET - 20_000;
    let relay = Relay::new(script, &notes);
    relay.store(&events::event(&Keys::generate(), 7, "+", &[], events::now() - 90_000));

    let access = Access::new(gateway.setup.options.clone());
    let remote = gateway.setup.relays.get(&relay.url());
    let client = remote.connect(&access, Purpose::Stream, &tasks).await.ok().unwrap();
    let arrival = async {
        while relay.counts().verb("REQ") == 0 {
            sleep(Duration::from_millis(1)).await;
        }
        relay.store(&events::note(&Keys::generate(), "new"));
    };

    let mut ids = HashSet::new();
    let fetch = client.fetch(&[Filter::parse(r#"{"kinds":[1]}"#).unwrap()], Priority::Owner);
    let (answer, ()) = tokio::join!(fetch.for_each(|event| _ = ids.insert(event.id)), arrival);
    assert!(matches!(answer, Ok(Answer::Complete { .. })), "{answer:?}");
    assert_eq!(ids.len(), 4);
}

#[tokio::test(start_paused = true)]
async fn live_events_come_once_if_none_is_withheld() {
    let (_gateway, relay) = live_stream(json!({"kinds": [1]})).await;
    let before = relay.counts();
    chat(&relay, &Keys::generate(), 30).await;
    sleep(Duration::from_secs(1)).await;

    let after = relay.counts();
    assert_eq!(after.events_sent - before.events_sent, 30 * 12);
    assert!(after.verb("COUNT") - before.verb("COUNT") <= 24, "{:?}", after.verbs);
}
