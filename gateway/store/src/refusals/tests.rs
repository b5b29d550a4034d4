//! Tests of the refusal log: limits, floods, searches and damage.

use std::fs;

use nostr_gateway_pipeline::event::refusals::{Cause, Grounds, Source, Subject};
use nostr_gateway_protocol::{EventId, PublicKey, Reason};

use super::*;

/// The start of a minute.
const T: u64 = 1_800_000_000;

fn bytes(n: usize) -> [u8; 32] {
    let mut bytes = [0; 32];
    bytes[..8].copy_from_slice(&(n as u64).to_be_bytes());
    bytes
}

fn refusal(at: u64, id: usize, author: usize, address: &str) -> Refusal {
    let subject = Subject {
        id: Some(EventId(bytes(id))),
        author: Some(PublicKey(bytes(author))),
        kind: Some(1),
        source: Source::Client(address.parse().unwrap()),
    };
    Refusal { at, subject, grounds: Grounds::unverified(Cause::Ban, Reason::blocked("no")) }
}

fn all() -> RefusalFilter {
    RefusalFilter { limit: usize::MAX, ..RefusalFilter::default() }
}

fn ids(log: &RefusalLog, filter: &RefusalFilter) -> Vec<usize> {
    let number = |id: EventId| u64::from_be_bytes(id.0[..8].try_into().unwrap()) as usize;
    log.find(filter).unwrap().refusals.iter().map(|saved| number(saved.id.unwrap())).collect()
}

#[test]
fn a_flood_keeps_its_newest_rows_and_spares_earlier_refusals() {
    let dir = tempfile::tempdir().unwrap();
    let log = RefusalLog::start(dir.path(), 100).unwrap();
    log.push(refusal(T, 0, 0, "203.0.113.7"));
    for n in 1..=5_000 {
        log.push(refusal(T + 3_600, n, n, "203.0.113.7"));
    }
    log.close();
    let kept = ids(&RefusalLog::new(dir.path(), 100), &all());
    assert_eq!(kept, Vec::from_iter((0..=30).chain(4_901..=5_000).rev()));
}

#[test]
fn history_counts_saved_refusals_and_leaves_pending_ones_to_the_total() {
    let dir = tempfile::tempdir().unwrap();
    let log = RefusalLog::new(dir.path(), 100);
    assert!(log.history(0, 10).unwrap().counts.is_empty());
    for (id, at) in [T - 1, T, T + 9, T + 25].into_iter().enumerate() {
        log.push(refusal(at, id, 0, "203.0.113.7"));
    }
    // A search writes what is pending.
    log.find(&all()).unwrap();
    log.push(refusal(T + 26, 4, 0, "203.0.113.7"));
    let history = log.history(T, 10).unwrap();
    assert_eq!(history.counts, [(T, 2), (T + 20, 1)]);
    assert_eq!((history.total, log.total()), (4, 5));
}

#[test]
fn quotas_apply_per_author_per_source_and_in_total() {
    let mut bursts = BurstDetector::default();
    let mut sporadic = |refusals: &mut dyn Iterator<Item = Refusal>| {
        refusals.filter(|refusal| bursts.classify(refusal) == Tier::Sporadic).count()
    };
    assert_eq!(sporadic(&mut (0..99).map(|n| refusal(T, n, 0, "203.0.113.7"))), 10);
    assert_eq!(sporadic(&mut (1..99).map(|n| refusal(T, n, n, "203.0.113.7"))), 20);
    assert_eq!(sporadic(&mut (0..99).map(|n| refusal(T, n, n, &format!("2001:db8::{n}")))), 30);
    assert_eq!(sporadic(&mut (0..99).map(|n| refusal(T, n, n, &format!("10.0.0.{n}")))), 60);
    assert_eq!(sporadic(&mut (0..99).map(|n| refusal(T + 60, n, 0, "203.0.113.7"))), 10);
}

#[test]
fn a_full_queue_drops_bursts_only_and_the_count_is_saved() {
    let dir = tempfile::tempdir().unwrap();
    // Without its thread, nothing is written before the search.
    let log = RefusalLog::new(dir.path(), 10);
    for n in 0..MAX_PENDING + 7 {
        log.push(refusal(T, n, 0, "203.0.113.7"));
    }
    log.push(refusal(T + 1, 999_999, 1, "203.0.113.8"));
    assert_eq!(ids(&log, &all())[..2], [999_999, MAX_PENDING - 1]);
    log.close();
    let page = RefusalLog::new(dir.path(), 10).find(&all()).unwrap();
    assert_eq!(page.dropped, Dropped { count: 7, last_at: Some(T) });
}

#[test]
fn searches_filter_and_page_although_the_clock_went_back() {
    let dir = tempfile::tempdir().unwrap();
    let log = RefusalLog::new(dir.path(), 100);
    assert!(ids(&log, &all()).is_empty() && fs::read_dir(dir.path()).unwrap().count() == 0);
    for (n, at) in [T - 9, T, T + 1, 5, T + 2].into_iter().enumerate() {
        log.push(refusal(at, n, n % 2, "203.0.113.7"));
    }
    assert_eq!(ids(&log, &RefusalFilter { since: Some(T), ..all() }), [4, 2, 1]);
    let author = Some(PublicKey(bytes(0)));
    assert_eq!(ids(&log, &RefusalFilter { since: Some(T), author, ..all() }), [4, 2]);
    assert_eq!(ids(&log, &RefusalFilter { id: Some(EventId(bytes(3))), ..all() }), [3]);
    assert!(ids(&log, &RefusalFilter { cause: Some(Cause::Limit), ..all() }).is_empty());
    assert!(ids(&log, &RefusalFilter { since: Some(u64::MAX), ..all() }).is_empty());
    let before = log.find(&RefusalFilter { limit: 3, ..all() }).unwrap().next;
    let rest = RefusalFilter { before, limit: 2, ..all() };
    assert_eq!((ids(&log, &rest), log.find(&rest).unwrap().next), (vec![1, 0], None));
}

#[test]
fn a_lower_limit_shrinks_the_file_and_zero_deletes_it() {
    let dir = tempfile::tempdir().unwrap();
    let size_after = |max, count| {
        let log = RefusalLog::start(dir.path(), max).unwrap();
        (0..count).for_each(|n| log.push(refusal(T, n, 0, "203.0.113.7")));
        log.close();
        fs::metadata(dir.path().join("refusals.db")).ok().map(|file| file.len())
    };
    let large = size_after(5_000, 5_000).unwrap();
    assert!(size_after(10, 1).unwrap() < large / 10);
    assert_eq!(size_after(0, 1), None);
}

#[test]
fn a_damaged_file_is_replaced_and_an_unusable_one_is_counted() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("refusals.db");
    fs::create_dir(&path).unwrap();
    let log = RefusalLog::new(dir.path(), 10);
    log.push(refusal(T, 1, 0, "203.0.113.7"));
    assert!(log.find(&all()).is_err());
    fs::remove_dir(&path).unwrap();
    fs::write(&path, [7; 8_192]).unwrap();
    log.push(refusal(T, 2, 0, "203.0.113.7"));
    assert_eq!(ids(&log, &all()), [2]);
    assert_eq!(log.find(&all()).unwrap().dropped.count, 1);
}
