//! Reads the stored notes of a query, newest first, and saves how far their context has been requested.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{
    Audience, LocalReason, Role, Scope, Span, StoreError, Viewer, origin::is_from_relay,
    upstream_store::QueryPartId,
};
use nostr_gateway_protocol::{Event, EventId, Filter, context::REPLY_KINDS, references::Reference};
use nostr_gateway_sys::clock::unix_now;

use super::{LIVE_S, Note, late_notes::LateNotes};
use crate::{UpstreamConfig, config::History, relay::UpstreamRelay, relay_query::QueryPart};

const PAGE: u64 = 1_000;
/// Notes of one second, which a page cannot split.
const MAX_PER_SECOND: u64 = 50_000;
/// How late an event may reach the relay.
const OVERLAP_S: u64 = 3_600;
/// Makes the cursor differ from that of the query. Its first byte is a version: cursors of version 0 may have
/// passed requests without a whole answer, and are not read.
const OF_CONTEXT: QueryPartId = 0x0163_6f6e_7465_7874;

const OF_REPLIES: QueryPartId = 0x0072_6570_6c69_6573;

/// The recent replies of members. Those that the stream sends get their answers, however old the thread is.
pub(super) fn sent_replies() -> QueryPart {
    let filter = Filter { kinds: Some(REPLY_KINDS.into()), ..Filter::default() };
    QueryPart { filter, concerning: None, history: History::Seconds(4 * LIVE_S), part: OF_REPLIES }
}

pub(super) struct Pass<'r> {
    key: QueryPartId,
    relay: &'r UpstreamRelay,
    part: QueryPart,
    since: u64,
    started_at: u64,
    /// An earlier pass began at `until`, and read the notes back to `from`.
    done: Option<Span>,
    /// `None` with `follow`, where too many relays would each read the log.
    late_notes: Option<LateNotes<'r>>,
    /// The next page ends here; `None` at the end.
    pub until: Option<u64>,
}

impl<'r> Pass<'r> {
    pub async fn load(
        relay: &'r UpstreamRelay,
        part: QueryPart,
        stream: &UpstreamConfig,
    ) -> Result<Self, StoreError> {
        let (backfill, started_at) = (&relay.backfill, unix_now());
        let since = match part.history {
            History::None => backfill.coverage(part.part).await?.lock().await.started_at(),
            history => Some(history.since(started_at)),
        };
        let since = since.unwrap_or(started_at).max(part.filter.since.unwrap_or(0));
        // With other budgets, context that was evicted may fit.
        let key = (part.part ^ OF_CONTEXT).wrapping_add(relay.source.budget_bytes() as QueryPartId);
        let mut saved = backfill.store.covered_spans(backfill.key.clone(), key).await?;
        // A later one was saved while the clock was ahead.
        let done = saved.pop().filter(|done| done.until <= started_at);
        let until = Some(part.filter.until.unwrap_or(u64::MAX));
        let mut late_notes = None;
        if stream.follow.is_empty() {
            let skipped = done.map(|done| Filter {
                since: Some(done.from.max(since)),
                until: until.min(Some(done.until.saturating_sub(OVERLAP_S))),
                ..part.filter.clone()
            });
            late_notes = Some(LateNotes::load(relay, key, skipped).await?);
        }
        Ok(Self { key, relay, part, since, started_at, done, late_notes, until })
    }

    /// Reads the next notes. If an earlier pass has had them, also returns since when their context is missing.
    pub async fn read(&mut self) -> Result<(Vec<Note>, Option<u64>), StoreError> {
        let Some(until) = self.until else { return Ok((Vec::new(), None)) };
        if let Some(late_notes) = self.late_notes.as_mut().filter(|late| late.has_more()) {
            let ids = late_notes.read().await?;
            return Ok((self.notes_with_ids(ids).await?, None));
        }
        let (mut from, mut missing_since) = (0, None);
        if let Some(done) = self.done.filter(|done| until >= done.from) {
            let [checked, was_live] = [OVERLAP_S, LIVE_S].map(|age| done.until.saturating_sub(age));
            if until < was_live {
                self.continue_before(done.from);
                return Ok((Vec::new(), None));
            }
            missing_since = (until < checked).then_some(checked);
            from = done.from.max(if until < checked { was_live } else { checked });
        }
        from = from.max(self.since);
        let mut events = self.scan(Span { from, until }, PAGE).await?;
        if events.len() as u64 == PAGE {
            from = events.iter().map(|(_, note)| note.created_at).min().unwrap_or(from);
            events.retain(|(_, note)| note.created_at > from);
            events.extend(self.scan(Span { from, until: from }, MAX_PER_SECOND).await?);
        }
        self.continue_before(from);
        Ok((self.nameable(events).await?, missing_since))
    }

