//! The habits of real relays, and the refusals that depend on nothing but the message.

use std::time::Duration;

use nostr_sdk::{Event, Filter};

/// A refusal that does not say whether it is about the event, the client or the moment.
pub const UNCLEAR_REFUSAL: &str = "blocked: no";

/// What real relays do without announcing it.
#[derive(Clone, Debug, Default)]
pub struct Habits {
    /// Events of this kind count for `limit` and are listed by NIP-77, but are never sent.
    pub hidden_kind: Option<u16>,
    /// Only the newest version of an addressable event is sent.
    pub replaces_versions: bool,
    /// `since` and `until` are exclusive.
    pub has_exclusive_bounds: bool,
    /// `limit` selects the oldest events.
    pub takes_oldest: bool,
    /// NIP-77 lists no more events than a REQ returns.
    pub caps_negentropy: bool,
    /// An anonymous client gets an empty answer or `restricted:`, instead of `auth-required:`.
    pub hides_auth: bool,
    /// A longer message ends the connection.
    pub max_message: Option<usize>,
    /// A REQ that follows the last one sooner is closed with `rate-limited:`.
    pub req_interval: Duration,
    /// A REQ is closed if a list in a filter is longer, or if this many subscriptions are open.
    pub max_values: Option<usize>,
    pub max_subscriptions: Option<usize>,
    /// A REQ with more filters is closed, as by strfry's optional validation.
    pub max_filters: Option<usize>,
    /// A filter with more kinds, or more tag values, gets a NOTICE in place of its stored events. EOSE follows.
    pub max_kinds: Option<usize>,
    pub max_tag_values: Option<usize>,
    /// Such a filter gets no NOTICE either.
    pub skips_silently: bool,
    /// A REQ is closed if a filter has a higher `limit`. The reason does not say so.
    pub max_event_limit: Option<usize>,
    /// A REQ for ids ends with an empty CLOSED in place of the EOSE.
    pub closes_ids: bool,
    /// chorus: of a tag's list, only the first value is looked up, unless the filter has ids, or authors and kinds.
    pub reads_first_tag_value: bool,
    /// A REQ is closed if a tag value is longer, in bytes.
    pub max_value_bytes: Option<usize>,
    /// A REQ is closed if a tag value contains this text.
    pub refused_value: Option<String>,
    /// A REQ is closed in strfry's words if a filter names this kind.
    pub restricted_kind: Option<u16>,
    /// A REQ is closed if a filter has an earlier `since`, as if the relay's database took too long for it.
    pub earliest_since: Option<u64>,
    /// A REQ is closed if a filter names no kind.
    pub needs_kinds: bool,
    /// nostr-rs-relay's `limit_scrapers`: a REQ gets a bare EOSE, and no live events, if a filter has no ids and
    /// fewer than two of authors, kinds and tags.
    pub limits_scrapers: bool,
    /// khatru's rate limit: 100 filters for an address, and 20 more each minute. So many are left at the start.
    pub filters_left: Option<u64>,
    /// nostream's rate limit: each message adds 1 to a score that halves in a minute. Above 240, a message gets
    /// only a NOTICE. This is the score at the start.
    pub message_score: Option<f64>,
    /// noteguard's read budget, in bytes at once and each minute. An answer ends with a plain EOSE at the first
    /// event that does not fit. A live event that does not fit is left out.
    pub read_budget: Option<u64>,
    /// It judges so many events of an answer together, like those of one of strfry's time slices. A cut ends only that
    /// batch.
    pub batch_events: Option<usize>,
    /// Another device at the address has just read so much of it.
    pub read_by_others: u64,
    /// A REQ is closed while less than 512 bytes of it are left. The reason names the budget.
    pub names_read_budget: bool,
    /// A NOTICE at the start of each connection.
    pub greeting: Option<String>,
    /// A NOTICE before the answer to each REQ and EVENT.
    pub notice_before_answers: Option<String>,
    /// The first two answers that have several events of this kind stop after one event, without EOSE.
    pub stalls_on_kind: Option<u16>,
    /// Further connections get HTTP 429, with this `Retry-After` if there is one.
    pub max_connections: Option<u64>,
    pub retry_after: Option<Duration>,
    /// Events of this kind, with this content, or beyond this number in a minute get [`UNCLEAR_REFUSAL`].
    pub refused_kind: Option<u16>,
    pub refused_content: Option<String>,
    pub events_per_minute: Option<u64>,
    pub outages: Vec<Outage>,
}

