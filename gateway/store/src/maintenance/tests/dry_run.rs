//! Compares the dry run with what a round of maintenance then removes.

use std::collections::HashSet;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{EventSummary, KindSummaries, RetentionSettings, forecast_retention};

/// The number of removed events for expiry, rules and size, and all of them by kind.
type Removals = ([u64; 3], KindSummaries);

fn add(kinds: &mut KindSummaries, kind: u16, summary: &EventSummary) {
    let sum = kinds.entry(kind).or_default();
    *sum = EventSummary::sum([&*sum, summary]);
}

fn stored(bench: &Bench) -> Vec<Event> {
    let database = open::reader(&bench.dir.path().join("gateway.db")).unwrap();
    let mut all = database.prepare("SELECT json FROM events").unwrap();
    let texts = all.query_map([], |row| row.get::<_, String>(0)).unwrap();
    texts.map(|json| Event::parse(&json.unwrap()).unwrap()).collect()
}

async fn predict_and_remove(
    bench: &mut Bench,
    settings: &RetentionSettings<'_>,
) -> (Removals, Removals) {
    let before = stored(bench);
    let forecast = forecast_retention(bench.dir.path(), settings, unix_now()).unwrap();
    assert_eq!(forecast.stored_events, before.len() as u64);
    assert_eq!(stored(bench).len(), before.len(), "a dry run removes nothing");
    let causes = [vec![forecast.expired], forecast.rules, Vec::from_iter(forecast.size)];
    let mut predicted = Removals::default();
    for (count, parts) in predicted.0.iter_mut().zip(causes) {
        for (kind, summary) in parts.iter().flatten() {
            *count += summary.events;
            add(&mut predicted.1, *kind, summary);
        }
    }

    bench.round().await;
    let evicted = |cause| bench.store.metrics.evicted.get(&CauseLabels { cause }).unwrap().get();
    let mut removed = (["expired", "rule", "size"].map(evicted), KindSummaries::new());
    let left: HashSet<_> = stored(bench).iter().map(|event| event.id).collect();
    for event in before.iter().filter(|event| !left.contains(&event.id)) {
        let (time, bytes) = (Some(event.created_at), event.json().len() as u64);
        let summary = EventSummary { events: 1, bytes, oldest: time, newest: time };
        add(&mut removed.1, event.kind, &summary);
    }
    (predicted, removed)
}

fn random_rule(random: &mut StdRng) -> RetentionConfig {
    let kinds: [&[u16]; 5] = [&[], &[], &[1], &[7, 1_059], &[1_059]];
    let mut rule = RetentionConfig {
        kinds: kinds[random.random_range(0..5)].to_vec(),
        topic: ["", "", "cats", "dogs", "empty"][random.random_range(0..5)].to_owned(),
        ..Default::default()
    };
    let limits = random.random_range(1..8);
    // Between the full hours of the events, so that the passing time does not matter.
    rule.max_age_s = (limits & 1) * (random.random_range(20..50) * 3_600 + 1_800);
    rule.max_events = (limits >> 1 & 1) * random.random_range(1..300);
    rule.max_bytes = (limits >> 2) * random.random_range(1..150_000);
    rule
}

/// Creates events without valid signatures, which the store does not check.
fn unsigned(n: u64, author: &str, kind: u16, hours: u64, tags: &[[&str; 2]]) -> VerifiedEvent {
    let json = serde_json::json!({
        "id": format!("{n:016x}").repeat(4), "pubkey": author, "kind": kind, "tags": tags,
        "created_at": unix_now() - hours * 3_600, "sig": "0".repeat(128),
        "content": "x".repeat(n as usize * 37 % 400),
    });
    VerifiedEvent::from_store(&json.to_string()).unwrap()
}

#[tokio::test]
async fn overlapping_rules_remove_exactly_what_was_predicted() {
    let (owner, stranger) = ("1".repeat(64), "2".repeat(64));
    let owners = [PublicKey([0x11; 32])];
    let (storage, mut by_rules) = (StorageConfig { search: false, ..Default::default() }, 0);
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let rules: Vec<_> = (0..4).map(|_| random_rule(&mut random)).collect();
        let mut bench = Bench::new(storage.clone(), &rules).await;
        bench.store.owners().set(owners.iter().copied().collect());
        let topics: [&[&str]; 4] = [&[], &["cats"], &["dogs"], &["cats", "dogs"]];
        for (batch, topics) in (0_u64..).zip(topics) {
            let event = |n: u64| {
                let author = if random.random_ratio(1, 8) { &owner } else { &stranger };
                let kind = [1, 1, 7, 1_059][random.random_range(0..4)];
                let tags = [["p", owner.as_str()], ["expiration", "1000"]];
                let tags: Vec<_> = tags.into_iter().filter(|_| random.random_ratio(1, 5)).collect();
                unsigned(batch * 300 + n, author, kind, random.random_range(0..50), &tags)
            };
            bench.write_to((0..300).map(event).collect(), topics).await;
        }
        let settings = RetentionSettings {
            rules: &rules,
            storage: &storage,
            owners: &owners,
            admitted: &[],
            used_lists: &[],
        };
        let (predicted, removed) = predict_and_remove(&mut bench, &settings).await;
        assert_eq!(predicted, removed, "seed {seed}: {rules:?}");
        assert!(removed.0[0] > 0);
        by_rules += removed.0[1];
        bench.store.close().await;
    }
    assert!(by_rules > 5_000, "{by_rules}");
}

#[tokio::test]
async fn the_estimate_for_the_size_limit_is_close_for_similar_events() {
    let storage = StorageConfig { search: false, max_bytes: 4_000_000, ..Default::default() };
    let mut bench = Bench::new(storage.clone(), &[]).await;
    let author = "2".repeat(64);
    bench.write((0..12_000).map(|n| unsigned(n, &author, 1, 12_000 - n, &[])).collect()).await;
    let settings = RetentionSettings {
        rules: &[],
        storage: &storage,
        owners: &[],
        admitted: &[],
        used_lists: &[],
    };
    let (predicted, removed) = predict_and_remove(&mut bench, &settings).await;
    let (predicted, removed) = (predicted.0[2], removed.0[2]);
    assert!(removed > 4_000 && predicted.abs_diff(removed) <= 500, "{predicted}, {removed}");
    bench.store.close().await;
}

#[tokio::test]
async fn the_lowest_size_limit_is_just_above_an_empty_database() {
    let bench = Bench::new(StorageConfig::default(), &[]).await;

    // A thread creates the index after the start, and has done so once it has read an event. A reaction has no
    // words to index, and fits into the pages of the empty tables.
    bench.write(vec![hours_old(1, 7, 0)]).await;
    let used = bench.indexed_size().await;

    assert!((used..used * 5 / 4).contains(&crate::config::EMPTY_DATABASE_BYTES), "{used}");
    bench.store.close().await;
}
