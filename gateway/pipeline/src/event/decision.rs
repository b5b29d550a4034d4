//! Decisions about events, and the outcome of the pipeline. A rejection is a value, not an error.

use std::borrow::Cow;

use nostr_gateway_protocol::{Prefix, Reason, TopicName};

use super::refusals::Cause;
use crate::Seq;

/// The policy's decision about one verified event. The policy cannot change the event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    Accept,
    Reject(Reason),
    /// Report success to the sender, but do not store or forward the event.
    ShadowReject,
    /// Accept, and use these topics instead of those chosen by routing.
    Route(Vec<TopicName>),
    /// Keep it for the operator to review, with the route that applies if it is approved.
    Hold {
        reason: String,
        route: Option<Vec<TopicName>>,
    },
}

/// The result of processing an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// New, and committed under this sequence number.
    Stored(Seq),
    /// Already stored, now also in further topics.
    AddedToTopic(Seq),
    /// Already stored; nothing changed.
    Duplicate,
    /// Ephemeral: delivered, not stored.
    Ephemeral,
    /// Shadow-rejected.
    Shadowed,
    /// Refused by limits, bans, the policy or the store. Other relays may accept the same event.
    /// The sender learns only the reason.
    Refused(Cause, Reason),
    /// The id or the signature is wrong.
    Forged(Reason),
}

impl Outcome {
    /// The last two elements of an OK message (NIP-01).
    pub fn ok(&self) -> (bool, Cow<'static, str>) {
        match self {
            Self::Stored(_) | Self::Ephemeral | Self::Shadowed => (true, "".into()),
            Self::AddedToTopic(_) | Self::Duplicate => {
                (true, Reason::new(Prefix::Duplicate, "already have this event").to_string().into())
            }
            Self::Refused(_, reason) | Self::Forged(reason) => (false, reason.to_string().into()),
        }
    }

    /// The reason of a refusal.
    pub const fn refusal(&self) -> Option<&Reason> {
        match self {
            Self::Refused(_, reason) | Self::Forged(reason) => Some(reason),
            _ => None,
        }
    }

    /// Whether the event was refused for a budget or a nearly full disk; see [`Cause::Budget`].
    pub const fn is_over_budget(&self) -> bool {
        matches!(self, Self::Refused(Cause::Budget, _))
    }

    /// Whether the same event would get the same result if it came again. It may not after plugin or store
    /// failures and rate limits.
    pub const fn is_settled(&self) -> bool {
        match self {
            Self::Refused(_, reason) => {
                !matches!(reason.prefix, Prefix::Error | Prefix::RateLimited)
            }
            _ => true,
        }
    }

    /// The prefix of the refusal, or an empty text: a metric label.
    pub fn reason_label(&self) -> &'static str {
        self.refusal().map_or("", |reason| reason.prefix.as_str())
    }

    /// A label for metrics and logs.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Stored(_) => "stored",
            Self::AddedToTopic(_) => "joined",
            Self::Duplicate => "duplicate",
            Self::Ephemeral => "passed",
            Self::Shadowed => "shadowed",
            Self::Refused(..) | Self::Forged(_) => "refused",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn temporary_refusals_are_not_settled() {
        for settled in [
            Outcome::Stored(1),
            Outcome::Duplicate,
            Outcome::Shadowed,
            Outcome::Refused(Cause::Plugin, Reason::blocked("spam")),
            Outcome::Refused(Cause::Limit, Reason::invalid("no")),
            Outcome::Forged(Reason::invalid("the signature is wrong")),
        ] {
            assert!(settled.is_settled(), "{settled:?}");
        }
        for open in [Reason::error("no room"), Reason::new(Prefix::RateLimited, "slow down")] {
            assert!(!Outcome::Refused(Cause::Plugin, open).is_settled());
        }
    }
}
