//! Queries to a relay: filters, each with its own backfill cursor.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{
    rights::owners::MAX_FRESH_AGE_S,
    traits::store::upstream::{EarlierReading, QueryPartId, Reading},
};
use nostr_gateway_protocol::{Event, Filter, PublicKey, TopicName, context, kinds, stream_filter};
use nostr_gateway_sys::clock::unix_now;
use sha2::{Digest, Sha256};

use crate::{
    backfill::LOOK_BACK_S,
    config::{History, UpstreamConfig},
};

/// How far back deletion and vanish requests are fetched at first if the filter names no authors: a public relay has
/// very many. What older requests deleted is no longer on that relay.
pub(crate) const DELETION_LOOKBACK_S: u64 = 30 * 86_400;
/// A gift wrap is dated up to this long before it is sent (NIP-59).
const GIFT_WRAP_BACKDATING_S: u64 = 2 * 86_400;
/// Makes the cursor of these requests differ from that of the query they belong to.
const OF_REQUESTS: QueryPartId = 0x7265_7175_6573_7473;

/// Makes the cursor of a stream that authenticates differ from that of one that does not.
const AUTHENTICATED: QueryPartId = 0x6175_7468;

/// All queries to one relay of a stream. They can change at any time, without a new connection.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RelayQuery {
    pub wanted: Vec<QueryPart>,
    /// Queries whose events are not read here, but whose context is.
    pub answered: Vec<QueryPart>,
    /// Maximum events per second; 0 is unlimited.
    pub events_per_s: u32,
}

/// One filter with its own durable cursor.
#[derive(Debug, Clone, PartialEq)]
pub struct QueryPart {
    /// Without `limit`.
    pub filter: Filter,
    /// If set, `filter` selects deletion and vanish requests, and only those are accepted that affect events
    /// matching this one: see [`stream_filter::belongs_to`].
    pub concerning: Option<Filter>,
    pub history: History,
    /// Key of the cursor; a new key starts a new backfill.
    pub part: QueryPartId,
}

impl QueryPart {
    /// Matching events, and the deletion and vanish requests that affect them.
    pub fn with_requests(filter: &Filter, history: History, part: QueryPartId) -> Vec<Self> {
        let filter = Filter { limit: None, ..filter.clone() };
        let requests = stream_filter::deletion_filter(&filter).map(|requests| Self {
            history: match (&requests.authors, history) {
                (None, History::All) => History::Seconds(DELETION_LOOKBACK_S),
                (None, History::Seconds(seconds)) => {
                    History::Seconds(seconds.min(DELETION_LOOKBACK_S))
                }
                (_, history) => history,
            },
            filter: requests,
            concerning: Some(filter.clone()),
            part: part ^ OF_REQUESTS,
        });
        let events = Self { filter, concerning: None, history, part };
        std::iter::once(events).chain(requests).collect()
    }

    /// The requests of authors whose events are no longer read. A deletion counts only if its target is stored.
    pub fn of_former_authors(authors: Vec<PublicKey>, part: QueryPartId) -> Self {
        let kinds = Some(vec![kinds::DELETION, kinds::VANISH]);
        Self {
            filter: Filter { kinds, authors: Some(authors), ..Filter::default() },
            concerning: Some(Filter { authors: Some(Vec::new()), ..Filter::default() }),
            history: History::All,
            part,
        }
    }

