//! Builds the filters for the next step of a [`Plan`].

use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::Filter;

use super::{Plan, Step, Task};
use crate::backfill::probes::{self, MIN_CAP, bounded, widened};

/// The check of a longer span may take a second request, in seconds.
const LONG_SPAN: u64 = 86_400;
/// Probes per check for a relay that has omitted events.
const MAX_PROBES: usize = 20;

impl Plan {
    /// The next query. It may be empty.
    pub fn filters(&self) -> Vec<Filter> {
        let Some(&Task { span, step }) = self.tasks.last() else { return Vec::new() };
        let limit = self.limit(span);
        let plain = |span: Span| bounded(&self.filter, span, limit);
        let by_kinds = |span: Span| probes::by_kinds(&plain(span), &self.kinds);
        let with_slack = Span {
            from: span.from.saturating_sub(self.slack.0),
            until: span.until.saturating_add(self.slack.1),
        };
        match step {
            Step::Page { .. } => vec![plain(with_slack)],
            Step::Sample { newest, gap } => {
                let mut filters = Vec::new();
                if newest < span.until {
                    // Not widened downwards, because the newest second may fill the answer.
                    let above = Span { from: newest + 1, until: with_slack.until };
                    filters.push(plain(above));
                    filters.extend(by_kinds(above).into_iter().take(1));
                }
                let edge = widened(Span { from: newest, until: newest.saturating_add(1) });
                filters.push(plain(Span { until: edge.until.min(with_slack.until), ..edge }));
                filters.extend(gap.map(plain));
                filters
            }
            Step::Check { known } => {
                let mut filters = by_kinds(with_slack);
                if span.from < span.until || known == 0 {
                    let count = self.max_probes(span).saturating_sub(filters.len());
                    let slices = probes::slices(span, count, self.started_at, !self.is_ordered);
                    filters.extend(slices.into_iter().map(plain));
                } else if known as u64 >= MIN_CAP {
                    let whole = plain(with_slack);
                    filters.extend(probes::one_by_one(&whole, &self.kinds, &self.authors));
                }
                filters
            }
            Step::Recount { .. } => by_kinds(with_slack),
            Step::Measure => {
                vec![Filter { limit: Some(self.max_count + 1), ..self.filter.clone() }]
            }
            Step::Older => {
                let until = Some(span.from.saturating_sub(1));
                vec![Filter { until, limit: Some(1), ..self.filter.clone() }]
            }
        }
    }

    pub(super) const fn limit(&self, span: Span) -> u64 {
        if span.from == span.until { self.limits.largest } else { self.limits.usual }
    }

    fn max_probes(&self, span: Span) -> usize {
        let is_long = span.until.min(self.started_at).saturating_sub(span.from) > LONG_SPAN;
        if self.has_omitted {
            MAX_PROBES
        } else if is_long && (self.total > 0 || self.filter.kinds.is_none()) {
            2 * self.limits.filters
        } else {
            self.limits.filters
        }
    }
}
