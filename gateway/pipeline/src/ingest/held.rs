//! Stores or deletes held events, when the operator or a plugin's job has decided.

use std::time::Duration;

use nostr_gateway_protocol::{EventId, Prefix, Reason, VerifiedEvent};
use nostr_gateway_sys::clock::{since_epoch, unix_now};
use tokio::time::sleep;

use super::{Candidate, Ingest};
use crate::{
    Audience, DiscardReason, Namespace, Origin, Outcome, PendingReview, ReviewQueue, StoreError,
    Target,
    budget::Admission,
    event::refusals::{Cause, Grounds, Subject},
    placement::PRIVATE_COPY_WAIT,
    refetch::retry::{Discard, StreamRetry},
    sending::Rejected,
    traits::store::review::JobVerdict,
};

impl Ingest {
    /// Stores an event of the review queue without asking the plugins again; `None` if it is not in the queue.
    pub async fn approve(
        &self,
        queue: &dyn ReviewQueue,
        id: EventId,
    ) -> Result<Option<Outcome>, StoreError> {
        let Some(held) = queue.pending(Some(id)).await?.pop() else { return Ok(None) };
        // The operator gets the true outcome, also for private events.
        let origin = Origin::of_log_name(&held.origin).by_operator();
        self.store_held(queue, PendingReview { waiting: None, ..held }, origin).await.map(Some)
    }

    /// Deletes an event from the review queue. Returns whether it was there.
    pub async fn reject(&self, queue: &dyn ReviewQueue, id: EventId) -> Result<bool, StoreError> {
        let Some(held) = queue.pending(Some(id)).await?.pop() else { return Ok(false) };
        self.delete_held(queue, &held, Grounds::of_review("rejected in review", &held.reason)).await
    }

    /// Applies the verdict of a job. `namespace` is that of the job's plugin.
    pub async fn end_wait(
        &self,
        queue: &dyn ReviewQueue,
        id: EventId,
        namespace: &str,
        verdict: JobVerdict,
    ) -> Result<(), StoreError> {
        let Some(held) = after_private_copy(queue, id).await? else { return Ok(()) };
        if let JobVerdict::Reject(reason) = verdict {
            let plugin = Namespace::parse(namespace).plugin;
            return self.reject_for_job(queue, held, plugin, reason).await;
        }
        let needs_review = verdict == JobVerdict::Review;
        let was_last_wait = queue.end_wait(id, namespace.to_owned(), needs_review).await?;
        if was_last_wait {
            let origin = Origin::of_log_name(&held.origin);
            self.store_held(queue, held, origin).await?;
        }
        Ok(())
    }

    /// Deletes a held event, and records what is needed to fetch it again when the plugin changes its mind.
    async fn reject_for_job(
        &self,
        queue: &dyn ReviewQueue,
        held: PendingReview,
        plugin: &str,
        reason: Reason,
    ) -> Result<(), StoreError> {
        let origin = Origin::of_log_name(&held.origin);
        // Record the retry before deleting the event, so that a crash in between cannot lose the event.
        if matches!(origin, Origin::Upstream { .. }) {
            let retries = self.retries();
            let waited = held.received_at..unix_now();
            let retry = retries.stream_retry(&held.origin, waited, reason.prefix);
            queue.record_stream_refusal(held.event.id, plugin.to_owned(), retry).await?;
            if retry == StreamRetry::WhenRelayAnswers {
                retries.wake_streams();
            }
        }
        let plugin = Some(plugin.to_owned());
        let grounds =
            Grounds { plugin: plugin.clone(), ..Grounds::verified(Cause::Plugin, reason) };
        let is_deleted = self.delete_held(queue, &held, grounds).await?;
        if is_deleted
            && let Some(topic) = origin.topic()
            && let Ok(event) = VerifiedEvent::verify(held.event)
        {
            let discard = Discard::new(Some(topic.clone()), DiscardReason::Rejected);
            self.writer.record_discarded(&event, Discard { plugin, ..discard });
        }
        Ok(())
    }

    /// Submits a held event with its saved placement. It stays in the queue if that fails for a temporary reason.
    async fn store_held(
        &self,
        queue: &dyn ReviewQueue,
        held: PendingReview,
        origin: Origin,
    ) -> Result<Outcome, StoreError> {
        let PendingReview { event, placement, waiting, is_trusted, .. } = held;
        let origin = origin.with_local_user(is_trusted);
        if placement.audience == Audience::Private
            && !self.routing.private.are_all_private(&placement.topics)
        {
            let reason = Reason::error("its private topic no longer exists");
            return Ok(Outcome::Refused(Cause::Routing, reason));
        }
        let id = event.id;
        let is_by_operator = waiting.is_none();
        // An event that has waited for a job stays in its budget, but its delivery is not metered again.
        let admitted = waiting.and_then(|waiting| waiting.account).map(|account| Admission {
            account: Ok(self.budgets.account_for(&event.pubkey, account)),
            delivery: None,
        });
        let candidate = Candidate { event, origin, target: Target::Approved(placement) };
        let (outcome, _) = self.submit_with(candidate, None, admitted, None).await;

        // The operator wants this event, and can approve it again with other limits.
        let is_limited = matches!(outcome, Outcome::Refused(Cause::Retention | Cause::Budget, _));
        if outcome.is_settled() && !(is_by_operator && is_limited) {
            queue.end_approved(id).await?;
        }
        Ok(outcome)
    }

    async fn delete_held(
        &self,
        queue: &dyn ReviewQueue,
        held: &PendingReview,
        grounds: Grounds,
    ) -> Result<bool, StoreError> {
        let is_dismissed = queue.dismiss(held.event.id).await?;
        if is_dismissed {
            let origin = Origin::of_log_name(&held.origin);
            let is_temporary = matches!(grounds.reason.prefix, Prefix::Error | Prefix::RateLimited);
            if let (Origin::Upstream { .. }, Some(plugin), false) =
                (&origin, &grounds.plugin, is_temporary)
            {
                let way = Rejected::from_relay(
                    &held.event,
                    held.origin.clone(),
                    held.placement.topics.clone(),
                );
                self.writer.record_rejected(held.event.id, way, plugin.clone());
            }
            self.refusals.record(Subject::of(&held.event, &origin), grounds);
        }
        Ok(is_dismissed)
    }
}

/// Reads a held event once its client has had the time to send it to a private topic, which changes its placement.
async fn after_private_copy(
    queue: &dyn ReviewQueue,
    id: EventId,
) -> Result<Option<PendingReview>, StoreError> {
    let Some(held) = queue.pending(Some(id)).await?.pop() else { return Ok(None) };

    // The time of its arrival is rounded down.
    let age = since_epoch().saturating_sub(Duration::from_secs(held.received_at + 1));
    let awaits_copy = held.waiting.as_ref().is_some_and(|waiting| waiting.awaits_private_copy);
    if !awaits_copy || age >= PRIVATE_COPY_WAIT {
        return Ok(Some(held));
    }

    sleep(PRIVATE_COPY_WAIT.saturating_sub(age)).await;
    Ok(queue.pending(Some(id)).await?.pop())
}
