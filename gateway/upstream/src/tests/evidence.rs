//! Crosses relays that cut their answers without a word with the parts that read them. Each part gets all events,
//! and never says that it is complete before.

use std::{collections::HashSet, time::Duration};

use nostr_gateway_pipeline::traits::mail_relays::MailConnection;
use nostr_gateway_protocol::Filter;
use nostr_gateway_sys::tasks::Tasks;
use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{
    Gateway, Relay,
    context::{answer, bridge},
    events, notes,
    scripted::{Document, Failure, Outage, Script},
    stream,
    sync::{down, sync_as},
};
use crate::relays::{Access, Answer, Priority, Purpose};

/// That of relay.damus.io.
pub const BUDGET: u64 = 1_048_570;
const TIMEOUT: Duration = Duration::from_secs(1_800);

pub fn with_budget(is_named: bool, mut script: Script) -> Script {
    script.delay = Duration::from_millis(40);
    script.habits.read_budget = Some(BUDGET);
    script.habits.names_read_budget = is_named;
    script
}

fn cutting_relays() -> Vec<(&'static str, Script)> {
    let mut blank = Script { max_limit: 50, ..with_budget(false, Script::default()) };
    blank.habits.read_budget = None;
    blank.habits.outages = vec![Outage {
        failure: Failure::Blank,
        after_messages: 6,
        duration: Duration::from_secs(20),
    }];
    vec![
        ("named budget", with_budget(true, Script::default())),
        ("silent budget", with_budget(false, Script::default())),
        ("budget and NIP-77", with_budget(true, Script::with_negentropy())),
        ("blank answers", blank),
    ]
}

/// Relays at which another device has left the gateway only a part of the budget.
pub fn shared_relays() -> impl Iterator<Item = (String, Script)> {
    (8..300).step_by(22).map(|left_kb| {
        let mut script = with_budget(true, Script::default());
        script.document = Document::Json(json!({"software": "strfry"}));
        script.habits.read_by_others = BUDGET - left_kb * 1_000;
        (format!("{left_kb} kB left"), script)
    })
}

/// 0.6 MB, which fit the whole budget. Every tenth note is as long as a follow list.
pub fn mixed_notes(author: &Keys) -> Vec<Event> {
    let note = |n: u64| {
        let text = "x".repeat(if n % 10 == 9 { 22_000 } else { 300 });
        events::event(author, 1, &text, &[&["t", "cats"]], events::now() - 7_200 - n * 8_000)
    };
    (0..200).map(note).collect()
}

/// 2.3 MB. Every tenth note is long, so that a cut leaves room for short ones.
pub fn heavy_notes(author: &Keys) -> Vec<Event> {
    let note = |n: u64| {
        let text = "x".repeat(if n % 10 == 9 { 30_000 } else { 5_000 });
        events::event(author, 1, &text, &[&["t", "cats"]], events::now() - 7_200 - n * 8_000)
    };
    (0..300).map(note).collect()
}

/// 1.5 MB.
pub fn heavy_answers(notes: &[Event]) -> Vec<Event> {
    let fan = Keys::generate();
    let reply = |(n, note): (usize, &Event)| {
        let text = "y".repeat(if n % 10 == 9 { 20_000 } else { 3_000 });
        let at = note.created_at.as_secs() + 60;
        events::event(&fan, 1, &text, &[&["e", &note.id.to_hex()]], at)
    };
    notes.iter().enumerate().map(reply).collect()
}

