//! Decides which queries read all events of a time span, and check that none is missing. Has no I/O.
//!
//! NIP-01 promises the newest events for `limit`, so each page starts at the oldest second of the previous
//! one. That promise is checked by samples, and the end of the history by [`probes`]. If a relay turns out to
//! return other events than the newest, no answer is trusted: its span is requested again in parts, until
//! the parts have nothing new.

mod queries;

use std::{
    cmp::Reverse,
    collections::{BTreeSet, HashMap, HashSet},
};

use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{Event, EventId, Filter, PublicKey, kinds};

use super::{
    BackfillError,
    probes::{self, MAX_PARTS, MIN_CAP, contains, second},
    query::Reply,
};
use crate::relays::{Answer as RelayAnswer, MAX_EVIDENCE_BYTES, RequestFailure};

/// One of this many pages is sampled, starting with the first.
const SAMPLE_INTERVAL: u64 = 32;
/// Limits for the state, which only a hostile relay reaches.
const MAX_TASKS: usize = 10_000;
const MAX_SEEN: usize = 500_000;
/// Ids that are added between two passes that drop those of finished spans.
const PRUNE_STEP: usize = 4_096;

/// What fits into a request to a relay.
#[derive(Debug, Clone, Copy)]
pub(super) struct PageLimits {
    /// The `limit` of a page, and that for a single second.
    pub usual: u64,
    pub largest: u64,
    pub filters: usize,
    /// Filters are scarce, so a short page is checked only if hidden events may have filled it.
    pub is_sparing: bool,
    /// The most events that the relay has returned for a page of another query.
    pub longest_earlier_page: u64,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Reads the span. `expected`: how many of its events a wider page had.
    Page { expected: Option<usize> },
    /// Looks for events that a page has skipped: after its newest second, and in its widest gap.
    Sample { newest: u64, gap: Option<Span> },
    /// Looks for events in a span that seems to have only `known` ones, all in its last second.
    Check { known: usize },
    /// Requests a span by kind whose page had the `expected` events, because hidden ones may have filled it.
    Recount { expected: usize },
    /// Finds out whether the relay returns more events at once than it has so far.
    Measure,
    /// Looks for an event before a second that has filled all answers, which shows that these were at a limit.
    Older,
}

#[derive(Debug, Clone, Copy)]
struct Task {
    span: Span,
    step: Step,
}

/// The distinct events of one query.
#[derive(Default)]
struct Answer {
    ids: HashSet<EventId>,
    /// `created_at` of those in the span of the task, and of those among them that were not seen before.
    times: Vec<u64>,
    fresh: Vec<u64>,
    /// The lengths of the events of `times`.
    lengths: Vec<usize>,
    has_older: bool,
    has_newer: bool,
}

impl Answer {
    /// Forgets the oldest events of a page that a read budget has cut, because they may have come after a gap. What a
    /// cut leaves of the budget is too little for more.
    fn drop_doubtful(&mut self) {
        let mut events = Vec::from_iter(self.times.drain(..).zip(self.lengths.drain(..)));
        events.sort_by_key(|(at, _)| Reverse(*at));

        let mut dropped = 0;
        while (dropped as f64) < MAX_EVIDENCE_BYTES
            && let Some((_, length)) = events.pop()
        {
            dropped += length;
        }
        (self.times, self.lengths) = events.into_iter().unzip();
    }
}

pub(super) struct Plan {
    filter: Filter,
    span: Span,
    limits: PageLimits,
    started_at: u64,
    /// A stack; the last one is in flight.
    tasks: Vec<Task>,
    answer: Answer,
    /// Events of unfinished spans, with their `created_at`, and the number at which others are dropped.
    seen: HashMap<EventId, u64>,
    prune_at: usize,
    total: u64,
    kinds: BTreeSet<u16>,
    /// A few of the authors.
    authors: BTreeSet<PublicKey>,
    /// Nothing has shown that the relay returns other events than the newest.
    is_ordered: bool,
    /// A check has found events, or the order is not to be trusted.
    has_omitted: bool,
    /// Pages that made progress.
    pages: u64,
    /// Seconds that are added to `since` and `until`, until the relay shows that they are inclusive.
    slack: (u64, u64),
    /// The largest answer, and the seconds that have as many events.
    max_count: u64,
    full_seconds: Vec<u64>,
    cut_seconds: Vec<u64>,
    reached: Option<u64>,
}

