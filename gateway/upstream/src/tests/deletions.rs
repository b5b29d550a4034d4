//! Tests that whatever has carried an event also carries its deletion.

use std::time::Duration;

use nostr_gateway_protocol::Filter;
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tokio::time::sleep;

use super::{
    Gateway, Relay,
    context::{aged, answer, bridge, complete},
    scripted::Script,
    stream,
    sync::{down, sync_as},
};
use crate::one_time_sync::SyncRequest;

const DAY: Duration = Duration::from_secs(86_400);

fn deletion(author: &Keys, target: &Event) -> Event {
    aged(author, 5, &[&["e", &target.id.to_hex()], &["k", &target.kind.to_string()]], 0)
}

async fn is_stored(gateway: &Gateway, event: &Event) -> bool {
    gateway.count_stored(std::slice::from_ref(event)).await == 1
}

/// Lets 35 days pass, on the second of which the note is deleted.
async fn delete_during_an_absence(relay: &Relay, author: &Keys, note: &Event) {
    sleep(2 * DAY).await;
    relay.store(&deletion(author, note));
    sleep(33 * DAY).await;

    // A live subscription would bring the newest request, however old it is.
    relay.store(&deletion(author, &aged(author, 1, &[], 60)));
}

#[tokio::test(start_paused = true)]
async fn deletions_are_fetched_back_to_when_the_stream_was_last_complete() {
    let author = Keys::generate();
    let key = author.public_key().to_hex();
    for script in [Script::default(), Script::with_negentropy()] {
        for (filter, history) in [
            (json!({"kinds": [1]}), "all"),
            (json!({"kinds": [1], "authors": [key]}), "30d"),
            (json!({}), "7d"),
        ] {
            let gateway = Gateway::start().await;
            let note = aged(&author, 1, &[], 3_600);
            let relay = Relay::new(script.clone(), std::slice::from_ref(&note));
            let streams = [stream("s", &relay, json!({"filter": filter, "history": history}))];
            gateway.apply(&streams).await;
            gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;
            assert!(is_stored(&gateway, &note).await);

            gateway.apply(&[]).await;
            delete_during_an_absence(&relay, &author, &note).await;
            gateway.apply(&streams).await;
            gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;
            assert!(!is_stored(&gateway, &note).await, "{filter}, {history}");
            gateway.apply(&[]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn deletions_are_fetched_back_to_a_first_run_that_was_stopped_early() {
    let author = Keys::generate();
    let key = author.public_key().to_hex();
    let delay = Duration::from_secs(2);
    for script in [Script::default(), Script::with_negentropy()] {
        for (filter, history) in [
            (json!({"kinds": [1]}), "all"),
            (json!({"kinds": [1], "authors": [key]}), "30d"),
            (json!({}), "7d"),
        ] {
            for further_answers in [0, 1, 3] {
                let gateway = Gateway::start().await;
                let note = aged(&author, 1, &[], 3_600);
                let slow = Script { delay, ..script.clone() };
                let relay = Relay::new(slow, std::slice::from_ref(&note));
                let streams = [stream("s", &relay, json!({"filter": filter, "history": history}))];
                gateway.apply(&streams).await;
                gateway.has_stored(std::slice::from_ref(&note)).await;
                sleep(further_answers * delay).await;

                gateway.apply(&[]).await;
                delete_during_an_absence(&relay, &author, &note).await;
                gateway.apply(&streams).await;
                gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;
                let case = format!("{filter}, {history}, after {further_answers} further answers");
                assert!(!is_stored(&gateway, &note).await, "{case}");
                gateway.apply(&[]).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_sync_with_a_filter_carries_deletions_both_ways() {
    for script in [Script::default(), Script::with_negentropy()] {
        let (gateway, author) = (Gateway::start().await, Keys::generate());
        let [ours, theirs, article] = [(1, 600), (1, 700), (30_023, 800)]
            .map(|(kind, age_s)| aged(&author, kind, &[], age_s));
        let relay = Relay::new(script, std::slice::from_ref(&theirs));
        let filter = Filter::parse(r#"{"kinds":[1]}"#).unwrap();
        let request = SyncRequest { up: true, filter, ..down(&relay) };
        gateway.publish(&[ours.clone(), article.clone()]).await;
        sync_as(&gateway, request.clone(), None).await.0.unwrap();
        assert!(is_stored(&gateway, &theirs).await);

        let [of_ours, of_theirs, of_article] =
            [&ours, &theirs, &article].map(|to| deletion(&author, to));
        let unrelated = deletion(&author, &aged(&author, 7, &[], 900));
        gateway.publish(&[of_ours.clone(), of_article]).await;
        relay.store(&of_theirs);
        relay.store(&unrelated);
        sync_as(&gateway, request, None).await.0.unwrap();
        assert!(!is_stored(&gateway, &theirs).await && !is_stored(&gateway, &unrelated).await);
        relay.has_exactly(&[ours, theirs, of_ours, of_theirs, unrelated]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn deletions_cross_after_the_filter_has_changed() {
    let [author, other] = [(); 2].map(|()| Keys::generate());
    let [key, other_key] = [&author, &other].map(|keys| keys.public_key().to_hex());
    for (before, after) in [
        (json!({"kinds": [1]}), json!({"kinds": [30_023]})),
        (json!({"authors": [key]}), json!({"authors": [other_key]})),
        (json!({}), json!({"kinds": [7], "authors": [other_key]})),
    ] {
        for away in [Duration::ZERO, 35 * DAY] {
            let gateway = Gateway::start().await;
            let [ours, theirs] = [0, 3_600].map(|age_s| aged(&author, 1, &[], age_s));
            let relay = Relay::new(Script::default(), std::slice::from_ref(&theirs));
            let with =
                |filter| [stream("s", &relay, json!({"filter": filter, "direction": "both"}))];
            gateway.apply(&with(&before)).await;
            gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;
            gateway.publish(std::slice::from_ref(&ours)).await;
            relay.has_exactly(&[ours.clone(), theirs.clone()]).await;

            gateway.apply(&[]).await;
            let [of_theirs, unrelated] =
                [&theirs, &aged(&author, 6, &[], 9)].map(|to| deletion(&author, to));
            relay.store(&of_theirs);
            relay.store(&unrelated);
            sleep(away).await;
            gateway.apply(&with(&after)).await;
            gateway.wait_for_relay("s", |relay| relay["state"] == "live").await;
            let case = format!("{before} to {after}, after {away:?}");
            assert!(
                !is_stored(&gateway, &theirs).await && !is_stored(&gateway, &unrelated).await,
                "{case}"
            );

            let of_ours = deletion(&author, &ours);
            gateway.publish(std::slice::from_ref(&of_ours)).await;
            relay.has_exactly(&[ours, theirs, of_theirs, unrelated, of_ours]).await;
            gateway.apply(&[]).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_deletions_of_context_come_whatever_has_become_of_its_note() {
    let [author, other, asker, fan] = [(); 4].map(|()| Keys::generate());
    // The age of the note in days, the author in the later filter, and the absence.
    for (age, selected, away) in
        [(20, &author, Duration::ZERO), (1, &other, Duration::ZERO), (1, &author, 35 * DAY)]
    {
        let gateway = Gateway::start().await;
        let parent = aged(&asker, 1, &[], 90 * DAY.as_secs());
        let note = answer(&author, 1, &parent, age * DAY.as_secs());
        let context = [parent, answer(&fan, 1, &note, 3_600)];
        let relay = Relay::new(Script::default(), &[&context[..], &[note]].concat());
        let of = |keys: &Keys| {
            [bridge(&relay, json!({"filter": {"authors": [keys.public_key().to_hex()]}}))]
        };
        gateway.apply(&of(&author)).await;
        complete(&gateway).await;
        assert_eq!(gateway.count_stored(&context).await, 2);

        gateway.apply(&[]).await;
        relay.store(&deletion(&asker, &context[0]));
        relay.store(&deletion(&fan, &context[1]));
        sleep(away).await;
        gateway.apply(&of(selected)).await;
        sleep(if away.is_zero() { DAY } else { Duration::from_secs(60) }).await;
        assert_eq!(gateway.count_stored(&context).await, 0, "{age} days old, after {away:?}");
        gateway.apply(&[]).await;
    }
}
