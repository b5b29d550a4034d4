//! Reads the stored notes of a query, newest first, and saves how far their context has been requested.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{
    Audience, LocalReason, Role, Scope, Span, StoreError, Viewer, origin::is_from_relay,
    upstream_store::QueryPartId,
};
use nostr_gateway_protocol::{Event, Filter, context::REPLY_KINDS, references::Reference};
use nostr_gateway_sys::clock::unix_now;

use super::{LIVE_S, Note};
use crate::{config::History, relay::UpstreamRelay, relay_query::QueryPart};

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
    /// The next page ends here; `None` at the end.
    pub until: Option<u64>,
}

impl<'r> Pass<'r> {
    pub async fn load(relay: &'r UpstreamRelay, part: QueryPart) -> Result<Self, StoreError> {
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
        Ok(Self { key, relay, part, since, started_at, done, until })
    }

    /// Reads the next notes. If an earlier pass has had them, also returns since when their context is missing.
    pub async fn read(&mut self) -> Result<(Vec<Note>, Option<u64>), StoreError> {
        let Some(until) = self.until else { return Ok((Vec::new(), None)) };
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
        let UpstreamRelay { source, backfill, .. } = self.relay;
        let stored =
            backfill.reader.referenced(events.iter().map(|(id, _)| id.clone()).collect()).await?;
        // A private note is named only to the relay that has delivered it.
        events.retain(|(id, _)| {
            stored.of(id).iter().any(|stored| {
                matches!(
                    stored.placement.audience,
                    Audience::Public | Audience::Local(LocalReason::Fetched)
                ) || is_from_relay(&stored.origin, &source.stream, &source.url)
            })
        });
        Ok((events.into_iter().map(|(_, note)| note).collect(), missing_since))
    }

    fn continue_before(&mut self, from: u64) {
        self.until = from.checked_sub(1).filter(|until| *until >= self.since);
    }

    async fn scan(&self, span: Span, limit: u64) -> Result<Vec<(Reference, Note)>, StoreError> {
        let UpstreamRelay { source, backfill, .. } = self.relay;
        let (since, until) = (Some(span.from), Some(span.until));
        // Search results are not ordered by time, so they are one page.
        let limit = Some(if self.part.filter.words().is_some() { MAX_PER_SECOND } else { limit });
        let filter = Filter { since, until, limit, ..self.part.filter.clone() };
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
    pub async fn save(&self) -> Result<(), StoreError> {
        let from = self.until.map_or(self.since, |until| until.saturating_add(1));
        if self.until.is_some() && self.done.is_some_and(|done| from > done.from) {
            return Ok(());
        }
        let (backfill, span) = (&self.relay.backfill, Span { from, until: self.started_at });
        backfill.store.save_covered_spans(backfill.key.clone(), self.key, vec![span]).await
    }
}