impl Plan {
    pub fn new(filter: Filter, span: Span, limits: PageLimits, now: u64) -> Self {
        let mut plan = Self {
            filter,
            span,
            limits,
            started_at: now,
            tasks: Vec::new(),
            answer: Answer::default(),
            seen: HashMap::new(),
            prune_at: PRUNE_STEP,
            total: 0,
            kinds: BTreeSet::new(),
            authors: BTreeSet::new(),
            is_ordered: true,
            has_omitted: false,
            pages: 0,
            slack: (1, 1),
            max_count: 0,
            full_seconds: Vec::new(),
            cut_seconds: Vec::new(),
            reached: None,
        };
        plan.push_page(span.from, span.until);
        plan
    }

    pub const fn filter(&self) -> &Filter {
        &self.filter
    }

    pub fn is_done(&self) -> bool {
        self.tasks.is_empty()
    }

    pub const fn longest_page(&self) -> u64 {
        self.max_count
    }

    /// With so many events, the answer to the next query needs no evidence. A page is then taken to be cut, and later
    /// queries cover its rest.
    pub fn full_answer(&self) -> u64 {
        match self.tasks.last() {
            Some(Task { step: Step::Page { .. }, .. }) => self.max_count.max(MIN_CAP),
            // It looks for a fault of the relay, and ends nothing.
            Some(Task { step: Step::Sample { .. }, .. }) => 0,
            _ => u64::MAX,
        }
    }

    /// All events created since then were received.
    pub fn reached(&self) -> Option<u64> {
        if self.is_done() { Some(self.span.from) } else { self.reached }
    }