/// A failure that happens once, and passes.
#[derive(Clone, Debug)]
pub struct Outage {
    pub failure: Failure,
    /// It begins when the relay has received so many messages, so that it can interrupt work.
    pub after_messages: u64,
    pub duration: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Connections end, and new ones get HTTP 503.
    Away,
    /// Messages are ignored. Pings are still answered.
    Silence,
    /// Each message gets only the NOTICE "rate limited".
    Throttling,
    /// Answers stop after one event, without EOSE.
    Stalling,
    /// Each REQ gets an EOSE without events.
    Blank,
    /// Each event is refused with these words.
    RefusesEvents(&'static str),
}

impl Habits {
    /// The filter by which the relay looks up stored events.
    pub(super) fn looked_up(&self, filter: &Filter) -> Filter {
        let mut filter = filter.clone();
        let has_other_index =
            filter.ids.is_some() || filter.authors.is_some() && filter.kinds.is_some();
        if self.reads_first_tag_value && !has_other_index {
            for values in filter.generic_tags.values_mut() {
                *values = values.first().cloned().into_iter().collect();
            }
        }
        filter
    }

    /// The reason to close a REQ that has this filter.
    pub(super) fn closes(&self, filter: &Filter) -> Option<&'static str> {
        let is_long = |value: &String| self.max_value_bytes.is_some_and(|max| value.len() > max);
        let is_refused =
            |value: &String| self.refused_value.as_ref().is_some_and(|text| value.contains(text));
        if tag_values(filter).any(is_long) {
            Some("ERROR: bad req: filter item too large")
        } else if tag_values(filter).any(is_refused) {
            Some("blocked: this filter is not allowed")
        } else if self.max_event_limit.is_some_and(|max| filter.limit > Some(max)) {
            Some("error: scraper")
        } else if filter
            .kinds
            .iter()
            .flatten()
            .any(|kind| Some(kind.as_u16()) == self.restricted_kind)
        {
            Some("ERROR: auth-required: sign in first")
        } else if filter.since.is_some_and(|at| Some(at.as_secs()) < self.earliest_since) {
            Some("error: query timed out")
        } else if self.needs_kinds && kind_count(filter) == 0 {
            Some("blocked: a filter needs a kind")
        } else {
            None
        }
    }

    /// The NOTICE that replaces the stored events of this filter.
    pub(super) fn skips(&self, filter: &Filter) -> Option<&'static str> {
        if self.max_kinds.is_some_and(|max| kind_count(filter) > max) {
            Some("too many kinds")
        } else if self.max_tag_values.is_some_and(|max| tag_values(filter).count() > max) {
            Some("too many tag values")
        } else {
            None
        }
    }

    pub(super) fn ignores(&self, filter: &Filter) -> bool {
        let precision = 2 * u8::from(filter.ids.is_some())
            + u8::from(filter.authors.is_some())
            + u8::from(filter.kinds.is_some())
            + u8::from(!filter.generic_tags.is_empty());
        self.limits_scrapers && precision < 2
    }

    /// Whether the relay never accepts this event.
    pub fn refuses(&self, event: &Event) -> bool {
        self.refused_kind == Some(event.kind.as_u16())
            || self.refused_content.as_ref() == Some(&event.content)
    }
}

fn kind_count(filter: &Filter) -> usize {
    filter.kinds.as_ref().map_or(0, |kinds| kinds.len())
}

fn tag_values(filter: &Filter) -> impl Iterator<Item = &String> {
    filter.generic_tags.values().flatten()
}