    /// The queries of a stream with configured relays. They include the requests that affect what it has read earlier.
    pub fn of_stream(config: &UpstreamConfig, earlier: Option<&EarlierReading>) -> Vec<Self> {
        let (filter, history) = (&config.filter, config.history_down());
        // A relay may have hidden its history from a stream without `auth`.
        let key = if config.auth && history != History::None { AUTHENTICATED } else { 0 };
        let mut queries = Self::with_requests(filter, history, fingerprint(filter) ^ key);
        let Some(earlier) = earlier else { return queries };

        // The authors whose requests these queries do not select; `None` for all.
        let selected = filter.authors.as_deref().or(filter.ids.as_ref().map(|_| &[][..]));
        let others = selected.map(|selected| {
            let is_other = |author: &PublicKey| selected.binary_search(author).is_err();
            earlier.authors.as_ref().map(|all| Vec::from_iter(all.iter().copied().filter(is_other)))
        });
        if let Some(authors) =
            others.filter(|authors| authors.as_ref().is_none_or(|all| !all.is_empty()))
        {
            let kinds = Some(vec![kinds::DELETION, kinds::VANISH]);
            let requests = Filter { kinds, authors, ..Filter::default() };
            queries.push(Self {
                part: fingerprint(&requests) ^ key ^ OF_REQUESTS,
                filter: requests,
                concerning: Some(filter.clone()),
                history: History::Seconds(DELETION_LOOKBACK_S),
            });
        }

        // Their cursors have begun with the present filter, but requests are missing since the previous one was last read.
        if let Some(read_at) = earlier.read_at {
            let (now, since) = (unix_now(), read_at.saturating_sub(LOOK_BACK_S));
            for query in queries.iter_mut().filter(|query| query.concerning.is_some()) {
                if query.history == History::None || query.history.since(now) > since {
                    query.history = History::Seconds(now.saturating_sub(since));
                }
            }
        }
        queries
    }

    /// Whether its events can have context.
    pub fn has_posts(&self) -> bool {
        self.filter
            .kinds
            .as_ref()
            .is_none_or(|kinds| kinds.iter().any(|kind| context::has_context(*kind)))
    }

    /// How long before its arrival at the relay one of its events may be dated, and still be looked for.
    pub fn look_back_s(&self) -> u64 {
        let names_gift_wraps =
            self.filter.kinds.iter().flatten().any(|kind| *kind == kinds::GIFT_WRAP);
        if names_gift_wraps { LOOK_BACK_S + GIFT_WRAP_BACKDATING_S } else { LOOK_BACK_S }
    }

    /// Whether it is one of the queries among which many followed authors are divided.
    pub fn has_posts_of_group(&self) -> bool {
        self.has_posts() && self.filter.authors.as_ref().is_some_and(|authors| authors.len() > 1)
    }

    pub fn selects_all_deletions(&self) -> bool {
        let Filter { ids, authors, kinds: selected, tags, search, .. } = &self.filter;
        let is_narrow = ids.is_some() || authors.is_some() || !tags.is_empty() || search.is_some();
        !is_narrow && selected.as_ref().is_none_or(|selected| selected.contains(&kinds::DELETION))
    }

    /// Whether it selects the reports or mute lists of certain authors. Retention spares those of moderators.
    pub fn selects_moderation(&self) -> bool {
        let mut selected_kinds = self.filter.kinds.iter().flatten();
        self.filter.authors.is_some() && selected_kinds.any(|kind| kinds::MODERATION.contains(kind))
    }

    /// Whether the event is certainly one of its own. Only the relay can tell that for a search.
    fn selects(&self, event: &Event) -> bool {
        self.concerning.is_none()
            && self.filter.matches(event)
            && self.filter.words().is_none()
            && (kinds::is_request(event.kind)
                || event.created_at.saturating_add(MAX_FRESH_AGE_S)
                    >= self.history.since(unix_now()))
    }

    fn names_author(&self, author: &PublicKey) -> bool {
        self.filter.authors.as_ref().is_some_and(|authors| authors.binary_search(author).is_ok())
    }

    /// Whether to submit an event that was received for this query. A deletion that it does not [accept](Self::accepts)
    /// still counts if its target is stored, because an earlier filter may have brought that.
    pub fn takes(&self, event: &Event) -> bool {
        self.accepts(event) || kinds::is_request(event.kind) && self.filter.matches(event)
    }

    /// Whether the event belongs to this query.
    fn accepts(&self, event: &Event) -> bool {
        self.filter.matches(event)
            && self
                .concerning
                .as_ref()
                .is_none_or(|filter| stream_filter::belongs_to(filter, event))
    }
}

impl RelayQuery {
    /// Whether the event is certainly one of the stream's own.
    pub fn selects(&self, event: &Event) -> bool {
        self.wanted.iter().any(|wanted| wanted.selects(event))
    }

    /// Whether this relay is asked for the context of the event.
    pub fn wants_context_of(&self, event: &Event) -> bool {
        self.wanted.iter().chain(&self.answered).any(|query| query.selects(event))
    }

    /// Whether the relay is asked about this author by name.
    pub fn names_author(&self, author: &PublicKey) -> bool {
        let mut queries = self.wanted.iter().chain(&self.answered);
        queries.any(|query| query.has_posts() && query.names_author(author))
    }

