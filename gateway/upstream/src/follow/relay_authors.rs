//! The authors requested from one relay: their groups, and the resulting queries.

use std::collections::BTreeSet;

use nostr_gateway_pipeline::{SavedGroup, upstream_store::QueryPartId};
use nostr_gateway_protocol::{
    Filter, PublicKey,
    context::{MENTION_KINDS, PROFILE_KINDS},
};
use sha2::{Digest, Sha256};

use super::{
    groups::{self, Group},
    lists::{FOLLOWS, RELAY_LIST},
};
use crate::{
    config::{History, UpstreamConfig},
    relay_query::{QueryPart, RelayQuery, fingerprint},
};

/// What should be requested from a relay.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlannedQuery {
    /// Authors whose events are wanted, as far as the stream's filter matches them.
    pub notes: BTreeSet<PublicKey>,
    /// Authors whose relay list is wanted.
    pub lists: BTreeSet<PublicKey>,
    /// Whether the lists of the followed keys are wanted.
    pub follows: bool,
    /// Whether all events of these keys are wanted, and their mentions.
    pub own: bool,
}

/// The authors that are requested from one relay.
#[derive(Debug, Clone, Default)]
pub struct RelayAuthors {
    notes: Vec<Group>,
    lists: Vec<Group>,
    follows: bool,
    own: bool,
}

impl RelayAuthors {
    /// Adds a saved group.
    pub fn restore(&mut self, saved: SavedGroup) {
        let groups = if saved.lists { &mut self.lists } else { &mut self.notes };
        groups.push(Group { id: saved.id, authors: saved.authors });
    }

    /// Updates the groups. Returns whether they changed; they must then be saved before anything is
    /// requested, because cursors apply to the authors on disk.
    pub fn regroup(&mut self, wish: &PlannedQuery, now: u64) -> bool {
        (self.follows, self.own) = (wish.follows, wish.own);
        let notes = groups::regroup(&mut self.notes, &wish.notes, now);
        let lists = groups::regroup(&mut self.lists, &wish.lists, now);
        notes || lists
    }

    /// Format for the store.
    pub fn saved(&self, url: &str, open: bool) -> Vec<SavedGroup> {
        let save = |groups: &[Group], lists: bool| {
            let saved = groups.iter().map(|group| SavedGroup {
                url: url.into(),
                lists,
                open,
                id: group.id,
                authors: group.authors.clone(),
            });
            saved.collect::<Vec<_>>()
        };
        [save(&self.notes, false), save(&self.lists, true)].concat()
    }

    /// The queries to the relay.
    pub fn demand(&self, config: &UpstreamConfig) -> RelayQuery {
        let mut wanted = Vec::new();
        // Another filter starts new backfills.
        let stream = fingerprint(&config.filter);
        for group in &self.notes {
            let Some(filter) = narrowed(&config.filter, &group.authors) else { continue };
            let part = part(b"notes", stream, group.id);
            wanted.extend(QueryPart::with_requests(&filter, config.history_down(), part));
        }
        let lists = |kinds: &[u16], authors: Vec<PublicKey>, part| QueryPart {
            filter: Filter {
                kinds: Some(kinds.to_vec()),
                authors: Some(authors),
                ..Filter::default()
            },
            concerning: None,
            history: History::All,
            part,
        };
        let mut own = Vec::new();
        if self.follows {
            let mut roots = config.follow.clone();
            roots.sort_unstable();
            roots.dedup();
            let mut hash = Sha256::new();
            roots.iter().for_each(|root| hash.update(root.0));
            let id = first_eight(&hash.finalize().into());
            wanted.push(lists(
                &[FOLLOWS, RELAY_LIST],
                roots.clone(),
                part(b"follows", config.local.into(), id),
            ));
            if self.own {
                let tags = vec![(b'p', roots.iter().map(ToString::to_string).collect())];
                let mentions =
                    Filter { kinds: Some(MENTION_KINDS.into()), tags, ..Filter::default() };
                own = [Filter { authors: Some(roots), ..Filter::default() }, mentions]
                    .map(|filter| QueryPart {
                        part: fingerprint(&filter),
                        filter,
                        concerning: None,
                        history: History::All,
                    })
                    .into();
            }
        }
        for group in &self.lists {
            let authors = group.authors.iter().copied().collect();
            let kinds: &[u16] = if config.context { &PROFILE_KINDS } else { &[RELAY_LIST] };
            wanted.push(lists(kinds, authors, part(b"lists", config.context.into(), group.id)));
        }
        // Last, because years of them must not delay the lists.
        wanted.extend(own);
        if config.context && wanted.iter().any(QueryPart::has_posts) {
            wanted.push(QueryPart::requests_for_context());
        }
        RelayQuery { wanted, events_per_s: config.rates.down_events_per_s }
    }
}

