//! Passes published events (EVENT) to the pipeline and answers with OK.

use futures_util::FutureExt;
use nostr_gateway_pipeline::{
    Candidate, Origin, PublishResult, Scope, Target, owners::explained, refusals::Cause,
};
use nostr_gateway_protocol::{Event, EventId, Reason, client_message};

use super::{CompletedTask, Session, SessionEnd};

/// The pipeline's outcome for a published event, and the event's size.
pub(super) struct Published {
    id: EventId,
    result: PublishResult,
    bytes: usize,
}

impl Session {
    pub(super) async fn publish(&mut self, event: Event) -> Result<(), SessionEnd> {
        let id = event.id;
        match self.submit(event)? {
            None => Ok(()),
            // Boxed to keep the session's future small.
            Some(reason) => {
                let answer = client_message::ok(&id, false, &reason.to_string());
                Box::pin(self.answer(Some(reason.prefix), answer)).await
            }
        }
    }

    /// Submits an event to the pipeline. Returns the reason if it is refused immediately.
    fn submit(&mut self, event: Event) -> Result<Option<Reason>, SessionEnd> {
        if let Some(reason) = self.refusal_to_write(&event) {
            let cause = if self.is_unjoined { Cause::Routing } else { Cause::Access };
            self.record_refusal(&event, cause, &reason);
            return Ok(Some(reason));
        }
        if let Some(Err(limited)) = self.message_rates().map(|rates| rates.event()) {
            self.record_refusal(&event, Cause::Limit, &limited.reason);
            return self.refuse_or_close(limited).map(Some);
        }
        let (id, bytes) = (event.id, event.json().len());
        self.bytes_in_flight += bytes;
        if let Origin::Client { viewer, .. } = &mut self.origin {
            *viewer = self.viewer.load_full();
        }
        let (relay, origin, app) = (self.relay.clone(), self.origin.clone(), self.app);
        let done = move |result| CompletedTask::Published(Published { id, result, bytes });
        self.in_flight.push(match &self.scope {
            Scope::All => async move { done(relay.root.publish(event, origin, app).await) }.boxed(),
            Scope::Topic(name) => {
                let candidate =
                    Candidate { event, origin, target: Target::Topics(vec![name.clone()]) };
                async move { done(explained(relay.ingest.submit_explained(candidate).await)) }
                    .boxed()
            }
        });
        Ok(None)
    }

    pub(super) async fn published(&mut self, published: Published) -> Result<(), SessionEnd> {
        let Published { id, result: (outcome, remark), bytes } = published;
        self.bytes_in_flight -= bytes;
        let (accepted, text) = outcome.ok();
        let prefix = outcome.refusal().map(|reason| reason.prefix);
        self.answer(prefix, client_message::ok(&id, accepted, &remark.unwrap_or(text))).await
    }
}
