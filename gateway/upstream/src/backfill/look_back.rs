//! Reads time again that was complete, because events reach relays late: an outbox delivers them when its
//! laptop is back online. The same goes for the time whose events a lifted rule has kept away, and for live events
//! that a read budget may have withheld. Always by page, so that the relay learns no local id.
//!
//! A look-back follows the backfill of what was missed. A complete reconciliation makes it needless.
//! `docs/reference/bridging.md#late-events` has the schedule.

use nostr_gateway_pipeline::{
    Span, StoreError,
    refetch::{Entry, Source, Subject},
    traits::store::upstream::QueryPartId,
};
use nostr_gateway_protocol::{Event, EventId, Filter, embedded::REPOST_KINDS};
use nostr_gateway_sys::clock::unix_now;

use super::{Backfill, BackfillError, BackfillState, Failed, Pager, coverage, pager::PageProgress};
use crate::receive::relay_query::QueryPart;

/// How late an event may reach a relay, and still be fetched by the next connection.
pub const LOOK_BACK_S: u64 = 6 * 3_600;
/// How often the whole history is read again.
const WHOLE_INTERVAL_S: u64 = 30 * 86_400;
/// With more planned spans, the oldest are merged. The store would drop some.
const MAX_PLANNED: usize = 12;
/// Makes the key of the saved state differ from that of the query.
const OF_LOOK_BACK: QueryPartId = 0x6c6f_6f6b_6261_636b;

/// What must be read again of one query.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct LookBack {
    /// When the whole history was last added; `None` if nothing is saved.
    whole_at: Option<u64>,
    /// Oldest first.
    spans: Vec<Span>,
    /// The number of the last entry of the journal that is read, or is among `spans`.
    last_entry: u64,
    /// The queries for later entries about one author or event, oldest first.
    unbanned: Vec<Unbanned>,
    /// It waits for the quota of another day.
    is_postponed: bool,
}

#[derive(Debug, Clone, PartialEq)]
struct Unbanned {
    filter: Filter,
    span: Span,
    /// The last entry that is handled after this query.
    last_entry: u64,
}

impl LookBack {
    /// The first saved span is not pending: it has `last_entry` and `whole_at`.
    fn read(saved: &[Span]) -> Self {
        let Some((first, spans)) = saved.split_first() else { return Self::default() };
        Self {
            last_entry: first.from,
            whole_at: Some(first.until),
            spans: spans.to_vec(),
            ..Self::default()
        }
    }

    fn to_saved(&self) -> Vec<Span> {
        let first = self.whole_at.map(|until| Span { from: self.last_entry, until });
        first.into_iter().chain(self.spans.iter().copied()).collect()
    }

    /// Adds the entries of the journal, as far as they concern this filter.
    fn plan_entries(&mut self, filter: &Filter, entries: &[Entry]) {
        for &Entry { number, span, subject } in entries {
            let mut filters = Vec::new();
            match subject {
                Subject::All => self.add_span(span),
                Subject::Author(author) => {
                    let mut filter = filter.clone();
                    filters.extend(narrow(&mut filter.authors, author).then_some(filter));
                }
                Subject::Event(id) => {
                    filters.extend(reposts_in(filter, id));
                    let mut filter = filter.clone();
                    filters.extend(narrow(&mut filter.ids, id).then_some(filter));
                }
            }

            // The entry counts as handled only after its last query.
            let queries =
                filters.into_iter().map(|filter| Unbanned { filter, span, last_entry: number - 1 });
            self.unbanned.extend(queries);
            match self.unbanned.last_mut() {
                Some(query) => query.last_entry = number,
                None => self.last_entry = number,
            }
        }
    }

    fn add_span(&mut self, span: Span) {
        if span.from <= span.until {
            coverage::add(&mut self.spans, span);
        }
        if self.spans.len() > MAX_PLANNED {
            let oldest = self.spans.remove(0);
            self.spans[0].from = oldest.from;
        }
    }

    /// Adds a span, and the whole history if that is due.
    fn plan(&mut self, span: Option<Span>, now: u64) {
        // A later time was saved while the clock was ahead.
        let mut whole_at = self.whole_at.map_or(now, |at| at.min(now));
        if now - whole_at >= WHOLE_INTERVAL_S {
            self.add_span(Span { from: 0, until: now });
            whole_at = now;
        }
        self.whole_at = Some(whole_at);
        if let Some(span) = span {
            self.add_span(span);
        }
    }
}

