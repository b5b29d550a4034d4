//! Records fetched events that were refused before their verification, so that they are not fetched again.

use nostr_gateway_protocol::{Event, Prefix, TopicName, VerifiedEvent};
use nostr_gateway_sys::clock::unix_now;

use super::Ingest;
use crate::{DiscardReason, Outcome, budget::Class, refusals::Cause, retry::Discard};

impl Ingest {
    /// Records the refusal of the event with this JSON, unless a worker or the store has done so. Returns false
    /// if the event is forged. Blocks.
    pub fn record_refusal(&self, json: &str, topic: Option<TopicName>, outcome: &Outcome) -> bool {
        let (cause, reason) = match outcome {
            Outcome::Refused(Cause::Plugin | Cause::Review, _) => return true,
            Outcome::Refused(Cause::Deleted | Cause::Replaced, _) if topic.is_some() => {
                return true;
            }
            Outcome::Refused(cause, reason) if outcome.is_settled() => (cause, reason),
            _ => return !matches!(outcome, Outcome::Forged(_)),
        };
        let Ok(Ok(event)) = Event::parse(json).map(VerifiedEvent::verify) else { return false };
        let is_too_old = reason.prefix == Prefix::Restricted;
        let is_stranger = self.budgets.class_of(&event.pubkey) == Class::Stranger;
        let reason = match cause {
            // It may be accepted when its time has come.
            Cause::Limit if event.created_at > unix_now() => return true,
            // The ban was lifted since.
            Cause::Ban if !self.is_banned(&event) => return true,
            Cause::Ban => DiscardReason::Banned,
            Cause::Deleted => DiscardReason::Deleted,
            Cause::Replaced => DiscardReason::Replaced,
            Cause::Limit | Cause::Retention if is_too_old && is_stranger => {
                DiscardReason::EvictedStranger
            }
            Cause::Retention => DiscardReason::Evicted,
            _ => DiscardReason::Refused,
        };
        self.writer.record_discarded(&event, Discard::new(topic, reason));
        true
    }
}