/// Restricts the stream's filter to some authors; `None` if it allows none of them.
fn narrowed(filter: &Filter, authors: &BTreeSet<PublicKey>) -> Option<Filter> {
    let allowed = |author: &&PublicKey| match &filter.authors {
        Some(allowed) => allowed.binary_search(author).is_ok(),
        None => true,
    };
    let authors: Vec<PublicKey> = authors.iter().filter(allowed).copied().collect();
    (!authors.is_empty()).then(|| Filter { authors: Some(authors), ..filter.clone() })
}

fn part(what: &[u8], stream: u64, group: u64) -> QueryPartId {
    let hash = Sha256::new_with_prefix(what)
        .chain_update(stream.to_be_bytes())
        .chain_update(group.to_be_bytes());
    first_eight(&hash.finalize().into())
}

fn first_eight(digest: &[u8; 32]) -> u64 {
    let (first, _) = digest.split_first_chunk().expect("a digest is longer than eight bytes");
    u64::from_be_bytes(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(filter: &str) -> UpstreamConfig {
        let text = format!(
            r#"{{"name":"n","follow":["{}"],"filter":{filter},"history":"7d"}}"#,
            "1".repeat(64)
        );
        serde_json::from_str(&text).unwrap()
    }

    fn keys(numbers: &[u8]) -> BTreeSet<PublicKey> {
        numbers.iter().map(|number| PublicKey([*number; 32])).collect()
    }

    fn authors(wanted: &QueryPart) -> Vec<u8> {
        wanted.filter.authors.iter().flatten().map(|key| key.0[0]).collect()
    }

    #[test]
    fn the_history_of_the_stream_limits_notes_but_not_lists() {
        let mut asked = RelayAuthors::default();
        let wish = PlannedQuery {
            notes: keys(&[2, 3]),
            lists: keys(&[2, 3, 4]),
            follows: true,
            own: false,
        };
        assert!(asked.regroup(&wish, 1));
        assert!(!asked.regroup(&wish, 2));
        let demand = asked.demand(&config(r#"{"kinds":[1],"limit":9}"#));
        let [notes, requests, follows, lists] = &demand.wanted[..] else { panic!("{demand:?}") };
        assert_eq!((authors(notes), notes.history), (vec![2, 3], History::Seconds(604_800)));
        assert_eq!(notes.filter.kinds, Some(vec![1]));
        assert_eq!((authors(requests), requests.concerning.is_some()), (vec![2, 3], true));
        assert_eq!((authors(follows), follows.history), (vec![0x11], History::All));
        assert_eq!(follows.filter.kinds, Some(vec![FOLLOWS, RELAY_LIST]));
        assert_eq!((authors(lists), lists.history), (vec![2, 3, 4], History::All));
        let parts: BTreeSet<_> = demand.wanted.iter().map(|wanted| wanted.part).collect();
        assert_eq!(parts.len(), 4);
    }

    #[test]
    fn cursors_depend_on_the_group_and_the_filter() {
        let mut asked = RelayAuthors::default();
        let parts = |asked: &RelayAuthors, filter| -> Vec<QueryPartId> {
            asked.demand(&config(filter)).wanted.iter().map(|wanted| wanted.part).collect()
        };
        asked.regroup(&PlannedQuery { notes: keys(&[2, 3]), ..PlannedQuery::default() }, 1);
        let before = parts(&asked, r#"{"kinds":[1]}"#);
        asked.regroup(&PlannedQuery { notes: keys(&[3]), ..PlannedQuery::default() }, 2);
        assert_eq!(parts(&asked, r#"{"kinds":[1]}"#), before, "one left");
        assert_eq!(parts(&asked, r#"{"kinds":[1],"limit":5}"#), before);
        assert_ne!(parts(&asked, r#"{"kinds":[1,7]}"#), before);
        let mut restored = RelayAuthors::default();
        for group in asked.saved("wss://a", true) {
            restored.restore(group);
        }
        assert_eq!(parts(&restored, r#"{"kinds":[1]}"#), before, "a restart changes nothing");
        asked.regroup(&PlannedQuery { notes: keys(&[2, 3]), ..PlannedQuery::default() }, 3);
        let after = parts(&asked, r#"{"kinds":[1]}"#);
        assert_eq!((after.len(), &after[..2]), (4, &before[..]), "one came");
    }

    #[test]
    fn only_authors_that_the_filter_allows_are_requested() {
        let mut asked = RelayAuthors::default();
        asked.regroup(&PlannedQuery { notes: keys(&[0x22, 0x33]), ..PlannedQuery::default() }, 1);
        let only = format!(r#"{{"authors":["{}"]}}"#, "3".repeat(64));
        assert_eq!(authors(&asked.demand(&config(&only)).wanted[0]), [0x33]);
        let other = format!(r#"{{"authors":["{}"]}}"#, "4".repeat(64));
        assert!(asked.demand(&config(&other)).wanted.is_empty());
    }
}