    /// See [`asks_for`].
    pub fn asks_for(&self, event: &Event) -> bool {
        self.wanted
            .iter()
            .any(|wanted| asks_for(wanted.concerning.as_ref().unwrap_or(&wanted.filter), event))
    }

    /// Whether any query accepts the event.
    pub fn accepts(&self, event: &Event) -> bool {
        self.wanted.iter().any(|wanted| wanted.accepts(event))
    }
}

/// Whether a filter names what a draft, a wallet or a group's event is, and does not merely happen to match it.
pub(crate) fn asks_for(filter: &Filter, event: &Event) -> bool {
    let lists = |kind| filter.kinds.as_ref().is_some_and(|listed| listed.contains(&kind));
    let names_group = filter.tags.iter().any(|(letter, _)| *letter == b'h');

    filter.ids.is_some()
        || match kinds::personal_kind(event) {
            Some(kind) => lists(kind),
            None => names_group || lists(event.kind),
        }
}

/// Whether a filter has no ids, and at most one of authors, kinds and tags. Against scrapers, some relays answer a
/// whole request with a bare `EOSE` if it has such a filter.
pub(crate) fn is_broad(filter: &Filter) -> bool {
    let conditions = [filter.authors.is_some(), filter.kinds.is_some(), !filter.tags.is_empty()];
    filter.ids.is_none() && conditions.into_iter().filter(|is_set| *is_set).count() < 2
}

/// Identifies a filter, across restarts and versions. Ignores `limit`: it does not change what a relay has.
pub(crate) fn fingerprint(filter: &Filter) -> QueryPartId {
    let filter = Filter { limit: None, ..filter.clone() };
    hash(&serde_json::to_string(&filter).unwrap_or_default())
}

/// The settings on which a stream's progress depends. Their fingerprints are the same across restarts and versions.
pub(crate) fn reading(config: &UpstreamConfig) -> Reading {
    let topics = BTreeSet::from_iter(config.topics.iter().map(TopicName::as_str));
    let Filter { authors, ids, .. } = &config.filter;
    // These select the requests of no further authors.
    let is_narrow = ids.is_some() || !config.follow.is_empty();
    Reading {
        filter: fingerprint(&config.filter),
        destination: hash(&serde_json::json!([topics, config.local]).to_string()),
        authors: authors.clone().or(is_narrow.then(Vec::new)),
        drops_hidden: config.drop_hidden,
    }
}

fn hash(text: &str) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = <[u8; 32]>::from(Sha256::digest(text));
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    #[test]
    fn equivalent_filters_have_the_same_fingerprint() {
        let of = |json: &str| fingerprint(&Filter::parse(json).unwrap());
        assert_eq!(of(r#"{"kinds":[1,0],"limit":5}"#), of(r#"{"kinds":[0,1]}"#));
        assert_ne!(of(r#"{"kinds":[1]}"#), of(r#"{"kinds":[0,1]}"#));
        assert_eq!(of("{}"), 0x4413_6fa3_55b3_678a, "it is on disk: it must not change");
    }

    #[test]
    fn deletion_requests_for_matching_events_are_accepted() {
        let filter = Filter::parse(r#"{"kinds":[1],"limit":5}"#).unwrap();
        let wanted = QueryPart::with_requests(&filter, History::All, 7);
        assert_eq!(wanted.len(), 2);
        assert_eq!((wanted[0].filter.limit, wanted[0].history), (None, History::All));
        assert_eq!(wanted[1].history, History::Seconds(DELETION_LOOKBACK_S));
        assert_ne!(wanted[0].part, wanted[1].part);
        let demand = RelayQuery { wanted, ..RelayQuery::default() };
        let author = Author::new(1);
        for (kind, tags, expected) in [
            (1, &[][..], true),
            (7, &[], false),
            (5, &[&["k", "1"][..]], true),
            (5, &[&["k", "7"]], false),
            (62, &[&["relay", "ALL_RELAYS"]], true),
        ] {
            assert_eq!(
                demand.accepts(&author.sign(1, kind, tags, "")),
                expected,
                "{kind} {tags:?}"
            );
        }
        let all = Filter::default();
        assert_eq!(QueryPart::with_requests(&all, History::All, 7).len(), 1);
    }
}
