//! Tests that an expired version keeps the older ones away, and what is kept of it.

use nostr_gateway_pipeline::{EventWriter, Removal};
use nostr_gateway_protocol::{EventId, Filter};
use nostr_gateway_sys::tasks;

use super::*;
use crate::tests::write_from;

const LISTING: u16 = 30_402;
const DAY: u64 = 24 * HOUR;

fn lasting(author: u64, at: u64) -> VerifiedEvent {
    event(author, at, LISTING, json!([["d", "chair"]]), "for sale")
}

/// A version of time 20 that has expired so many days ago.
fn expired(author: u64, days: u64) -> VerifiedEvent {
    let expiration = (unix_now() - days * DAY).to_string();
    event(author, 20, LISTING, json!([["d", "chair"], ["expiration", expiration]]), "sold")
}

impl Bench {
    /// Only `town` is public.
    async fn publish(&self, event: &VerifiedEvent, name: &str) -> WriteOutcome {
        write_from(&self.store, event, &[name], name != "town", client()).await
    }

    async fn offers(&self, event: &Event, name: &str) -> bool {
        !self.store.expired_versions(topic(name), vec![event.id]).await.unwrap().is_empty()
    }

    async fn refuses_older(&self, author: u64) -> bool {
        self.publish(&lasting(author, 10), "town").await == WriteOutcome::SupersededByExpired
    }
}

#[tokio::test]
async fn an_expired_version_replaces_what_it_would_if_it_were_stored() {
    let mut bench = Bench::with(&[]).await;
    // Where the version of time 20 has expired; where and with which time another arrives; whether that is refused.
    let cases = [
        ("town", "town", 10, true),
        ("town", "den", 10, true),
        ("den", "den", 10, true),
        ("den", "town", 10, false),
        ("den", "club", 10, false),
        ("town", "town", 21, false),
    ];
    for (author, case @ (expired_in, arrives_in, at, is_refused)) in (1..).zip(cases) {
        bench.publish(&expired(author, 1), expired_in).await;
        bench.round().await;
        let outcome = bench.publish(&lasting(author, at), arrives_in).await;
        assert_eq!(outcome == WriteOutcome::SupersededByExpired, is_refused, "{case:?}");
        assert_eq!(matches!(outcome, WriteOutcome::New(_)), !is_refused, "{case:?}");
    }

    // Within one second, the lower id is the newer version.
    for author in 10..30 {
        let sold = expired(author, 1);
        let rival = lasting(author, 20);
        bench.publish(&sold, "town").await;
        bench.round().await;
        let outcome = bench.publish(&rival, "town").await;
        assert_eq!(outcome == WriteOutcome::SupersededByExpired, sold.id < rival.id);
    }
    bench.store.close().await;
}

#[tokio::test]
async fn a_version_that_a_wrong_clock_has_removed_is_fetched_again() {
    let mut bench = Bench::with(&[]).await;
    let early = expired(1, 1);
    bench.publish(&early, "town").await;
    bench.round().await;
    assert_eq!(bench.rows("gone"), 1);

    let set_clock_back = "UPDATE expired_versions SET expires_at = unixepoch() + 3600";
    bench.store.change(move |connection| connection.execute(set_clock_back, [])).await.unwrap();
    bench.maintenance.as_mut().unwrap().measured = None;
    bench.round().await;
    assert_eq!(bench.rows("gone"), 0);
    assert!(matches!(bench.publish(&early, "town").await, WriteOutcome::New(_)));
    bench.store.close().await;
}

#[tokio::test]
async fn a_proof_is_offered_in_its_topic_for_90_days() {
    let mut bench = Bench::with(&[]).await;
    let [recent, old, private] = [expired(1, 89), expired(2, 91), expired(3, 1)];
    bench.write_to(vec![recent.clone(), old.clone()], &["town"]).await;
    bench.publish(&private, "den").await;
    bench.round().await;
    // Free space or a new rule ends evictions, but not the offer.
    bench.maintain(|it| discarded::forget_evicted(&it.database, &it.writes, None).map(drop)).await;

    assert_eq!(bench.rows("events"), 0);
    assert!(bench.offers(&recent, "town").await);
    assert!(!bench.offers(&recent, "den").await);
    assert!(!bench.offers(&private, "town").await);
    assert!(!bench.offers(&private, "den").await, "this store's topic is no longer private");
    assert!(!bench.offers(&old, "town").await);
    assert!(bench.refuses_older(2).await);
    bench.store.close().await;
}

#[tokio::test]
async fn the_operator_deletes_and_bans_proofs() {
    let mut bench = Bench::with(&[]).await;
    let versions = [1, 2, 3, 4].map(|author| expired(author, 1));
    bench.write_to(versions.to_vec(), &["town"]).await;
    for _ in ["still stored", "kept as proofs"] {
        let found = bench.store.kept_expired_versions(Filter::default(), Some(topic("town"))).await;
        assert_eq!(found.unwrap().len(), versions.len());
        bench.round().await;
    }

    let ban = |author, keep: &[EventId]| Removal::Author {
        key: key(author),
        keep: keep.into(),
        keeps_requests_to_vanish: false,
    };
    let removals = [
        (Removal::Events(vec![versions[0].id]), false),
        (Removal::Event(versions[1].id), false),
        (ban(3, &[]), false),
        (ban(4, &[versions[3].id]), true),
    ];
    for (version, (removal, stays)) in versions.iter().zip(removals) {
        let (store, removed) = (bench.store.clone(), removal.clone());
        tasks::blocking(move || store.remove(removed)).await.unwrap().unwrap();
        assert_eq!(bench.offers(version, "town").await, stays, "{removal:?}");
    }
    assert!(bench.refuses_older(1).await);
    bench.store.close().await;
}

#[tokio::test]
async fn no_other_author_deletes_a_proof() {
    let mut bench = Bench::with(&[]).await;
    let versions = [1, 2, 3, 4].map(|author| expired(author, 1));
    bench.write_to(versions.to_vec(), &["town"]).await;
    bench.round().await;

    let requests = [
        (1, kinds::DELETION, json!(["e", versions[0].id.to_string()]), false),
        (2, kinds::DELETION, json!(["a", format!("{LISTING}:{}:chair", key(2))]), false),
        (3, kinds::VANISH, json!(["relay", "ALL_RELAYS"]), false),
        (9, kinds::DELETION, json!(["e", versions[3].id.to_string()]), true),
    ];
    for (version, (author, kind, tag, stays)) in versions.iter().zip(requests) {
        bench.publish(&event(author, 30, kind, json!([tag]), ""), "town").await;
        assert_eq!(bench.offers(version, "town").await, stays, "{tag}");
    }
    assert!(bench.refuses_older(1).await);
    bench.store.close().await;
}

#[tokio::test]
async fn strangers_expired_versions_displace_no_others() {
    let mut bench = Bench::with(&[]).await;
    let kept = expired(1, 5);
    bench.publish(&kept, "town").await;
    let flood = (2..50).map(|author| (expired(author, 1), neighbor("town", 1)));
    bench.deliver_each(flood.collect()).await;
    bench.round().await;
    assert_eq!(bench.rows("expired_versions"), 49);

    bench.maintain(|it| expired_versions::trim(&it.database, &it.writes, 2_000).map(drop)).await;
    assert_eq!(bench.rows("expired_versions"), 5);
    assert_eq!(bench.rows("expired_versions WHERE json NOT NULL"), 1);
    assert!(bench.offers(&kept, "town").await);
    bench.store.close().await;
}
