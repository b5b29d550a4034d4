//! Fetches events again that were dated too far in the future, once the limits accept them.
//!
//! Only the first such time is remembered. The backfill that it causes has no end, so it meets the later
//! events again. So does the first backfill after a restart.

use std::{convert::Infallible, time::Duration};

use tokio::time::sleep;

use super::{Signals, UpstreamRelay};

/// The longest wait between two checks, because the clock may be set at any time.
const MAX_CHECK_INTERVAL_S: u64 = 60;
/// Limits the backfills that authors can cause with the dates of their events.
const MIN_BACKFILL_INTERVAL: Duration = Duration::from_secs(60);

impl UpstreamRelay {
    /// Causes a backfill whenever such an event has become valid. Never returns.
    pub(super) async fn fetch_early_events(&self, signals: &Signals) -> Infallible {
        let mut too_early = self.source.too_early.subscribe();
        loop {
            let first = *too_early.borrow_and_update();
            let Some(created_at) = first else {
                // Never fails: `self` holds the sender.
                let _ = too_early.changed().await;
                continue;
            };
            let left_s = created_at.saturating_sub(self.source.takes_until());
            if left_s > 0 {
                tokio::select! {
                    () = sleep(Duration::from_secs(left_s.min(MAX_CHECK_INTERVAL_S))) => {}
                    _ = too_early.changed() => {}
                }
                continue;
            }
            let parts = Vec::from_iter(self.demand.borrow().wanted.iter().map(|query| query.part));
            for part in &parts {
                // If our own clock was behind, the time of these events may count as complete by now.
                let Ok(coverage) = self.backfill.coverage(*part).await else { continue };
                coverage.lock().await.cut_from(created_at);
            }
            self.source.too_early.send_replace(None);
            signals.missed(parts);
            sleep(MIN_BACKFILL_INTERVAL).await;
        }
    }
}
