//! Counts the events of a preview.

use std::{
    collections::{BTreeSet, HashSet},
    fmt,
    ops::Deref,
    time::{Duration, Instant},
};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    commands::{CommandError, Context, events::MatchPager},
    pipeline::{PendingReview, Placement, Role, sending::SendingStream},
    plural::pluralize,
    protocol::{Event, EventId, Filter, PublicKey, TopicName, input::date_text},
    upstream::OwedEntry,
};

/// A command that runs anyway is not delayed for longer.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);
const EVENTS_PER_QUERY: usize = 500;

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
pub struct EventCount {
    pub count: u64,
    pub of_owners: u64,
    /// Direct messages, and the events of private topics.
    pub private: u64,
    /// Those that have yet to leave the gateway. A preview has this as a note.
    #[serde(skip)]
    pub unsent: u64,
    /// The lowest and the highest `created_at`.
    pub oldest: Option<u64>,
    pub newest: Option<u64>,
    /// Counting was stopped, so there may be more.
    pub is_partial: bool,
}

impl EventCount {
    pub fn one(event: &Event, owners: &BTreeSet<PublicKey>, is_private: bool) -> Self {
        Self {
            count: 1,
            of_owners: owners.contains(&event.pubkey).into(),
            private: is_private.into(),
            unsent: 0,
            oldest: Some(event.created_at),
            newest: Some(event.created_at),
            is_partial: false,
        }
    }

    pub fn add(&mut self, other: Self) {
        self.count += other.count;
        self.of_owners += other.of_owners;
        self.private += other.private;
        self.unsent += other.unsent;
        self.oldest = self.oldest.into_iter().chain(other.oldest).min();
        self.newest = self.newest.max(other.newest);
        self.is_partial |= other.is_partial;
    }
}

/// Like `12 events: 3 of owners, 2 private; created 2026-01-05 09:00 UTC to 2026-12-01 14:30 UTC`.
impl fmt::Display for EventCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let events = pluralize(self.count, "event", "events");
        let details = format!("{} of owners, {} private", self.of_owners, self.private);
        if self.is_partial {
            return write!(f, "at least {events}: {details}; the rest was not counted");
        }

        match (self.oldest.map(date_text), self.newest.map(date_text)) {
            (Some(oldest), Some(newest)) if oldest != newest => {
                write!(f, "{events}: {details}; created {oldest} to {newest}")
            }
            (Some(time), _) => write!(f, "{events}: {details}; created {time}"),
            (None, _) => f.write_str(&events),
        }
    }
}

/// What a stream owes.
#[derive(Default)]
pub struct OwedCount {
    pub sent: EventCount,
    /// These go into a problem instead.
    pub stopped: EventCount,
}

impl OwedCount {
    pub fn all(&self) -> EventCount {
        let mut all = self.sent;
        all.add(self.stopped);
        all
    }
}

/// The gateway, as a preview sees it.
pub struct Counter<'a> {
    gateway: &'a Context,
    pub owners: BTreeSet<PublicKey>,
    deadline: Option<Instant>,
}

impl Deref for Counter<'_> {
    type Target = Context;

    fn deref(&self) -> &Context {
        self.gateway
    }
}

type Counted = Result<EventCount, CommandError>;

impl<'a> Counter<'a> {
    pub(super) async fn new(gateway: &'a Context, is_exact: bool) -> Result<Self, CommandError> {
        let deadline = (!is_exact).then(|| Instant::now() + COUNT_TIMEOUT);
        Ok(Self { gateway, owners: gateway.owners().await?, deadline })
    }

    /// The stored events that a reader with this role finds, and that `is_touched` accepts.
    pub async fn matching(
        &self,
        filter: Filter,
        topic: Option<&TopicName>,
        role: Role,
        is_touched: &mut (dyn FnMut(&Event, &Placement) -> bool + Send),
    ) -> Counted {
        let mut pages = MatchPager::new(self, filter, topic, role);
        let mut all = EventCount::default();

        while let page @ [_, ..] = &pages.next().await?[..] {
            if all.count > 0 && self.is_late() {
                return Ok(EventCount { is_partial: true, ..all });
            }
            let placements =
                self.store.placements(page.iter().map(|event| event.id).collect()).await?;
            let mut touched = Vec::new();
            for event in page {
                if let Some((placement, _)) = placements.get(&event.id)
                    && is_touched(event, placement)
                {
                    all.add(EventCount::one(event, &self.owners, placement.audience.is_private()));
                    touched.push(event.id);
                }
            }
            all.unsent += self.store.count_owed(touched).await?;
        }
        Ok(all)
    }

    /// The events that a stream in this state owes to any of its relays.
    pub async fn owed_by(&self, stream: &SendingStream) -> Result<OwedCount, CommandError> {
        let saved = self.saved_streams();
        let mut owed = OwedCount::default();
        let mut seen = HashSet::new();
        for selection in &saved.relays(stream) {
            let mut pages = saved.account(selection).owed();
            while !pages.is_done() && !owed.sent.is_partial {
                for OwedEntry { event, is_stopped } in pages.next().await? {
                    let count = if is_stopped { &mut owed.stopped } else { &mut owed.sent };
                    if seen.insert((event.id, is_stopped)) {
                        count.add(EventCount::one(&event, &self.owners, false));
                    }
                }
                owed.sent.is_partial = !pages.is_done() && self.is_late();
            }
        }
        Ok(owed)
    }

    fn is_late(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() > deadline)
    }

    pub async fn all(&self, filter: Filter, topic: Option<&TopicName>) -> Counted {
        self.matching(filter, topic, Role::Operator, &mut |_, _| true).await
    }

    /// The stored events with these ids.
    pub async fn stored(&self, ids: &[EventId]) -> Counted {
        let mut all = EventCount::default();
        for ids in ids.chunks(EVENTS_PER_QUERY) {
            let sorted = Vec::from_iter(BTreeSet::from_iter(ids.iter().copied()));
            all.add(self.all(Filter { ids: Some(sorted), ..Filter::default() }, None).await?);
        }
        Ok(all)
    }

    pub fn held<'e>(&self, events: impl IntoIterator<Item = &'e PendingReview>) -> EventCount {
        let mut all = EventCount::default();
        for PendingReview { event, placement, .. } in events {
            all.add(EventCount::one(event, &self.owners, placement.audience.is_private()));
        }
        all
    }
}
