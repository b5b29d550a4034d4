//! The pipeline's answer for one event: the outcome for its sender, and the grounds of a refusal for the
//! operator.

use nostr_gateway_protocol::{Event, Reason, TopicName};

use crate::{
    Outcome, Remark,
    event::refusals::{Cause, Grounds},
};

pub(crate) struct Answer {
    pub outcome: Outcome,
    /// Boxed to keep the reply channel small: most events are accepted.
    pub grounds: Option<Box<Grounds>>,
    pub remark: Option<Remark>,
    pub successor: Option<Box<Successor>>,
}

impl Answer {
    /// The event is stored, delivered or a duplicate.
    pub const fn accepted(outcome: Outcome) -> Self {
        Self { outcome, grounds: None, remark: None, successor: None }
    }

    /// The sender gets `outcome`, whatever the grounds are.
    pub fn with(outcome: Outcome, grounds: Grounds) -> Self {
        Self { outcome, grounds: Some(Box::new(grounds)), remark: None, successor: None }
    }

    /// Adds a remark, unless the sender learns that the event is refused.
    pub fn remarking(self, remark: Option<Remark>) -> Self {
        Self { remark: remark.filter(|_| self.outcome.refusal().is_none()), ..self }
    }

    /// The sender gets the reason of the grounds.
    pub fn refused(grounds: Grounds) -> Self {
        Self::with(Outcome::Refused(grounds.cause, grounds.reason.clone()), grounds)
    }

    /// The pipeline has dropped the event without a decision.
    pub fn unprocessed() -> Self {
        Self::refuse_unverified(Cause::Error, Reason::error("the event could not be processed"))
    }

    /// Refuses an event whose signature was not checked.
    pub fn refuse_unverified(cause: Cause, reason: Reason) -> Self {
        Self::refused(Grounds::unverified(cause, reason))
    }

    /// Refuses an event with a valid signature, but reports success to its sender.
    pub fn refuse_silently(cause: Cause, reason: Reason) -> Self {
        Self::with(Outcome::Shadowed, Grounds::verified(cause, reason))
    }

    /// Refuses an event with a valid signature.
    pub fn refuse_verified(cause: Cause, reason: Reason) -> Self {
        Self::refused(Grounds::verified(cause, reason))
    }
}

/// A stored event to submit for the topic that has delivered an obsolete one.
pub(crate) struct Successor {
    pub event: Event,
    pub topic: TopicName,
    /// Records the obsolete event as discarded. Until then, members offer it again.
    pub on_settled: Box<dyn FnOnce() + Send + Sync>,
}
