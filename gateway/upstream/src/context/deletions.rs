//! Asks a relay daily for the deletions by all authors whose events it has delivered. Passes ask only for those in the
//! context of the notes that the stream selects today.

use std::{collections::BTreeSet, sync::atomic::Ordering, time::Duration};

use nostr_gateway_pipeline::{
    Span, StoreError,
    traits::store::upstream::{AuthorsByRelay, QueryPartId},
};
use nostr_gateway_protocol::PublicKey;
use nostr_gateway_sys::clock::unix_now;
use tokio::{sync::Mutex, time::Instant};

use super::session::Session;
use crate::{
    backfill::{BackfillError, BackfillState, LOOK_BACK_S},
    receive::relay_query::QueryPart,
    relays::Priority,
};

/// The key of the time at which the relay was last asked.
const OF_DELETIONS: QueryPartId = 0x6465_6c65_7469_6f6e;
/// Less than a day, so that each daily visit asks.
const INTERVAL_S: u64 = 23 * 3_600;
/// The relays of a stream share one scan of the store for this long. [`LOOK_BACK_S`] covers the authors that it lacks.
const SCAN_TTL: Duration = Duration::from_secs(3_600);

/// The last scan, and its time.
#[derive(Default)]
pub(super) struct DeliveredAuthors(Mutex<Option<(AuthorsByRelay, Instant)>>);

impl DeliveredAuthors {
    async fn of(&self, backfill: &BackfillState) -> Result<BTreeSet<PublicKey>, StoreError> {
        let mut scan = self.0.lock().await;
        let (by_relay, _) = match scan.take().filter(|(_, at)| at.elapsed() < SCAN_TTL) {
            Some(recent) => scan.insert(recent),
            None => {
                let by_relay = backfill.store.authors_by_relay(backfill.key.stream.clone()).await?;
                scan.insert((by_relay, Instant::now()))
            }
        };
        Ok(by_relay.get(&*backfill.key.url).cloned().unwrap_or_default())
    }
}

impl Session<'_> {
    /// Does nothing before it is due.
    pub async fn fetch_deletions(&self) -> Result<(), BackfillError> {
        let backfill = &self.relay.backfill;
        let now = unix_now();
        let is_recent = |at: u64| now.abs_diff(at) < INTERVAL_S;
        if is_recent(self.context.deletions_at.load(Ordering::Relaxed)) || !self.needs_deletions() {
            return Ok(());
        }

        // At first, the passes have just asked about all that the relay has delivered.
        let saved = backfill.store.covered_spans(backfill.key.clone(), OF_DELETIONS).await?;
        if let Some(&Span { until: asked_at, .. }) = saved.last() {
            if is_recent(asked_at) {
                self.context.deletions_at.store(asked_at, Ordering::Relaxed);
                return Ok(());
            }
            if backfill.look_back_quota.left().await? == 0 {
                return Ok(());
            }
            self.fetch_deletions_since(asked_at.min(now).saturating_sub(LOOK_BACK_S)).await?;
        }

        if self.is_all_answered().await? {
            let spans = vec![Span { from: 0, until: now }];
            backfill.store.save_covered_spans(backfill.key.clone(), OF_DELETIONS, spans).await?;
            self.context.deletions_at.store(now, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Whether the relay is read for posts, and the stream's own queries do not bring the deletions of everyone.
    fn needs_deletions(&self) -> bool {
        let demand = self.context.demand.borrow();
        demand.wanted.iter().chain(&demand.answered).any(QueryPart::has_posts)
            && !demand.wanted.iter().any(QueryPart::selects_all_deletions)
    }

    async fn fetch_deletions_since(&self, since: u64) -> Result<(), BackfillError> {
        let backfill = &self.relay.backfill;
        let mut people = self.context.stream.delivered_authors.of(backfill).await?;
        people.retain(|person| !self.is_followed_here(person));

        let before = self.transferred.load(Ordering::Relaxed);
        let fetched = self.fetch_changes(&Vec::from_iter(people), since, Priority::History).await;
        backfill.look_back_quota.charge(self.transferred.load(Ordering::Relaxed) - before);
        fetched
    }
}
