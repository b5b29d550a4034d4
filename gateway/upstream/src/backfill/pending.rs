//! Keeps the spans of time that were read from a relay, until their events are committed.

use std::collections::VecDeque;

use nostr_gateway_pipeline::Span;

use crate::receive::intake::IntakeResult;

/// Spans that are complete as soon as their events are committed. Each event carries the number of its span.
#[derive(Debug, Default)]
pub(crate) struct Pending {
    first: u64,
    spans: VecDeque<OpenSpan>,
    /// The second just before the last failed span. The events of this second came with the failed span, so the next
    /// span is reported as complete without this second.
    torn: Option<u64>,
}

#[derive(Debug, Default)]
struct OpenSpan {
    in_flight: usize,
    failed: bool,
    /// Set when all its events are in flight: the span that is complete then, if any.
    ended: Option<Option<Span>>,
}

impl Pending {
    /// Adds a span. Its number is the mark of its events.
    pub fn open(&mut self) -> u64 {
        self.spans.push_back(OpenSpan::default());
        self.first + self.spans.len() as u64 - 1
    }

    fn get(&mut self, mark: u64) -> Option<&mut OpenSpan> {
        let at = usize::try_from(mark.checked_sub(self.first)?).ok()?;
        self.spans.get_mut(at)
    }

    pub fn sent(&mut self, mark: u64) {
        if let Some(span) = self.get(mark) {
            span.in_flight += 1;
        }
    }

    /// All events of the span are in flight.
    pub fn ended(&mut self, mark: u64, complete: Option<Span>) {
        if let Some(span) = self.get(mark) {
            span.ended = Some(complete);
        }
    }

    /// Records results of events. Returns how many failed.
    pub fn settled(&mut self, settled: &[(u64, IntakeResult)]) -> usize {
        for (mark, how) in settled {
            if let Some(span) = self.get(*mark) {
                span.in_flight -= 1;
                span.failed |= matches!(how, IntakeResult::Failed(_));
            }
        }
        settled.iter().filter(|(_, how)| matches!(how, IntakeResult::Failed(_))).count()
    }

    /// Removes and returns the spans that are complete now.
    pub fn complete(&mut self) -> Vec<Span> {
        let mut complete = Vec::new();
        while let Some(open) = self.spans.front()
            && let (0, Some(ended)) = (open.in_flight, open.ended)
        {
            if let Some(span) = ended {
                if open.failed {
                    self.torn = span.from.checked_sub(1);
                } else if self.torn != Some(span.until) {
                    complete.push(span);
                } else if let Some(until) = span.until.checked_sub(1) {
                    complete.push(Span { until, ..span });
                }
            }
            self.spans.pop_front();
            self.first += 1;
        }
        complete
    }
}