    /// Seconds of which the relay may have more events than it returns at once, since the last call.
    pub fn take_cut_seconds(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.cut_seconds)
    }

    /// Records an event of the query. Returns whether it is in the span and new.
    pub fn record(&mut self, event: &Event) -> bool {
        let Some(&Task { span, step }) = self.tasks.last() else { return false };
        let (answer, at) = (&mut self.answer, event.created_at);
        if !answer.ids.insert(event.id) {
            return false;
        }
        answer.has_older |= at < span.from;
        answer.has_newer |= at > span.until;
        if !contains(span, at) || matches!(step, Step::Measure | Step::Older) {
            return false;
        }
        answer.times.push(at);
        answer.lengths.push(event.json().len());
        let is_new = self.seen.insert(event.id, at).is_none();
        if is_new {
            answer.fresh.push(at);
            self.total += 1;
            self.kinds.insert(event.kind);
            if self.authors.len() < MAX_PARTS {
                self.authors.insert(event.pubkey);
            }
        }
        is_new
    }

    /// Ends the query, and plans the next ones. Fails with what is wrong with the relay's answers.
    pub fn advance(&mut self, reply: &Reply) -> Result<(), BackfillError> {
        let Some(task) = self.tasks.pop() else { return Ok(()) };
        let mut answer = std::mem::take(&mut self.answer);
        if reply.answer == RelayAnswer::Partial(RequestFailure::Cut) {
            answer.drop_doubtful();
        }

        let (is_whole, is_exhaustive) = match &reply.answer {
            RelayAnswer::Complete { is_exhaustive } => (true, *is_exhaustive),
            RelayAnswer::Partial(cause) if can_go_on(task, &answer, cause) => (false, false),
            RelayAnswer::Partial(cause) | RelayAnswer::Refused(cause) => {
                return Err(cause.clone().into());
            }
        };
        let (count, mismatched) = (answer.ids.len() as u64, reply.mismatched);
        if matches!(task.step, Step::Page { .. } | Step::Measure) && count > self.max_count {
            self.max_count = count;
            self.full_seconds.clear();
        }
        match task.step {
            Step::Page { .. } if answer.fresh.is_empty() && mismatched > count => {
                let text = format!("a page had {mismatched} events that do not match the filter");
                return Err(BackfillError::Misbehaved(text));
            }
            Step::Page { .. } if is_exhaustive && !self.has_omitted => {}
            Step::Page { .. } if is_whole && self.needs_no_check(count) => {}
            Step::Page { expected } => self.after_page(task, expected, answer, is_whole),
            Step::Sample { .. } => {
                if probes::are_overlooked(&answer.fresh, self.started_at) {
                    self.restart_unordered();
                }
            }
            Step::Check { known } => self.after_check(task.span, known, answer),
            Step::Recount { expected } => {
                let Answer { mut times, fresh, .. } = answer;
                if times.len() > expected || !fresh.is_empty() {
                    times.sort_unstable();
                    self.split(task.span, &times, true);
                }
            }
            Step::Measure => {
                let seconds = std::mem::take(&mut self.full_seconds);
                // The relay has other events, and still returned no more.
                if self.total > self.max_count || answer.has_older || answer.has_newer {
                    self.cut_seconds.extend(seconds);
                } else if !seconds.is_empty() && self.filter.since.unwrap_or(0) < self.span.from {
                    // The time before this span was read earlier.
                    self.tasks.push(Task { span: task.span, step: Step::Older });
                }
            }
            Step::Older => self.cut_seconds.extend(answer.has_older.then_some(task.span.from)),
        }
        if let Some(at) = self.full_seconds.first().filter(|_| self.tasks.is_empty()) {
            self.tasks.push(Task { span: second(*at), step: Step::Measure });
        }
        self.update_progress();
        if self.tasks.len() > MAX_TASKS || self.seen.len() > MAX_SEEN {
            return Err(BackfillError::Misbehaved("its answers do not come to an end".to_owned()));
        }
        Ok(())
    }

    /// Whether a page of so many events is too short to be cut, and of kinds that relays show to everyone.
    fn needs_no_check(&self, count: u64) -> bool {
        let is_public = |all: &Vec<u16>| !all.iter().copied().any(kinds::is_for_parties_only);
        self.limits.is_sparing
            && !self.has_omitted
            && count < MIN_CAP
            && self.filter.kinds.as_ref().is_some_and(is_public)
    }

    /// Whether the relay had room for more events in this page, so that it did not have to choose among them.
    const fn needs_no_sample(&self, count: u64) -> bool {
        self.limits.is_sparing
            && !self.has_omitted
            && self.pages == 0
            && count < self.limits.longest_earlier_page
    }

    fn after_page(&mut self, task: Task, expected: Option<usize>, answer: Answer, is_whole: bool) {
        let Answer { ids, mut times, fresh, has_older, has_newer, .. } = answer;
        let (span, count) = (task.span, ids.len() as u64);
        if count >= MIN_CAP && !times.is_sorted_by(|a, b| a >= b) {
            (self.is_ordered, self.has_omitted) = (false, true);
        }
        times.sort_unstable();
        let slack = self.slack;
        self.slack = (if has_older { 0 } else { slack.0 }, if has_newer { 0 } else { slack.1 });
        if self.slack != slack && (!self.is_ordered || times.first() == times.last()) {
            // Events outside the span may have displaced others.
            return self.tasks.push(task);
        }
        let (Some(&oldest), Some(&newest)) = (times.first(), times.last()) else {
            return self.push_check(span, 0);
        };
        let is_at_limit = count >= self.limit(span);
        let is_full = is_at_limit || !is_whole || count >= self.max_count.max(MIN_CAP);
        if span.from == span.until {
            // Paging cannot split a second.
            if is_at_limit {
                return self.cut_seconds.push(oldest);
            }
            self.full_seconds.extend(is_full.then_some(oldest));
            self.push_check(span, times.len());
        } else if expected == Some(times.len()) && fresh.is_empty() && !is_full {
            self.tasks.push(Task { span, step: Step::Recount { expected: times.len() } });
        } else if !self.is_ordered {
            self.split(span, &times, is_full);
        } else if oldest < span.until && is_whole && self.needs_no_sample(count) {
            // Hidden events may still have filled it.
            self.push_page(span.from, oldest);
        } else if oldest < span.until {
            self.page_on(span, &times, is_full);
        } else if is_full {
            self.push_page(span.from, newest - 1);
            self.push_page(newest, newest);
        } else {
            self.push_check(span, times.len());
        }
    }

    /// Continues below a page of the newest events. `times` are sorted, and not empty.
    fn page_on(&mut self, span: Span, times: &[u64], is_full: bool) {
        let (oldest, newest) = (times[0], times[times.len() - 1]);
        // A page may end in the middle of a second.
        if is_full || self.has_omitted || !self.is_order_checked() {
            self.push_page(span.from, oldest);
        } else {
            let known = times.partition_point(|at| *at == oldest);
            self.push_check(Span { from: span.from, until: oldest }, known);
        }
        if self.pages.is_multiple_of(SAMPLE_INTERVAL) {
            let gaps = times.windows(2).filter(|two| two[1] - two[0] > 1);
            let widest = gaps.max_by_key(|two| two[1] - two[0]);
            let gap = widest.map(|two| Span { from: two[0] + 1, until: two[1] - 1 });
            let span = Span { from: oldest + 1, until: span.until };
            self.tasks.push(Task { span, step: Step::Sample { newest, gap } });
        }
        self.pages += 1;
    }

    /// Requests the span of a page again in parts: before its events, after them, and in two halves.
    fn split(&mut self, span: Span, times: &[u64], is_full: bool) {
        let (oldest, newest) = (times[0], times[times.len() - 1]);
        let before = (span.from < oldest).then(|| (span.from, oldest - 1));
        // A busy relay always has newer events.
        let has_after = newest < span.until && (is_full || newest < self.started_at);
        let mut margins = [before, has_after.then(|| (newest + 1, span.until))];
        // The longer one is read last, which keeps the stack small.
        margins.sort_by_key(|margin| margin.map(|(from, until)| until - from));
        for (from, until) in margins.into_iter().rev().flatten() {
            self.push_page(from, until);
        }
        if oldest == newest {
            return self.push_page(oldest, newest);
        }
        let middle = times[times.len() / 2].min(newest - 1);
        let older = times.partition_point(|at| *at <= middle);
        for (from, until, count) in
            [(oldest, middle, older), (middle + 1, newest, times.len() - older)]
        {
            let step = Step::Page { expected: Some(count) };
            self.tasks.push(Task { span: Span { from, until }, step });
        }
    }

    fn after_check(&mut self, span: Span, known: usize, answer: Answer) {
        let (Span { from, until }, Answer { times: mut found, fresh, .. }) = (span, answer);
        let count = found.len();
        if from == until {
            let more = count.saturating_sub(known).max(fresh.len());
            if probes::are_overlooked(&vec![until; more], self.started_at) {
                self.full_seconds.retain(|at| *at != until);
                self.cut_seconds.push(until);
            }
            return;
        }
        if known > 0 {
            found.retain(|at| *at < until);
        }
        let has_more_in_last = count - found.len() > known;
        if found.is_empty() && !has_more_in_last {
            return;
        }
        self.has_omitted = true;
        if self.is_ordered && !self.is_order_checked() {
            return self.restart_unordered();
        }
        if let Some((&oldest, &newest)) = found.iter().min().zip(found.iter().max()) {
            // Each part is shorter than the span, so this ends.
            let newest = if oldest == from { newest.min(until - 1) } else { newest };
            if from < oldest {
                self.push_page(from, oldest - 1);
            }
            self.push_page(oldest, newest);
            if newest < until {
                self.push_page(newest + 1, until - u64::from(known > 0));
            }
        }
        if has_more_in_last {
            self.push_page(until, until);
        }
    }

    /// Reads everything again that is not known to be complete, and trusts no answer.
    fn restart_unordered(&mut self) {
        (self.is_ordered, self.has_omitted) = (false, true);
        self.tasks.clear();
        self.full_seconds.clear();
        let until = self.reached.map_or(self.span.until, |reached| reached.saturating_sub(1));
        self.push_page(self.span.from, until);
    }

    /// Whether the first page has passed its sample, and older events followed.
    const fn is_order_checked(&self) -> bool {
        self.pages >= 2
    }

    fn update_progress(&mut self) {
        if !self.is_ordered || self.is_order_checked() {
            let open = self.tasks.iter().map(|task| task.span.until);
            let newest = open.chain(self.full_seconds.iter().copied()).max();
            self.reached = newest.and_then(|at| at.checked_add(1));
        }
        if self.seen.len() >= self.prune_at {
            let tasks = &self.tasks;
            self.seen.retain(|_, at| tasks.iter().any(|task| contains(task.span, *at)));
            self.prune_at = self.seen.len() + PRUNE_STEP;
        }
    }

    fn push_page(&mut self, from: u64, until: u64) {
        if from <= until {
            let step = Step::Page { expected: None };
            self.tasks.push(Task { span: Span { from, until }, step });
        }
    }

    fn push_check(&mut self, span: Span, known: usize) {
        self.tasks.push(Task { span, step: Step::Check { known } });
    }
}