/// Waits until the stream says that it is complete, and checks that it is. Returns the status of its relay.
pub async fn truly_complete(gateway: &Gateway, wanted: &[Event], name: &str) -> Value {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        sleep(Duration::from_millis(200)).await;
        let relay = gateway.status("s")["relays"][0].take();
        if relay["state"] == "live"
            && relay["catch_up"]["completed_at"].is_u64()
            && relay["context"]["complete"] != false
        {
            assert_eq!(gateway.count_stored(wanted).await, wanted.len(), "{name}: {relay}");
            return relay;
        }
        assert!(Instant::now() < deadline, "{name}: {relay}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_gets_all_and_learns_the_budget() {
    for (name, script) in cutting_relays() {
        let gateway = Gateway::start().await;
        let all = heavy_notes(&Keys::generate());
        let has_budget = script.habits.read_budget.is_some();
        let relay = Relay::new(script, &all);
        gateway.apply(&[stream("s", &relay, json!({}))]).await;

        let status = truly_complete(&gateway, &all, name).await;
        let learned = status["learned_limits"]["read_bytes_per_minute"].as_u64();
        let is_near = |bytes: u64| bytes.abs_diff(BUDGET) < BUDGET / 4;
        assert!(!has_budget || learned.is_some_and(is_near), "{name}: {status}");
        assert!(status["catch_up"]["trouble"].is_null(), "{name}: {status}");
        assert!(relay.counts().disturbances > 0, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn context_is_complete() {
    for (name, script) in cutting_relays() {
        let gateway = Gateway::start().await;
        let notes = heavy_notes(&Keys::generate());
        let all = [heavy_answers(&notes), notes].concat();
        let relay = Relay::new(script, &all);
        gateway.apply(&[bridge(&relay, json!({}))]).await;
        truly_complete(&gateway, &all, name).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_sync_gets_all_in_one_run() {
    for (name, script) in cutting_relays() {
        let gateway = Gateway::start().await;
        let all = heavy_notes(&Keys::generate());
        let relay = Relay::new(script, &all);
        let (result, counts) = sync_as(&gateway, down(&relay), None).await;
        assert!(result.is_ok() && counts["added"] == all.len(), "{name}: {result:?} {counts}");
        assert_eq!(counts["withheld"], 0, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stream_and_its_context_get_all_when_another_device_has_used_the_budget() {
    let notes = mixed_notes(&Keys::generate());
    let all = [heavy_answers(&notes[..50]), notes].concat();
    for (name, script) in shared_relays() {
        let gateway = Gateway::start().await;
        let relay = Relay::new(script, &all);
        gateway.apply(&[bridge(&relay, json!({}))]).await;
        let status = truly_complete(&gateway, &all, &name).await;
        assert!(status["catch_up"]["crowded_at"].is_null(), "{name}: {status}");
        gateway.apply(&[]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_sync_gets_all_when_another_device_has_used_the_budget() {
    let all = mixed_notes(&Keys::generate());
    for (name, script) in shared_relays() {
        let gateway = Gateway::start().await;
        let relay = Relay::new(script, &all);
        let (result, counts) = sync_as(&gateway, down(&relay), None).await;
        assert!(result.is_ok() && counts["added"] == all.len(), "{name}: {result:?} {counts}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_sync_of_only_long_events_gets_all_when_another_device_has_used_the_budget() {
    let author = Keys::generate();
    for lengths in [[5_000, 5_000, 60_000], [60_000, 5_000, 5_000]] {
        let note = |n: usize| {
            events::event(
                &author,
                1,
                &"x".repeat(lengths[n % 3]),
                &[],
                events::now() - 7_200 * n as u64 - 900,
            )
        };
        let all = Vec::from_iter((0..12).map(note));
        for (name, script) in shared_relays().take(4) {
            let (gateway, relay) = (Gateway::start().await, Relay::new(script, &all));
            let (result, counts) = sync_as(&gateway, down(&relay), None).await;
            assert!(result.is_ok() && counts["added"] == all.len(), "{name}: {result:?} {counts}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn hidden_events_among_the_newest_do_not_fail_a_long_probe() {
    let (gateway, author) = (Gateway::start().await, Keys::generate());
    let notes = heavy_notes(&author);
    let hidden = (0..20).map(|n| events::event(&author, 4, "", &[], events::now() - 60 - n));
    let mut script = Script { max_limit: 100, ..Script::default() };
    script.habits.hidden_kind = Some(4);
    let relay = Relay::new(script, &Vec::from_iter(hidden.chain(notes.clone())));
    gateway.apply(&[stream("s", &relay, json!({}))]).await;

    let status = truly_complete(&gateway, &notes, "hidden").await;
    assert_eq!(status["learned_limits"], json!({}));
}

#[tokio::test(start_paused = true)]
async fn a_relay_that_refuses_the_marker_is_read_without_it() {
    let gateway = Gateway::start().await;
    let all = mixed_notes(&Keys::generate());
    let mut script = Script { max_limit: 50, ..Script::default() };
    script.document = Document::Json(json!({"software": "strfry"}));
    script.habits.max_filters = Some(1);
    let relay = Relay::new(script, &all);
    let (result, counts) = sync_as(&gateway, down(&relay), None).await;
    assert!(result.is_ok() && counts["added"] == all.len(), "{result:?} {counts}");
}

#[tokio::test(start_paused = true)]
async fn a_marker_that_is_deleted_shows_no_budget() {
    let (gateway, author) = (Gateway::start().await, Keys::generate());
    let short = events::event(&author, 1, "", &[], events::now() - 600);
    let mut script = Script { max_limit: 30, delay: Duration::from_secs(1), ..Script::default() };
    script.document = Document::Json(json!({"software": "strfry"}));
    let notes = heavy_notes(&author);
    let relay = Relay::new(script, &[&notes[..], std::slice::from_ref(&short)].concat());
    gateway.apply(&[stream("s", &relay, json!({}))]).await;

    gateway.wait_for("s", |status| status["new"].as_u64() > Some(100)).await;
    relay.delete(&short);
    let status = truly_complete(&gateway, &notes, "deleted").await;
    assert_eq!(status["learned_limits"], json!({}));
}

#[tokio::test(start_paused = true)]
async fn mail_gets_all_slots_of_a_letter_that_exceeds_the_budget() {
    let (gateway, writer, tasks) = (Gateway::start().await, Keys::generate(), Tasks::new());
    let slots = Vec::from_iter((0..40).map(|n| format!("{n:02}")));
    let text = "x".repeat(40_000);
    let all = Vec::from_iter(
        slots
            .iter()
            .map(|slot| events::event(&writer, 30_078, &text, &[&["d", slot]], events::now())),
    );
    let filter = json!({"kinds": [30_078], "#d": slots, "limit": 40}).to_string();

    for is_named in [true, false] {
        let relay = Relay::new(with_budget(is_named, Script::default()), &all);
        let access = Access::new(gateway.setup.options.clone());
        let remote = gateway.setup.relays.get(&relay.url());
        let client = remote.connect(&access, Purpose::Stream, &tasks).await.ok().unwrap();
        let found = MailConnection::fetch(&client, &Filter::parse(&filter).unwrap()).await;
        assert_eq!(found.map(|events| events.len()), Ok(all.len()), "named: {is_named}");
    }
}

#[tokio::test(start_paused = true)]
async fn mail_gets_the_heads_of_all_boxes_despite_a_budget_or_a_low_limit() {
    let (gateway, tasks) = (Gateway::start().await, Tasks::new());
    let text = "x".repeat(40_000);
    let head = |_| events::event(&Keys::generate(), 30_078, &text, &[&["d", "s00"]], events::now());
    let all = Vec::from_iter((0..40).map(head));
    let authors = Vec::from_iter(all.iter().map(|head| head.pubkey.to_hex()));
    let filter = json!({"kinds": [30_078], "authors": authors, "#d": ["s00"]}).to_string();

    let low_limit = Script { max_limit: 10, ..Script::default() }.limits(json!({"max_limit": 10}));
    for (name, script) in [
        ("named budget", with_budget(true, Script::default())),
        ("silent budget", with_budget(false, Script::default())),
        ("low limit", low_limit),
    ] {
        let relay = Relay::new(script, &all);
        let access = Access::new(gateway.setup.options.clone());
        let remote = gateway.setup.relays.get(&relay.url());
        let client = remote.connect(&access, Purpose::Stream, &tasks).await.ok().unwrap();
        let found = MailConnection::fetch(&client, &Filter::parse(&filter).unwrap()).await;
        assert_eq!(found.map(|events| events.len()), Ok(all.len()), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn mail_gets_all_slots_although_replaced_versions_fill_the_relays_limit() {
    let (gateway, writer, tasks) = (Gateway::start().await, Keys::generate(), Tasks::new());
    let slot = |name, age| events::event(&writer, 30_078, "", &[&["d", name]], events::now() - age);
    let all = [slot("s01", 1), slot("s01", 2), slot("s02", 3)];
    let script = Script { max_limit: 2, ..Script::default() }.limits(json!({"max_limit": 2}));
    let relay = Relay::new(script, &all);

    let access = Access::new(gateway.setup.options.clone());
    let remote = gateway.setup.relays.get(&relay.url());
    let client = remote.connect(&access, Purpose::Stream, &tasks).await.ok().unwrap();
    let filter = json!({"kinds": [30_078], "#d": ["s01", "s02"]}).to_string();
    let found = MailConnection::fetch(&client, &Filter::parse(&filter).unwrap()).await.unwrap();
    assert!(found.iter().any(|event| event.identifier() == Some("s02")));
}

#[tokio::test(start_paused = true)]
async fn a_known_budget_is_not_reached_again() {
    let gateway = Gateway::start().await;
    let first = heavy_notes(&Keys::generate());
    let relay =
        Relay::new(Script { max_limit: 30, ..with_budget(true, Script::default()) }, &first);
    gateway.apply(&[stream("s", &relay, json!({}))]).await;
    truly_complete(&gateway, &first, "first").await;

    let (author, cuts) = (Keys::generate(), relay.counts().disturbances);
    let second = heavy_notes(&author);
    second.iter().for_each(|note| relay.store(note));
    let filter = json!({"authors": [author.public_key().to_hex()]});
    gateway.apply(&[stream("s", &relay, json!({"filter": filter}))]).await;
    truly_complete(&gateway, &second, "second").await;
    assert_eq!(relay.counts().disturbances, cuts);
}

#[tokio::test(start_paused = true)]
async fn without_a_known_event_an_empty_answer_is_asked_for_again() {
    let gateway = Gateway::start().await;
    let all = notes(5, events::now() - 10_000);
    let mut script = Script::default();
    let duration = Duration::from_millis(500);
    script.habits.outages = vec![Outage { failure: Failure::Blank, after_messages: 0, duration }];
    let relay = Relay::new(script, &all);
    gateway.apply(&[stream("s", &relay, json!({}))]).await;
    truly_complete(&gateway, &all, "blank at first").await;
}

#[tokio::test(start_paused = true)]
async fn one_probe_covers_the_requests_for_the_context_of_many_notes() {
    let gateway = Gateway::start().await;
    let author = Keys::generate();
    let note =
        |n: u64| events::event(&author, 1, "", &[&["t", "cats"]], events::now() - 900_000 - n);
    let mut all = Vec::from_iter((0..900).map(note));
    all.push(answer(&author, 7, &all[0], 800_000));
    let relay = Relay::new(Script::default().limits(json!({"max_message_length": 8_000})), &all);
    gateway.apply(&[bridge(&relay, json!({}))]).await;
    truly_complete(&gateway, &all, "correct").await;

    // Live subscriptions have that limit, too.
    let requests = relay.counts().requests;
    let short = requests.iter().filter(|request| request[2]["limit"] == 1).count();
    assert!(short * 5 <= requests.len(), "{short} of {}", requests.len());
}

#[tokio::test(start_paused = true)]
async fn a_cut_among_huge_events_is_noticed() {
    let author = Keys::generate();
    let text = "x".repeat(200_000);
    let note = |n: u64| events::event(&author, 1, &text, &[], events::now() - 7_200 - n * 8_000);
    let all = Vec::from_iter((0..12).map(note));

    let gateway = Gateway::start().await;
    let relay = Relay::new(with_budget(false, Script::default()), &all);
    gateway.apply(&[stream("s", &relay, json!({"filter": {"kinds": [1]}}))]).await;
    truly_complete(&gateway, &all, "huge events").await;
}

#[tokio::test(start_paused = true)]
async fn probes_do_not_go_on_downloading_a_huge_event() {
    let (gateway, tasks) = (Gateway::start().await, Tasks::new());
    let list = events::event(&Keys::generate(), 3, &"x".repeat(365_000), &[], events::now());
    let relay = Relay::new(Script::default(), &[list]);
    let access = Access::new(gateway.setup.options.clone());
    let remote = gateway.setup.relays.get(&relay.url());
    let client = remote.connect(&access, Purpose::Stream, &tasks).await.ok().unwrap();
    let fetch = async |kind: u16| {
        let filter = Filter { kinds: Some(vec![kind]), limit: Some(10), ..Filter::default() };
        MailConnection::fetch(&client, &filter).await.unwrap();
    };
    fetch(3).await;
    assert!(relay.counts().events_sent > 0);

    // Each of these empty answers needs evidence.
    let poll_for_twenty_minutes = async || {
        for _ in 0..20 {
            fetch(1).await;
            sleep(Duration::from_secs(60)).await;
        }
        relay.counts().events_sent
    };
    let at_first = poll_for_twenty_minutes().await;
    assert_eq!(poll_for_twenty_minutes().await, at_first);
}

/// Short notes of the last hour, and before them a long one and another short one.
fn notes_around_a_long_one(author: &Keys) -> Vec<Event> {
    let note = |(n, length): (usize, usize)| {
        events::event(author, 1, &"x".repeat(length), &[], events::now() - 600 * (n as u64 + 1))
    };
    [10, 10, 60_000, 10].into_iter().enumerate().map(note).collect()
}

/// Relays with too little left for a long event, of which only some tell their program. Each has others' events, too.
fn nearly_used_up_relays(wanted: &[Event]) -> Vec<(String, Relay)> {
    let other = |kind: u16| events::event(&Keys::generate(), kind, "", &[], events::now() - 90_000);
    let all = [wanted, &[1, 7, 10_002].map(other)].concat();

    let mut relays = Vec::new();
    for is_strfry in [true, false] {
        let document =
            if is_strfry { Document::Json(json!({"software": "strfry"})) } else { Document::None };
        for (is_named, left) in [(true, 600), (false, 0), (true, 8_000), (false, 30_000)] {
            let mut script = with_budget(is_named, Script::default());
            script.document = document.clone();
            script.habits.read_by_others = BUDGET - left;
            relays.push((
                format!("{left} bytes left, strfry: {is_strfry}"),
                Relay::new(script, &all),
            ));
        }
    }
    relays
}

#[tokio::test(start_paused = true)]
async fn a_cut_is_noticed_although_the_request_selects_all_known_events() {
    let (gateway, author, tasks) = (Gateway::start().await, Keys::generate(), Tasks::new());
    let notes = notes_around_a_long_one(&author);
    let since = events::now() - 7_200;
    for filter in [
        json!({"authors": [author.public_key().to_hex()], "kinds": [1, 7]}),
        json!({"authors": [author.public_key().to_hex()]}),
        json!({"since": since}),
    ] {
        let filters = [Filter::parse(&filter.to_string()).unwrap()];
        for (name, relay) in nearly_used_up_relays(&notes) {
            let access = Access::new(gateway.setup.options.clone());
            let remote = gateway.setup.relays.get(&relay.url());
            let client = remote.connect(&access, Purpose::Stream, &tasks).await.ok().unwrap();
            let mut ids = HashSet::new();
            let fetch = client.fetch(&filters, Priority::Owner);
            let answer = fetch.for_each(|event| _ = ids.insert(event.id)).await.unwrap();

            let is_complete = matches!(answer, Answer::Complete { .. });
            assert_eq!(is_complete, ids.len() == notes.len(), "{name}, {filter}: {answer:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn mail_gets_all_slots_when_another_device_has_used_the_budget() {
    let (gateway, writer, tasks) = (Gateway::start().await, Keys::generate(), Tasks::new());
    let slot = |(name, length, age_s): (&str, usize, u64)| {
        events::event(&writer, 30_078, &"x".repeat(length), &[&["d", name]], events::now() - age_s)
    };
    let slots = [("head", 100, 60), ("piece", 40_000, 120)].map(slot);
    let filter = json!({"kinds": [30_078], "#d": ["head", "piece", "unused"], "limit": 3});

    for (name, relay) in nearly_used_up_relays(&slots) {
        let access = Access::new(gateway.setup.options.clone());
        let remote = gateway.setup.relays.get(&relay.url());
        let client = remote.connect(&access, Purpose::Stream, &tasks).await.ok().unwrap();
        let found =
            MailConnection::fetch(&client, &Filter::parse(&filter.to_string()).unwrap()).await;
        assert_eq!(found.map(|events| events.len()), Ok(slots.len()), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_marker_is_searched_for_once_whether_the_relay_has_one_or_not() {
    let (gateway, tasks) = (Gateway::start().await, Tasks::new());
    let reaction = events::event(&Keys::generate(), 7, "+", &[], events::now() - 600);
    let filter = Filter { kinds: Some(vec![30_078]), limit: Some(10), ..Filter::default() };

    // Without a marker, each empty answer is requested twice, and so is the search.
    for (stored, requests) in [(vec![reaction], 1 + 20), (vec![], 2 + 2 * 20)] {
        let document = Document::Json(json!({"software": "strfry"}));
        let relay = Relay::new(Script { document, ..Script::default() }, &stored);
        let access = Access::new(gateway.setup.options.clone());
        let remote = gateway.setup.relays.get(&relay.url());
        let client = remote.connect(&access, Purpose::Stream, &tasks).await.ok().unwrap();

        // A marker that keeps coming stays in use.
        let interval = Duration::from_secs(if stored.is_empty() { 30 } else { 300 });
        for _ in 0..20 {
            MailConnection::fetch(&client, &filter).await.unwrap();
            sleep(interval).await;
        }
        assert_eq!(relay.counts().verb("REQ"), requests);
    }
}
