//! Reads the stored notes of a query, newest first, and saves how far their context has been requested.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{
    Audience, LocalReason, Role, Scope, Seq, Span, StoreError, Viewer,
    event::origin::is_from_relay, traits::store::upstream::QueryPartId,
};
use nostr_gateway_protocol::{
    Event, EventId, Filter,
    context::{REPLY_KINDS, Want},
    references::Reference,
};
use nostr_gateway_sys::clock::unix_now;

use super::{
    LIVE_S, Note, RelayContext,
    checkpoint::Checkpoint,
    late_notes::LateNotes,
    refetch::{ContextRefetch, PendingRefetch},
};
use crate::{
    backfill::LOOK_BACK_S,
    config::History,
    receive::{UpstreamRelay, relay_query::QueryPart},
    streams::progress::share_read,
};

const PAGE: u64 = 1_000;
/// Notes of one second, which a page cannot split.
const MAX_PER_SECOND: u64 = 50_000;
/// How late an answer may reach the relay for a pass that does not look back.
const OVERLAP_S: u64 = 3_600;
/// Makes the key of the context cursor differ from that of the query's cursor. The first byte is a version. Cursors of
/// version 0 are not read, because they may have advanced past requests that got no complete response.
const OF_CONTEXT: QueryPartId = 0x0163_6f6e_7465_7874;

const OF_REPLIES: QueryPartId = 0x0072_6570_6c69_6573;

/// The query for members' recent replies. If the stream sends a reply, the answers to that reply are fetched, however
/// old the thread is.
pub(super) fn sent_replies() -> QueryPart {
    let filter = Filter { kinds: Some(REPLY_KINDS.into()), ..Filter::default() };
    QueryPart { filter, concerning: None, history: History::Seconds(4 * LIVE_S), part: OF_REPLIES }
}

/// What a pass does besides asking for the newest answers to recent notes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Depth {
    /// Finds old notes that were stored without this relay being asked for their context.
    pub finds_late_notes: bool,
    /// Asks for answers that have reached the relay hours late.
    pub looks_back: bool,
    /// Asks for new answers to notes that are no longer live.
    pub asks_for_old_notes: bool,
}

/// Notes whose context is requested together.
#[derive(Default)]
pub(super) struct Batch {
    pub notes: Vec<Note>,
    /// If their context was requested before: since when it is missing.
    pub since: Option<u64>,
    /// Its bytes count against the quota for looking back.
    pub is_look_back: bool,
    /// A lifted rule may have kept any part of its context away.
    pub is_refetch: bool,
}

pub(super) struct Pass<'r> {
    key: QueryPartId,
    relay: &'r UpstreamRelay,
    context: &'r RelayContext,
    part: QueryPart,
    pub depth: Depth,
    since: u64,
    started_at: u64,
    /// The head of the log at that time.
    head: Seq,
    /// An earlier pass began at `until`, and read the notes back to `from`.
    done: Option<Span>,
    pub checkpoint: Checkpoint,
    refetch: ContextRefetch,
    /// `None` with `follow`, where too many relays would each read the log. The scan finds them instead.
    late_notes: Option<LateNotes<'r>>,
    /// The quota has not lasted for all old notes.
    has_skipped_old_notes: bool,
    /// It has read notes since it was last saved.
    is_changed: bool,
    /// The next page ends here; `None` at the end.
    pub until: Option<u64>,
}

