//! The journal of what must be fetched again, because a rule was lifted.
//!
//! Saved progress means "fetched under the rules of that time". So the store saves, for each source and [`Rule`], the
//! span of time whose events the rule has refused or removed. The commit that lifts the rule appends these spans to the
//! journal. Each source saves the last number that it has handled, and is complete only at the journal's end. Channels
//! only wake it, so a change at a stopped gateway takes the same path.
//!
//! Peers need no spans, because the store has the ids of their [discarded](crate::refetch::retry) events.

pub mod retry;

use std::collections::HashMap;

use nostr_gateway_protocol::{EventId, PublicKey, TopicName};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    DiscardReason, Outcome, Span, StreamRelay,
    event::{origin::relay_name, refusals::Cause},
};

/// What keeps events away until the operator changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Rule {
    /// Of authors, events and kinds.
    Ban,
    Plugin,
    /// `[limits]`, retention, budgets and the size of the database.
    Limit,
}

impl Rule {
    /// The rule that has refused an event. `None` if no change of the rules would let it in.
    pub const fn of_outcome(outcome: &Outcome) -> Option<Self> {
        let cause = match outcome {
            Outcome::Refused(cause, _) if outcome.is_settled() => cause,
            Outcome::Shadowed => return Some(Self::Plugin),
            _ => return None,
        };
        match cause {
            Cause::Ban => Some(Self::Ban),
            Cause::Plugin | Cause::Review => Some(Self::Plugin),
            Cause::Limit | Cause::Budget | Cause::Retention => Some(Self::Limit),
            Cause::Access | Cause::Routing | Cause::Invalid => None,
            Cause::Deleted | Cause::Replaced | Cause::Error | Cause::Store => None,
        }
    }

    /// The rule that has removed a stored event.
    pub const fn of_removal(reason: DiscardReason) -> Option<Self> {
        use DiscardReason::*;
        match reason {
            Banned => Some(Self::Ban),
            Evicted | EvictedStranger => Some(Self::Limit),
            // By its author or the operator, for good.
            Superseded | Deleted | Vanished | Removed => None,
            // It waits for review, or was never stored.
            Held | Refused | Rejected | RateLimited | Failed => None,
        }
    }
}

/// A part that saves how far it has fetched.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    /// The events that a stream selects at one relay.
    Events(StreamRelay),
    /// Their context.
    Context(StreamRelay),
    Mail(TopicName),
}

impl Source {
    /// How the store names it: the kind of source, and which one.
    pub fn names(&self) -> (&'static str, String) {
        match self {
            Self::Events(relay) => ("events", relay_name(&relay.stream, &relay.url)),
            Self::Context(relay) => ("context", relay_name(&relay.stream, &relay.url)),
            Self::Mail(topic) => ("mail", topic.as_str().to_owned()),
        }
    }
}

/// Which events of a span are fetched again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    All,
    Author(PublicKey),
    /// With its reposts.
    Event(EventId),
}

/// One entry of the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub number: u64,
    pub span: Span,
    pub subject: Subject,
}

/// The spans of refused events, by source and rule.
pub type RefusedSpans = HashMap<(Source, Rule), Span>;

/// Connects the sources with the store.
#[derive(Debug, Default)]
pub struct Refetch {
    unsaved: Mutex<RefusedSpans>,
    /// Counts the commits that have lifted a rule.
    lifted: watch::Sender<u64>,
}

impl Refetch {
    /// Records a refused event. The store saves that before any progress that passes the event.
    pub fn record_refusal(&self, source: Source, rule: Rule, created_at: u64) {
        let second = Span { from: created_at, until: created_at };
        let mut unsaved = self.unsaved.lock();
        let span = unsaved.entry((source, rule)).or_insert(second);
        *span = span.including(second);
    }

    pub fn unsaved(&self) -> RefusedSpans {
        self.unsaved.lock().clone()
    }

    /// Forgets the spans that a commit has saved, unless they have grown since.
    pub fn mark_saved(&self, saved: &RefusedSpans) {
        if !saved.is_empty() {
            self.unsaved.lock().retain(|key, span| saved.get(key) != Some(span));
        }
    }

    /// Changes when a rule was lifted that has kept events away.
    pub fn lifted(&self) -> watch::Receiver<u64> {
        self.lifted.subscribe()
    }

    pub fn lifted_count(&self) -> u64 {
        *self.lifted.borrow()
    }

    /// Called after such a commit.
    pub fn wake_sources(&self) {
        self.lifted.send_modify(|count| *count += 1);
    }
}