impl BackfillState {
    /// Plans the look-back of a new connection. It must be called before the query's coverage grows. Returns
    /// whether the query has any.
    pub async fn plan_reconnect(&self, wanted: &QueryPart) -> Result<bool, StoreError> {
        let complete = self.coverage(wanted.part).await?.lock().await.spans().pop();
        let span = complete.map(|Span { until, .. }| Span {
            from: until.saturating_sub(wanted.look_back_s()),
            // The backfill reads the rest.
            until: until.saturating_sub(coverage::OVERLAP),
        });
        self.plan_look_back(wanted, span).await?;
        Ok(complete.is_some())
    }

    /// Plans to read a span again, what lifted rules have kept away, and the whole history if that is due.
    pub async fn plan_look_back(
        &self,
        wanted: &QueryPart,
        span: Option<Span>,
    ) -> Result<(), StoreError> {
        let part = wanted.part;
        let saved = self.store.covered_spans(self.key.clone(), part ^ OF_LOOK_BACK).await?;
        let mut look_back = LookBack::read(&saved);

        // A query without progress has passed no event yet.
        let source = Source::Events(self.key.clone());
        let entries = self.store.refetch_entries(source, look_back.last_entry).await?;
        if let Some(last) = entries.last() {
            if self.coverage(part).await?.lock().await.spans().is_empty() {
                look_back.last_entry = last.number;
            } else {
                look_back.plan_entries(&wanted.filter, &entries);
            }
            // Only a reconciliation of all its time makes the look-back needless.
            self.reconciled().whole.remove(&part);
        }

        look_back.plan(span, unix_now());
        let has_changed = look_back.to_saved() != saved;
        self.look_backs.lock().insert(part, look_back);
        if has_changed { self.save_look_back(part).await } else { Ok(()) }
    }

    pub fn must_look_back(&self, part: QueryPartId) -> bool {
        self.look_backs.lock().get(&part).is_some_and(|look_back| {
            !look_back.unbanned.is_empty() || !look_back.spans.is_empty() && !look_back.is_postponed
        })
    }

    /// Whether a query's look-back waits for the quota of another day.
    pub fn is_look_back_postponed(&self, part: QueryPartId) -> bool {
        self.look_backs.lock().get(&part).is_some_and(|look_back| look_back.is_postponed)
    }

    /// Records that a reconciliation has made it needless.
    pub(super) async fn cancel_look_back(&self, part: QueryPartId) -> Result<(), StoreError> {
        let spans = self.change_look_back(part, |look_back| std::mem::take(&mut look_back.spans));
        if spans.is_empty() { Ok(()) } else { self.save_look_back(part).await }
    }

    fn change_look_back<T>(&self, part: QueryPartId, change: impl FnOnce(&mut LookBack) -> T) -> T {
        change(self.look_backs.lock().entry(part).or_default())
    }

    async fn save_look_back(&self, part: QueryPartId) -> Result<(), StoreError> {
        let saved = self.change_look_back(part, |look_back| look_back.to_saved());
        self.store.save_covered_spans(self.key.clone(), part ^ OF_LOOK_BACK, saved).await
    }
}

/// Restricts a list of a filter to one value. Returns whether the list allowed it.
fn narrow<T: PartialEq>(list: &mut Option<Vec<T>>, value: T) -> bool {
    let is_allowed = list.as_ref().is_none_or(|list| list.contains(&value));
    *list = Some(vec![value]);
    is_allowed
}

/// Narrows a filter to the reposts of an event. `None` if it selects none of them.
fn reposts_in(filter: &Filter, id: EventId) -> Option<Filter> {
    let mut kinds = REPOST_KINDS.to_vec();
    kinds.retain(|kind| filter.kinds.as_ref().is_none_or(|selected| selected.contains(kind)));
    if kinds.is_empty() {
        return None;
    }

    // A filter has only one condition for each letter.
    let mut filter = Filter { kinds: Some(kinds), ..filter.clone() };
    if filter.tags.iter().all(|(letter, _)| *letter != b'e') {
        filter.tags.push((b'e', vec![id.to_string()]));
        filter.tags.sort();
    }
    Some(filter)
}