impl<'r> Pass<'r> {
    pub async fn load(
        relay: &'r UpstreamRelay,
        context: &'r RelayContext,
        part: QueryPart,
        depth: Depth,
    ) -> Result<Self, StoreError> {
        let backfill = &relay.backfill;
        let started_at = unix_now();
        let head = *backfill.reader.head().borrow();
        let since = match part.history {
            History::None => backfill.coverage(part.part).await?.lock().await.started_at(),
            history => Some(history.since(started_at)),
        };
        let since = since.unwrap_or(started_at).max(part.filter.since.unwrap_or(0));

        // Up to 0.4.0, the key included the budget. Progress under that key goes on under the present one.
        let key = part.part ^ OF_CONTEXT;
        let mut saved_key = key;
        let mut saved = backfill.store.covered_spans(backfill.key.clone(), key).await?;
        if saved.is_empty() {
            saved_key = key.wrapping_add(relay.source.budget_bytes());
            saved = backfill.store.covered_spans(backfill.key.clone(), saved_key).await?;
        }

        // Ignores a span that ends in the future: it was saved while the clock was ahead.
        let done = saved.pop().filter(|done| done.until <= started_at);
        let mut checkpoint = Checkpoint::load(relay, saved_key, done, head).await?;
        if saved_key != key {
            checkpoint.move_to(key);
        }
        let refetch = ContextRefetch::load(relay, key, done.is_some()).await?;

        let mut late_notes = None;
        if let Some(done) = done
            && depth.finds_late_notes
            && !context.stream.is_following()
        {
            let skipped = Filter { since: Some(done.from.max(since)), ..part.filter.clone() };
            late_notes = Some(LateNotes::new(&*backfill.reader, skipped, checkpoint.seq, head));
        }
        Ok(Self {
            key,
            relay,
            context,
            until: Some(part.filter.until.unwrap_or(u64::MAX)),
            part,
            depth,
            since,
            started_at,
            head,
            done,
            checkpoint,
            refetch,
            late_notes,
            has_skipped_old_notes: false,
            is_changed: false,
        })
    }

    pub const fn part(&self) -> QueryPartId {
        self.part.part
    }

    /// How much of its time it has read.
    pub fn share(&self) -> f64 {
        share_read(Span { from: self.since, until: self.started_at }, self.until.unwrap_or(0))
    }

    /// Reads the next notes.
    pub async fn read(&mut self) -> Result<Vec<Batch>, StoreError> {
        let Some(until) = self.until else { return Ok(Vec::new()) };
        self.is_changed = true;
        if let Some(late_notes) = self.late_notes.as_mut().filter(|late| late.has_more()) {
            let ids = late_notes.read().await?;
            let notes = self.notes_with_ids(ids).await?;
            return Ok(vec![Batch { notes, ..Batch::default() }]);
        }
        let has_quota = self.relay.backfill.look_back_quota.left().await? > 0;
        self.has_skipped_old_notes |= !has_quota;
        let mut from = self.since;
        if let Some(done) = self.done.filter(|done| until >= done.from)
            && !self.scans_old_notes()
        {
            let was_live = done.until.saturating_sub(LIVE_S);
            if until < was_live {
                self.continue_before(done.from);
                return Ok(Vec::new());
            }
            from = from.max(was_live);
        }
        let mut events = self.scan(Span { from, until }, PAGE).await?;
        if events.len() as u64 == PAGE {
            from = events.iter().map(|(_, note)| note.created_at).min().unwrap_or(from);
            events.retain(|(_, note)| note.created_at > from);
            events.extend(self.scan(Span { from, until: from }, MAX_PER_SECOND).await?);
        }
        self.continue_before(from);
        let notes = self.nameable(events).await?;
        let batches = self.batches(notes, has_quota);
        if !self.has_skipped_old_notes {
            self.refetch.advance(self.until);
        }
        Ok(batches)
    }

    const fn asks_for_old_notes(&self) -> bool {
        self.depth.asks_for_old_notes && !self.has_skipped_old_notes
    }

    fn pending_refetch(&self) -> Option<PendingRefetch> {
        self.refetch.pending.filter(|_| !self.has_skipped_old_notes)
    }

    fn scans_old_notes(&self) -> bool {
        self.asks_for_old_notes()
            || self.pending_refetch().is_some()
            || self.depth.finds_late_notes && self.context.stream.is_following()
    }

