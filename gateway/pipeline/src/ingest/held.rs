//! Stores or deletes held events, when the operator or a plugin's job has decided.

use nostr_gateway_protocol::{EventId, Reason, VerifiedEvent};
use nostr_gateway_sys::clock::unix_now;

use super::{Candidate, Ingest};
use crate::{
    Audience, DiscardReason, Namespace, Origin, Outcome, PendingReview, ReviewQueue, StoreError,
    Target,
    budget::Admission,
    refusals::{Cause, Grounds, Subject},
    retry::{Discard, StreamRetry},
    review::JobVerdict,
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

    /// Ends an event's wait for the plugin that stores its data under this name.
    pub async fn end_wait(
        &self,
        queue: &dyn ReviewQueue,
        id: EventId,
        name: &str,
        verdict: JobVerdict,
    ) -> Result<(), StoreError> {
        let Some(held) = queue.pending(Some(id)).await?.pop() else { return Ok(()) };
        let origin = Origin::of_log_name(&held.origin);
        if let JobVerdict::Reject(reason) = verdict {
            let plugin = Namespace::parse(name).plugin.to_owned();
            // First, so that a crash cannot lose the event.
            if matches!(origin, Origin::Upstream { .. }) {
                let retries = self.budgets().retries();
                let retry =
                    retries.stream_retry(&held.origin, held.received_at..unix_now(), reason.prefix);
                queue.record_stream_refusal(id, plugin.clone(), retry).await?;
                if retry == StreamRetry::WhenRelayAnswers {
                    retries.wake_streams();
                }
            }
            let plugin = Some(plugin);
            let grounds =
                Grounds { plugin: plugin.clone(), ..Grounds::verified(Cause::Plugin, reason) };
            if self.delete_held(queue, &held, grounds).await?
                && let Some(topic) = origin.topic()
                && let Ok(event) = VerifiedEvent::verify(held.event)
            {
                let discard = Discard::new(Some(topic.clone()), DiscardReason::Rejected);
                self.writer.record_discarded(&event, Discard { plugin, ..discard });
            }
        } else if queue.end_wait(id, name.to_owned(), verdict == JobVerdict::Review).await? {
            self.store_held(queue, held, origin).await?;
        }
        Ok(())
    }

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
        let admitted = waiting.and_then(|waiting| waiting.account).map(|account| Admission {
            account: Ok(self.budgets.account_for(&event.pubkey, account)),
            delivery: None,
        });
        let candidate = Candidate { event, origin, target: Target::Approved(placement) };
        let (outcome, _) = self.submit_with(candidate, None, admitted).await;
        if outcome.is_settled() {
            queue.dismiss(id).await?;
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
            self.refusals
                .record(Subject::of(&held.event, &Origin::of_log_name(&held.origin)), grounds);
        }
        Ok(is_dismissed)
    }
}