    async fn notes_with_ids(&self, mut ids: Vec<EventId>) -> Result<Vec<Note>, StoreError> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        // The lists of a filter are sorted.
        ids.sort_unstable();
        ids.dedup();
        let limit = Some(ids.len() as u64);
        let events =
            self.select(Filter { ids: Some(ids), limit, ..self.part.filter.clone() }).await?;
        self.nameable(events).await
    }

    /// Leaves out private notes, unless this relay has delivered them.
    async fn nameable(&self, mut events: Vec<(Reference, Note)>) -> Result<Vec<Note>, StoreError> {
        let UpstreamRelay { source, backfill, .. } = self.relay;
        let stored =
            backfill.reader.referenced(events.iter().map(|(id, _)| id.clone()).collect()).await?;
        events.retain(|(id, _)| {
            stored.of(id).iter().any(|stored| {
                matches!(
                    stored.placement.audience,
                    Audience::Public | Audience::Local(LocalReason::Fetched)
                ) || is_from_relay(&stored.origin, &source.stream, &source.url)
            })
        });
        Ok(events.into_iter().map(|(_, note)| note).collect())
    }

    fn continue_before(&mut self, from: u64) {
        self.until = from.checked_sub(1).filter(|until| *until >= self.since);
    }

    async fn scan(&self, span: Span, limit: u64) -> Result<Vec<(Reference, Note)>, StoreError> {
        let (since, until) = (Some(span.from), Some(span.until));
        // Search results are not ordered by time, so they are one page.
        let limit = Some(if self.part.filter.words().is_some() { MAX_PER_SECOND } else { limit });
        self.select(Filter { since, until, limit, ..self.part.filter.clone() }).await
    }

    async fn select(&self, filter: Filter) -> Result<Vec<(Reference, Note)>, StoreError> {
        let UpstreamRelay { source, backfill, .. } = self.relay;
        if filter.words().is_some() && !backfill.reader.can_search() {
            return Ok(Vec::new());
        }
        let scope = source.topics.first().cloned().map_or(Scope::All, Scope::Topic);
        let viewer = Arc::new(Viewer::new(Role::Program, BTreeSet::new(), &source.private));
        let scan = backfill.reader.scan(vec![filter], scope, viewer);
        let Some(context) = source.context.as_ref().filter(|_| self.part.part == OF_REPLIES) else {
            return scan.collect(|event: Event| (Reference::Id(event.id), Note::of(&event))).await;
        };
        let mut notes = Vec::new();
        for event in scan.collect(|event: Event| event).await? {
            let mut note = Note::of_reply(&event);
            if !context.is_sent_reply(&event).await? {
                note.wants.clear();
            }
            notes.push((Reference::Id(event.id), note));
        }
        Ok(notes)
    }

    /// Saves the progress, once it includes that of the earlier pass.
    pub async fn save(&mut self) -> Result<(), StoreError> {
        if let Some(late_notes) = &mut self.late_notes {
            late_notes.save().await?;
        }
        let from = self.until.map_or(self.since, |until| until.saturating_add(1));
        if self.until.is_some() && self.done.is_some_and(|done| from > done.from) {
            return Ok(());
        }
        let (backfill, span) = (&self.relay.backfill, Span { from, until: self.started_at });
        backfill.store.save_covered_spans(backfill.key.clone(), self.key, vec![span]).await
    }
}