    /// Divides notes into those that are new to the relay, those whose context is fetched again, and the other recent
    /// and old ones.
    fn batches(&self, notes: Vec<(Seq, Note)>, has_quota: bool) -> Vec<Batch> {
        let looks_back = self.depth.looks_back && has_quota;
        let overlap = if looks_back { LOOK_BACK_S } else { OVERLAP_S };
        let mut new = Vec::new();
        let mut again = Vec::new();
        let mut recent = Vec::new();
        let refetch = self.pending_refetch();
        let mut old = Vec::new();
        for (seq, mut note) in notes {
            match self.done {
                Some(done) if note.created_at >= done.from && seq <= self.checkpoint.seq => {
                    if refetch.is_some_and(|refetch| note.created_at <= refetch.notes_until) {
                        again.push(note);
                    } else if note.created_at.saturating_add(LIVE_S) >= done.until {
                        recent.push(note);
                    } else if self.asks_for_old_notes() {
                        note.wants.retain(|want| matches!(want, Want::Answers(_)));
                        old.push(note);
                    }
                }
                _ => new.push(note),
            }
        }
        let recent_since = self.done.map(|done| done.until.saturating_sub(overlap));
        let old_since = self.checkpoint.old_notes_at.saturating_sub(LOOK_BACK_S);
        let again_since =
            refetch.map(|refetch| refetch.since.min(old_since).min(recent_since.unwrap_or(0)));
        let mut batches = vec![
            Batch { notes: new, ..Batch::default() },
            Batch {
                notes: recent,
                since: recent_since,
                is_look_back: looks_back,
                is_refetch: false,
            },
            Batch { notes: again, since: again_since, is_look_back: true, is_refetch: true },
            Batch { notes: old, since: Some(old_since), is_look_back: true, is_refetch: false },
        ];
        batches.retain(|batch| !batch.notes.is_empty());
        batches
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
        Ok(self.nameable(events).await?.into_iter().map(|(_, note)| note).collect())
    }

    /// Leaves out private notes, unless this relay has delivered them. Adds each one's first log entry.
    async fn nameable(
        &self,
        events: Vec<(Reference, Note)>,
    ) -> Result<Vec<(Seq, Note)>, StoreError> {
        let UpstreamRelay { source, backfill, .. } = self.relay;
        let stored =
            backfill.reader.referenced(events.iter().map(|(id, _)| id.clone()).collect()).await?;
        let nameable = events.into_iter().filter_map(|(id, note)| {
            let stored = stored.of(&id).iter().find(|stored| {
                matches!(
                    stored.placement.audience,
                    Audience::Public | Audience::Local(LocalReason::Fetched)
                ) || is_from_relay(&stored.origin, &source.stream, &source.url)
            })?;
            Some((stored.seq, note))
        });
        Ok(nameable.collect())
    }

    fn continue_before(&mut self, from: u64) {
        self.until = from.checked_sub(1).filter(|until| *until >= self.since);
    }

    async fn scan(&self, span: Span, limit: u64) -> Result<Vec<(Reference, Note)>, StoreError> {
        let since = Some(span.from);
        let until = Some(span.until);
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
        if self.part.part != OF_REPLIES {
            let with_id = |event: Event| (Reference::Id(event.id), self.context.note_of(&event));
            return scan.collect(with_id).await;
        }
        let mut notes = Vec::new();
        for event in scan.collect(|event: Event| event).await? {
            let mut note = Note::of_reply(&event);
            if !self.context.is_sent_reply(&event).await? {
                note.wants.clear();
            }
            notes.push((Reference::Id(event.id), note));
        }
        Ok(notes)
    }

    /// Saves the progress, once it includes that of the earlier pass.
    pub async fn save(&mut self) -> Result<(), StoreError> {
        let from = self.until.map_or(self.since, |until| until.saturating_add(1));
        let is_behind = self.until.is_some() && self.done.is_some_and(|done| from > done.from);
        if !std::mem::take(&mut self.is_changed) {
            return Ok(());
        }
        self.refetch.save(self.relay).await?;
        if is_behind {
            return Ok(());
        }

        if self.depth.finds_late_notes || self.done.is_none() {
            self.checkpoint.seq = self.head;
        }
        if self.asks_for_old_notes() || self.done.is_none() {
            self.checkpoint.old_notes_at = self.started_at;
        }
        self.checkpoint.save(self.relay).await?;
        let backfill = &self.relay.backfill;
        let span = Span { from, until: self.started_at };
        backfill.store.save_covered_spans(backfill.key.clone(), self.key, vec![span]).await
    }
}