impl Backfill<'_> {
    /// Reads what is planned for a query, newest first, as far as the day's quota allows. That is complete after
    /// [`Self::confirm`].
    ///
    /// # Errors
    /// When the relay does not send the events, or they cannot be stored. The rest stays planned.
    pub async fn look_back(&self, wanted: &QueryPart) -> Result<(), BackfillError> {
        let state = self.backfill;
        let part = wanted.part;
        if self.has_looked_back(part) {
            self.confirm().await?;
        }

        let coverage = state.coverage(part).await?;
        let since = self.since(wanted, &coverage).await.unwrap_or(u64::MAX);

        // These are few, and the operator waits for them. So they count against the quota, but do not wait for it.
        while let Some(query) = state.change_look_back(part, |all| all.unbanned.first().cloned()) {
            let span = Span { from: query.span.from.max(since), ..query.span };
            let mut pager = Pager::new(&self.batch, &query.filter, span);
            loop {
                let (page, bytes) = self.read_page(wanted, &mut pager).await?;
                state.look_back_quota.charge(bytes);
                if page.is_last {
                    break;
                }
            }
            self.confirm().await?;

            state.change_look_back(part, |look_back| {
                look_back.unbanned.remove(0);
                look_back.last_entry = query.last_entry;
            });
            state.save_look_back(part).await?;
        }

        while let Some(span) = state.change_look_back(part, |all| all.spans.last().copied()) {
            let kept = Span { from: span.from.max(since), ..span };
            if kept.from <= kept.until && !self.read_again(wanted, kept).await? {
                state.change_look_back(part, |look_back| look_back.is_postponed = true);
                return Ok(());
            }

            // The last span shares its evidence with those of other queries.
            let spans = state.change_look_back(part, |all| all.spans.clone());
            let Some((rest, older)) = spans.split_last() else { break };
            self.record_look_back(part, *rest).await?;
            if older.is_empty() {
                break;
            }
            self.confirm().await?;
        }
        Ok(())
    }

    /// A secondary relay gets few requests, so its backfill takes in the six hours that end where the gap begins.
    /// Returns that span. Pass it to [`Self::finish_look_back`] when it is read.
    pub(super) async fn look_back_before(
        &self,
        wanted: &QueryPart,
        gap: Span,
    ) -> Result<Option<Span>, StoreError> {
        let newest = self.backfill.change_look_back(wanted.part, |all| all.spans.last().copied());
        let Some(span) = newest else { return Ok(None) };
        let is_adjacent = span.until + 1 == gap.from && gap.from - span.from <= LOOK_BACK_S;
        if is_adjacent
            && self.client.is_secondary()
            && self.backfill.look_back_quota.left().await? > 0
        {
            Ok(Some(span))
        } else {
            Ok(None)
        }
    }

    pub(super) async fn finish_look_back(
        &self,
        part: QueryPartId,
        span: Span,
    ) -> Result<(), StoreError> {
        self.backfill.change_look_back(part, |all| all.spans.retain(|other| *other != span));
        self.backfill.save_look_back(part).await
    }

    /// Pages through the newest planned span, and saves what is left of it. Returns whether the quota has lasted.
    async fn read_again(&self, wanted: &QueryPart, span: Span) -> Result<bool, BackfillError> {
        let state = self.backfill;
        let mut pager = Pager::new(&self.batch, &wanted.filter, span);
        while state.look_back_quota.left().await? > 0 {
            let (page, bytes) = self.read_page(wanted, &mut pager).await?;
            state.look_back_quota.charge(bytes);
            if page.is_last {
                return Ok(true);
            }
            if let Some(reached) = page.reached {
                state.change_look_back(wanted.part, |look_back| {
                    if let Some(rest) = look_back.spans.last_mut() {
                        rest.until = rest.until.min(reached);
                    }
                });
                state.save_look_back(wanted.part).await?;
            }
        }
        Ok(false)
    }

    /// Fetches and stores the next page. Also returns the bytes of its events.
    pub(super) async fn read_page(
        &self,
        wanted: &QueryPart,
        pager: &mut Pager<'_>,
    ) -> Result<(PageProgress, u64), BackfillError> {
        let mut intake_batch = self.intake_batch();
        let mut bytes = 0;
        let takes = |event: &Event| {
            bytes += event.json().len() as u64;
            wanted.takes(event)
        };
        let page = pager.next_page(&mut intake_batch, 0, takes).await;
        intake_batch.drain().await;
        let mut failed = Failed::default();
        failed.note(&intake_batch.take_settled());
        failed.check_empty()?;
        self.check_junk()?;
        Ok((page?, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_history_is_added_monthly_and_pending_spans_are_kept() {
        let mut look_back = LookBack::default();
        look_back.plan(None, 1_000);
        assert_eq!(look_back.spans, []);
        let span = Span { from: 10, until: 20 };
        look_back.plan(Some(span), 999 + WHOLE_INTERVAL_S);
        let mut look_back = LookBack::read(&look_back.to_saved());
        assert_eq!(look_back.spans, [span]);
        let due = 1_000 + WHOLE_INTERVAL_S;
        look_back.plan(None, due);
        assert_eq!(look_back.spans, [Span { from: 0, until: due }]);
        // The clock is set back.
        look_back.plan(None, 5_000);
        assert_eq!(look_back.whole_at, Some(5_000));
    }
}