/// Whether the plan still finds all events after an answer that may lack some.
fn can_go_on(task: Task, answer: &Answer, cause: &RequestFailure) -> bool {
    match task.step {
        // The next page begins where this one has ended.
        Step::Page { .. } => {
            !answer.fresh.is_empty() && !answer.times.is_empty() && task.span.from < task.span.until
        }
        Step::Sample { .. } => cause.is_forbidden() || *cause == RequestFailure::NoEose,
        // Probes have other shapes than the filter, and a relay may have a rule against one.
        Step::Check { .. } | Step::Recount { .. } | Step::Measure | Step::Older => {
            cause.is_forbidden()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(filter: &str, is_sparing: bool) -> Plan {
        let limits = PageLimits {
            usual: 500,
            largest: 8_000,
            filters: 10,
            is_sparing,
            longest_earlier_page: 0,
        };
        Plan::new(Filter::parse(filter).unwrap(), Span { from: 0, until: 10_000 }, limits, 10_000)
    }

    fn whole(is_exhaustive: bool) -> Reply {
        Reply { answer: RelayAnswer::Complete { is_exhaustive }, mismatched: 0 }
    }

    #[test]
    fn a_page_of_events_that_do_not_match_fails() {
        let reply = Reply { mismatched: 5, ..whole(false) };
        let error = plan("{}", false).advance(&reply).unwrap_err();
        assert_eq!(error.to_string(), "a page had 5 events that do not match the filter");
    }

    #[test]
    fn an_empty_page_is_checked_unless_nothing_can_be_hidden_behind_it() {
        for (filter, is_sparing, is_exhaustive, is_done) in [
            ("{}", false, true, true),
            ("{}", false, false, false),
            (r#"{"kinds":[1]}"#, false, false, false),
            (r#"{"kinds":[1]}"#, true, false, true),
            (r#"{"kinds":[1,4]}"#, true, false, false),
            ("{}", true, false, false),
        ] {
            let mut plan = plan(filter, is_sparing);
            plan.advance(&whole(is_exhaustive)).unwrap();
            assert_eq!(plan.is_done(), is_done, "{filter} {is_sparing}");
            plan.advance(&whole(false)).unwrap();
            assert_eq!((plan.is_done(), plan.reached()), (true, Some(0)));
        }
    }

    #[test]
    fn a_check_without_a_whole_answer_proves_nothing() {
        let mut plan = plan("{}", false);
        plan.advance(&whole(false)).unwrap();
        let stalled = Reply { answer: RelayAnswer::Partial(RequestFailure::NoEose), mismatched: 0 };
        assert!(matches!(
            plan.advance(&stalled),
            Err(BackfillError::Unanswered(RequestFailure::NoEose))
        ));
    }
}
