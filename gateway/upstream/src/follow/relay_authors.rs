//! The authors requested from one relay: their groups, and the resulting queries.

use std::collections::{BTreeSet, HashSet};

use nostr_gateway_pipeline::{
    SavedGroup,
    traits::store::{follows::GroupPurpose, upstream::QueryPartId},
};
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
    receive::relay_query::{QueryPart, RelayQuery, fingerprint},
};

/// A stream without history wants the answers to notes of this age.
const ANSWERS_WITHOUT_HISTORY_S: u64 = 7 * 86_400;

/// What should be requested from a relay.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PlannedQuery {
    /// Authors whose events are wanted, as far as the stream's filter matches them.
    pub notes: BTreeSet<PublicKey>,
    /// Authors whose relay list is wanted, and with context their profile.
    pub lists: BTreeSet<PublicKey>,
    /// Authors whose notes are read elsewhere, and get their answers here.
    pub answers: BTreeSet<PublicKey>,
    /// Authors whose events are stored but no longer read here, so that only their deletions are wanted.
    pub deletions: BTreeSet<PublicKey>,
    /// Other relays are chosen by these lists, so they go before the notes.
    pub lists_first: bool,
    /// Whether the lists of the followed keys are wanted.
    pub follows: bool,
    /// Whether all events of these keys are wanted, and their mentions.
    pub own: bool,
}

/// The authors that are requested from one relay.
#[derive(Debug, Clone, Default)]
pub struct RelayAuthors {
    /// By [`GroupPurpose`].
    groups: [Vec<Group>; GroupPurpose::ALL.len()],
    lists_first: bool,
    follows: bool,
    own: bool,
}

/// What [`RelayAuthors::regroup`] has done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Regrouped {
    /// The groups must be saved before anything is requested, because cursors apply to the authors on disk.
    pub has_changed: bool,
    /// There is a new group for notes or answers.
    pub has_new_authors: bool,
}

impl RelayAuthors {
    /// Adds a saved group.
    pub fn restore(&mut self, saved: SavedGroup) {
        self.groups[saved.purpose as usize].push(Group { id: saved.id, authors: saved.authors });
    }

    fn groups(&self, purpose: GroupPurpose) -> &[Group] {
        &self.groups[purpose as usize]
    }

    pub fn authors(&self, purpose: GroupPurpose) -> impl Iterator<Item = &PublicKey> {
        self.groups(purpose).iter().flat_map(|group| &group.authors)
    }

    /// Whether it is a relay of a timeline's owner.
    pub const fn is_own(&self) -> bool {
        self.own
    }

    pub fn regroup(&mut self, query: &PlannedQuery, now: u64) -> Regrouped {
        self.lists_first = query.lists_first;
        self.follows = query.follows;
        self.own = query.own;
        let mut regrouped = Regrouped::default();
        for (purpose, authors) in [
            (GroupPurpose::Notes, &query.notes),
            (GroupPurpose::Lists, &query.lists),
            (GroupPurpose::Answers, &query.answers),
            (GroupPurpose::Deletions, &query.deletions),
        ] {
            let groups = &mut self.groups[purpose as usize];
            let before = Vec::from_iter(groups.iter().map(|group| group.id));
            regrouped.has_changed |= groups::regroup(groups, authors, now);
            regrouped.has_new_authors |=
                matches!(purpose, GroupPurpose::Notes | GroupPurpose::Answers)
                    && groups.iter().any(|group| !before.contains(&group.id));
        }
        regrouped
    }

    /// Format for the store.
    pub fn saved(&self, url: &str, open: bool) -> Vec<SavedGroup> {
        let mut saved = Vec::new();
        for purpose in GroupPurpose::ALL {
            for Group { id, authors } in self.groups(purpose).iter().cloned() {
                saved.push(SavedGroup { url: url.into(), purpose, open, id, authors });
            }
        }
        saved
    }

    /// The authors whose notes are not among the `polled` queries.
    pub fn live_authors(
        &self,
        config: &UpstreamConfig,
        polled: &HashSet<QueryPartId>,
    ) -> Vec<PublicKey> {
        let stream = fingerprint(&config.filter);
        let groups = self.groups(GroupPurpose::Notes).iter();
        let live = groups.filter(|group| !polled.contains(&part(b"notes", stream, group.id)));
        live.flat_map(|group| &group.authors).copied().collect()
    }

    /// The queries whose context alone is wanted.
    fn answered(&self, config: &UpstreamConfig) -> Vec<QueryPart> {
        let stream = fingerprint(&config.filter);
        let history = match config.history_down() {
            // These queries have no cursor that says when they began.
            History::None => History::Seconds(ANSWERS_WITHOUT_HISTORY_S),
            history => history,
        };
        let queries = self.groups(GroupPurpose::Answers).iter().filter_map(|group| {
            let filter = Filter { limit: None, ..narrowed(&config.filter, &group.authors)? };
            let part = part(b"answers", stream, group.id);
            Some(QueryPart { filter, concerning: None, history, part })
        });
        queries.filter(QueryPart::has_posts).collect()
    }

    /// The queries to the relay.
    pub fn demand(&self, config: &UpstreamConfig) -> RelayQuery {
        let mut wanted = Vec::new();
        // Another filter starts new backfills.
        let stream = fingerprint(&config.filter);
        for group in self.groups(GroupPurpose::Notes) {
            let Some(filter) = narrowed(&config.filter, &group.authors) else { continue };
            let part = part(b"notes", stream, group.id);
            wanted.extend(QueryPart::with_requests(&filter, config.history_down(), part));
        }
        let notes = wanted.len();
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
        for group in self.groups(GroupPurpose::Lists) {
            let authors = group.authors.iter().copied().collect();
            let kinds: &[u16] = if config.context { &PROFILE_KINDS } else { &[RELAY_LIST] };
            wanted.push(lists(kinds, authors, part(b"lists", config.context.into(), group.id)));
        }
        if self.lists_first {
            wanted.rotate_left(notes);
        }
        // Last, because years of them must not delay the lists.
        wanted.extend(own);
        for group in self.groups(GroupPurpose::Deletions) {
            let authors = group.authors.iter().copied().collect();
            wanted.push(QueryPart::of_former_authors(authors, part(b"deletions", 0, group.id)));
        }
        let answered = self.answered(config);
        RelayQuery { wanted, answered, events_per_s: config.rates.down_events_per_s }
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
            ..PlannedQuery::default()
        };
        assert!(asked.regroup(&wish, 1).has_new_authors);
        assert_eq!(asked.regroup(&wish, 2), Regrouped::default());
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
