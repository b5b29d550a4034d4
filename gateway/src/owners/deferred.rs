//! Shares deferred events when their time is over, and saves what was learned about clients.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{OwnerService, clients::MAX_FACTS};
use crate::{
    clock::unix_now,
    pipeline::{
        Audience, DeferredSharing, LocalReason, Origin, Outcome, Placement, StoreError, Target,
        event::refusals::Cause, placement::PRIVATE_COPY_WAIT,
    },
    protocol::EventId,
    store::{
        owners::{client_facts::ClientFact, deferred_sharing::DeferredEvent},
        waiting::Downtimes,
    },
};

/// A cache shows itself within this time, because it also writes old events.
const NEW_AUTHOR_WAIT: Duration = Duration::from_secs(5);
/// Like [`PRIVATE_COPY_WAIT`] for an ephemeral event, which waits in memory, and is soon worthless.
pub(super) const EPHEMERAL_WAIT: Duration = Duration::from_millis(500);
/// Changes in this time are handled together.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(100);

fn time_left(deferred: &DeferredEvent, downtimes: &Downtimes) -> Duration {
    let is_new_author = deferred.sharing.then == Audience::Local(LocalReason::NewAuthor);
    let wait = if is_new_author { NEW_AUTHOR_WAIT } else { PRIVATE_COPY_WAIT };
    let off = Duration::from_secs(downtimes.off_since(deferred.since));
    wait.saturating_sub(deferred.age.saturating_sub(off))
}

impl OwnerService {
    /// Runs until the gateway stops.
    pub(super) async fn release_loop(self: Arc<Self>) {
        let rounds = async {
            loop {
                self.save_facts().await;
                // The store logs why it fails.
                let next = self.release_due().await.unwrap_or(Some(NEW_AUTHOR_WAIT));
                let changed = async {
                    tokio::select! {
                        () = self.clients_changed.notified() => {}
                        () = self.setup.store.owners().has_fetched() => {}
                    }
                };
                tokio::select! {
                    () = sleep(next.unwrap_or(Duration::MAX)) => {}
                    () = changed, if next != Some(Duration::ZERO) => sleep(MIN_ROUND_INTERVAL).await,
                }
            }
        };
        self.setup.tasks.token().run_until_cancelled(rounds).await;
        self.save_facts().await;
    }

    async fn save_facts(&self) {
        let store = &self.setup.store;
        let facts = self.clients.lock().take_unsaved();
        if !facts.is_empty()
            && let Err(error) = store.save_client_facts(facts, MAX_FACTS).await
        {
            tracing::debug!(%error, "cannot save what is known about clients");
        }
        let fetched = store.owners().take_fetched();
        if !fetched.is_empty()
            && let Err(error) = store.mark_fetched(fetched).await
        {
            tracing::debug!(%error, "cannot save which messages clients have fetched");
        }
    }

    /// Returns the time until the next event is due.
    async fn release_due(&self) -> Result<Option<Duration>, StoreError> {
        let deferred = self.setup.store.deferred_events().await?;
        let downtimes = self.setup.store.downtimes().await?;
        let mut due = Vec::new();
        let mut waits = Vec::new();
        for deferred in deferred {
            let left = time_left(&deferred, &downtimes);
            if left.is_zero() {
                due.push(deferred);
            } else {
                waits.push(left);
            }
        }
        if due.is_empty() {
            return Ok(waits.into_iter().min());
        }
        // An answer goes where the event that it answers has gone.
        let (mut released, mut batch) = (Vec::new(), Vec::new());
        for deferred in due {
            if deferred.age > NEW_AUTHOR_WAIT * 2 {
                released.push(self.release(deferred).await);
            } else {
                batch.push(self.release(deferred));
            }
        }
        released.extend(join_all(batch).await);
        self.setup.store.end_deferral(released.into_iter().collect::<Result<_, _>>()?).await?;
        Ok(Some(Duration::ZERO))
    }

    /// Returns the id, and the reason for which the event stays local if it was not shared.
    async fn release(&self, deferred: DeferredEvent) -> Result<(EventId, LocalReason), StoreError> {
        let DeferredEvent { id, sharing, .. } = deferred;
        let DeferredSharing { client, then, topics, is_trusted, uses_outbox, .. } = sharing;
        let ended = Ok((id, LocalReason::CachingClient));
        let is_cache = || self.clients.lock().knows(ClientFact::Caches(client), unix_now());
        let local = match then {
            Audience::Local(LocalReason::NewAuthor) => {
                is_cache().then_some(LocalReason::CachingClient)
            }
            Audience::Local(reason) => Some(reason),
            _ => None,
        };
        let Some(stored) = self.setup.store.locate(id).await? else { return ended };
        let Placement { audience, is_from_relay, .. } = stored.placement;
        let event = Arc::unwrap_or_clone(stored.event);
        let origin = Origin::unknown_client();
        if let Some(reason) = local {
            // Open subscriptions have not got it yet.
            if audience == Audience::Local(LocalReason::Waiting) {
                let placement = Placement::new(Audience::Local(reason), Vec::new());
                self.submit(event, origin, Target::Approved(placement)).await;
            }
            return Ok((id, reason));
        }
        if audience.is_private() && !is_from_relay {
            return ended;
        }
        let author = event.pubkey;
        if then != Audience::Public {
            self.learn(ClientFact::Author(client, author));
        }
        let outcome = self.submit(event, origin, Target::Released { topics, is_trusted }).await;
        if !outcome.is_settled() {
            return Err(StoreError::Other(outcome.ok().1.into_owned()));
        }
        if matches!(outcome, Outcome::Shadowed | Outcome::Refused(Cause::Plugin | Cause::Review, _))
        {
            return Ok((id, LocalReason::Filtered));
        }
        if !self.setup.store.owners().contains(&author) {
            return ended;
        }

        self.cards_changed.notify_one();
        if uses_outbox {
            // The store logs why it fails.
            let _ = self.setup.deliveries.queue_for_relays(id, author, BTreeSet::new()).await;
        }
        ended
    }
}
