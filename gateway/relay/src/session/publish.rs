//! Passes published events (EVENT) to the pipeline and answers with OK.

use std::sync::Arc;

use futures_util::FutureExt;
use nostr_gateway_pipeline::{
    Candidate, ClientApp, Origin, Outcome, PublishResult, Scope, Target,
    event::refusals::{Cause, Grounds, Subject},
    rights::owners::explained,
};
use nostr_gateway_protocol::{Event, EventId, Reason, client_message};

use super::{CompletedTask, Session, SessionEnd};
use crate::Relay;

/// The pipeline's outcome for a published event, and the event's size.
pub(super) struct Published {
    id: EventId,
    result: PublishResult,
    bytes: usize,
}

/// Where a client publishes.
struct Submission {
    relay: Arc<Relay>,
    origin: Origin,
    scope: Scope,
    app: ClientApp,
}

impl Submission {
    async fn run(self, event: Event) -> PublishResult {
        let Self { relay, origin, scope, app } = self;
        match scope {
            Scope::All => relay.root.publish(event, origin, app).await,
            Scope::Topic(name) => {
                let candidate = Candidate { event, origin, target: Target::Topics(vec![name]) };
                explained(relay.ingest.submit_explained(candidate).await)
            }
        }
    }

    /// `refusal` is that of the access rules.
    async fn run_for_outsider(self, event: Event, refusal: Reason) -> PublishResult {
        let (cause, reason) = match self.relay.takes_from_outsider(&event).await {
            Ok(true) => return Self { origin: self.origin.by_outsider(), ..self }.run(event).await,
            Ok(false) => (Cause::Access, refusal),
            // The store logs why it fails.
            Err(_) => (Cause::Error, Reason::error("the answered event could not be looked up")),
        };
        let grounds = Grounds::unverified(cause, reason.clone());
        self.relay.ingest.refusals().record(Subject::of(&event, &self.origin), grounds);
        (Outcome::Refused(cause, reason), None)
    }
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
        let refusal = self.refusal_to_write(&event);
        if let Some(reason) = &refusal
            && !(self.relay.may_take_from_outsider(event.kind) && self.refusal_of_topic().is_none())
        {
            let cause = if self.is_unjoined { Cause::Routing } else { Cause::Access };
            self.record_refusal(&event, cause, reason);
            return Ok(refusal);
        }
        if let Some(Err(limited)) = self.message_rates().map(|rates| rates.event()) {
            self.record_refusal(&event, Cause::Limit, &limited.reason);
            return self.refuse_or_close(limited).map(Some);
        }
        if let Some(reason) = self.refusal_for_room(&event) {
            return Ok(Some(reason));
        }
        let (id, bytes) = (event.id, event.json().len());
        self.bytes_in_flight += bytes;
        if let Origin::Client { viewer, .. } = &mut self.origin {
            *viewer = self.viewer.load_full();
        }
        let submission = Submission {
            relay: self.relay.clone(),
            origin: self.origin.clone(),
            scope: self.scope.clone(),
            app: self.app,
        };
        let done = move |result| CompletedTask::Published(Published { id, result, bytes });
        self.in_flight.push(match refusal {
            None => submission.run(event).map(done).boxed(),
            Some(reason) => submission.run_for_outsider(event, reason).map(done).boxed(),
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
