//! Passes published events (EVENT) to the pipeline and answers with OK.

use futures_util::FutureExt;

use super::{CompletedTask, Session, SessionEnd};
use crate::{
    pipeline::{Candidate, Outcome, Scope, Target},
    protocol::{Event, EventId, Reason, TopicName, client_message},
};

/// The pipeline's outcome for a published event, and the event's size.
pub(super) struct Published {
    id: EventId,
    outcome: Outcome,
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
            return Ok(Some(reason));
        }
        if let Some(Err(limited)) = self.rates.as_ref().map(|rates| rates.event()) {
            return self.refuse_or_close(limited).map(Some);
        }
        let target = match &self.scope {
            Scope::All => Target::Routed,
            Scope::Topic(name) => Target::Topics(vec![TopicName::clone(name)]),
        };
        let (id, ingest) = (event.id, self.relay.ingest.clone());
        let bytes = event.json().len();
        self.bytes_in_flight += bytes;
        let candidate = Candidate { event, origin: self.origin.clone(), target };
        self.in_flight.push(
            async move {
                let outcome = ingest.submit(candidate).await;
                CompletedTask::Published(Published { id, outcome, bytes })
            }
            .boxed(),
        );
        Ok(None)
    }

    pub(super) async fn published(&mut self, published: Published) -> Result<(), SessionEnd> {
        let Published { id, outcome, bytes } = published;
        self.bytes_in_flight -= bytes;
        let (accepted, text) = outcome.ok();
        let prefix = outcome.refusal().map(|reason| reason.prefix);
        self.answer(prefix, client_message::ok(&id, accepted, &text)).await
    }
}
