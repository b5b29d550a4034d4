//! Tests the ways in which a read budget withholds events other than at the end of an answer.

use std::time::Duration;

use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::sleep;

use super::{
    Gateway, Relay, events,
    evidence::{BUDGET, heavy_notes, truly_complete, with_budget},
    scripted::{Document, Script},
    stream,
};

fn like_damus() -> Script {
    let document = json!({"software": "strfry", "limitation": {"max_limit": 500}});
    Script { document: Document::Json(document), ..with_budget(true, Script::default()) }
}

/// Newest first, with texts of these lengths.
pub fn notes_of(lengths: impl Iterator<Item = usize>) -> Vec<Event> {
    let author = Keys::generate();
    let note = |(n, length): (usize, usize)| {
        events::event(&author, 1, &"x".repeat(length), &[], events::now() - 7_200 - n as u64 * 600)
    };
    lengths.enumerate().map(note).collect()
}

#[tokio::test(start_paused = true)]
async fn no_gap_stays_if_an_answer_goes_on_after_a_cut() {
    // The eighteenth long note does not fit. Short ones come after it, with or without the marker.
    for (batch_events, short) in [(20, 10), (20, 200), (100, 90)] {
        let mut notes = notes_of([60_000; 18].into_iter().chain(vec![100; short]));
        // No sample of the widest gap in time finds the missing ones.
        notes.push(events::event(&Keys::generate(), 1, "", &[], events::now() - 9_000_000));
        let other = events::event(&Keys::generate(), 7, "+", &[], events::now() - 90_000);

        let mut script = like_damus();
        script.habits.batch_events = Some(batch_events);
        let (gateway, relay) = (Gateway::start().await, Relay::new(script, &notes));
        relay.store(&other);
        gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;
        truly_complete(&gateway, &notes, &format!("{batch_events}, {short}")).await;
        gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn live_events_that_the_budget_has_withheld_are_fetched() {
    let (gateway, author) = (Gateway::start().await, Keys::generate());
    let relay = Relay::new(like_damus(), &heavy_notes(&author));
    let note = |length: usize| events::event(&author, 1, &"x".repeat(length), &[], events::now());

    // Short notes keep the subscription busy, so that it is never tested.
    let chat = async |minutes: u64, interval_s: u64| {
        for _ in 0..minutes * 60 / interval_s {
            sleep(Duration::from_secs(interval_s)).await;
            relay.publish(&note(10));
        }
    };

    // The gateway has just used up the budget itself.
    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;
    while relay.counts().disturbances == 0 {
        sleep(Duration::from_millis(10)).await;
    }
    let withheld = [note(60_000)];
    relay.publish(&withheld[0]);
    chat(10, 5).await;
    assert_eq!(gateway.count_stored(&withheld).await, 1);

    // Another device has, and only the next daily look-back can find that.
    relay.change(|script| script.habits.read_budget = Some(20_000));
    let withheld = [note(60_000)];
    relay.publish(&withheld[0]);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(gateway.count_stored(&withheld).await, 0);
    relay.change(|script| script.habits.read_budget = Some(BUDGET));
    chat(25 * 60, 200).await;
    assert_eq!(gateway.count_stored(&withheld).await, 1);
}

#[tokio::test(start_paused = true)]
async fn an_empty_answer_does_not_count_if_its_repetition_has_a_new_event() {
    let author = Keys::generate();
    let note = |(age_s, length): (u64, usize)| {
        events::event(&author, 1, &"x".repeat(length), &[], events::now() - age_s)
    };
    let notes = [(5, 60_000), (6, 10), (7, 10)].map(note);
    let mut script = like_damus();
    script.habits.read_by_others = BUDGET - 5_000;
    let (gateway, relay) = (Gateway::start().await, Relay::new(script, &notes));

    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;
    truly_complete(&gateway, &notes, "new notes").await;
}
