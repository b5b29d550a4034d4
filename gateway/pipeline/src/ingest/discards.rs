//! Records fetched events that were refused before their verification, so that they are not fetched again.
//!
//! The signature is verified first. Otherwise a forged copy could keep the real event away.

use nostr_gateway_protocol::{Event, Prefix, TopicName, VerifiedEvent};
use nostr_gateway_sys::clock::unix_now;

use super::Ingest;
use crate::{
    DiscardReason, Outcome, budget::Class, event::refusals::Cause, refetch::retry::Discard,
};

/// The event's id or signature is wrong.
#[derive(Debug)]
pub struct Forged;

impl Ingest {
    /// Records the refusal of the event with this JSON, unless a worker or the store has done so. Blocks.
    pub fn record_refusal(
        &self,
        json: &str,
        topic: Option<TopicName>,
        outcome: &Outcome,
    ) -> Result<(), Forged> {
        let (cause, reason) = match outcome {
            Outcome::Forged(_) => return Err(Forged),
            // These two are recorded already.
            Outcome::Refused(Cause::Plugin | Cause::Review, _) => return Ok(()),
            Outcome::Refused(Cause::Deleted | Cause::Replaced, _) if topic.is_some() => {
                return Ok(());
            }
            Outcome::Refused(cause, reason) if outcome.is_settled() => (cause, reason),
            _ => return Ok(()),
        };
        let event = Event::parse(json).map_err(|_| Forged)?;
        let event = VerifiedEvent::verify(event).map_err(|_| Forged)?;
        if let Some(reason) = self.discard_reason(&event, *cause, reason.prefix) {
            self.writer.record_discarded(&event, Discard::new(topic, reason));
        }
        Ok(())
    }

    /// `None` if the event should be fetched again.
    fn discard_reason(&self, event: &Event, cause: Cause, prefix: Prefix) -> Option<DiscardReason> {
        // Among the refusals by limits and retention, this prefix marks those for age.
        let is_too_old = prefix == Prefix::Restricted;
        let is_stranger = self.budgets.class_of(&event.pubkey) == Class::Stranger;
        match cause {
            // It may be accepted when its time has come.
            Cause::Limit if event.created_at > unix_now() => None,
            // The ban was lifted since.
            Cause::Ban if !self.is_banned(event) => None,
            Cause::Ban => Some(DiscardReason::Banned),
            Cause::Deleted => Some(DiscardReason::Deleted),
            Cause::Replaced => Some(DiscardReason::Superseded),
            Cause::Limit | Cause::Retention if is_too_old && is_stranger => {
                Some(DiscardReason::EvictedStranger)
            }
            Cause::Retention => Some(DiscardReason::Evicted),
            _ => Some(DiscardReason::Refused),
        }
    }
}
