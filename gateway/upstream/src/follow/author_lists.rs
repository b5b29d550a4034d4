//! Contact lists and relay lists: which authors are followed, and where they write (NIP-02, NIP-65).

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_protocol::{Event, EventId, PublicKey};

use super::{
    INDEX_RELAYS,
    lists::{self, FOLLOWS, ListedRelays, RELAY_LIST},
    plan::KnownRelayList,
    relay_address::{AddressRefusal, AddressRules, RelayAddress},
};

/// Maximum number of authors of one stream. If there are more, those on the lists of the first keys are used,
/// in the order of the lists.
pub const MAX_AUTHORS: usize = 10_000;

/// Version of a list. The latest one applies; of two from the same second, the one with the lower id
/// (NIP-01).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Version {
    created_at: u64,
    id: EventId,
}

impl Version {
    fn of(event: &Event) -> Self {
        Self { created_at: event.created_at, id: event.id }
    }

    fn is_after(self, other: Self) -> bool {
        (self.created_at, other.id) > (other.created_at, self.id)
    }
}

/// What a new list changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListChange {
    Nothing,
    /// Which authors are followed.
    Authors,
    /// Where an author writes.
    Relays,
}

impl ListChange {
    /// Combines two changes. A change of the authors matters more.
    pub fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Authors, _) | (_, Self::Authors) => Self::Authors,
            (Self::Relays, _) | (_, Self::Relays) => Self::Relays,
            _ => Self::Nothing,
        }
    }
}

pub struct AuthorLists {
    /// The keys that the stream follows.
    roots: Vec<PublicKey>,
    rules: AddressRules,
    follows: BTreeMap<PublicKey, (Version, Vec<PublicKey>)>,
    relays: BTreeMap<PublicKey, (Version, ListedRelays)>,
    /// The read and write relays of the keys themselves.
    own_relays: BTreeMap<PublicKey, Vec<RelayAddress>>,
    authors: BTreeSet<PublicKey>,
    /// Number of authors beyond the maximum.
    too_many: usize,
}

impl AuthorLists {
    pub fn new(roots: &[PublicKey], rules: AddressRules) -> Self {
        let mut author_lists = Self {
            roots: roots.to_vec(),
            rules,
            follows: BTreeMap::new(),
            relays: BTreeMap::new(),
            own_relays: BTreeMap::new(),
            authors: BTreeSet::new(),
            too_many: 0,
        };
        author_lists.count();
        author_lists
    }

    /// The keys whose contact lists are used.
    pub fn roots(&self) -> &[PublicKey] {
        &self.roots
    }

    /// The followed authors, including the keys themselves.
    pub fn authors(&self) -> &BTreeSet<PublicKey> {
        &self.authors
    }

    pub fn own_relays(&self) -> impl Iterator<Item = &RelayAddress> {
        self.own_relays.values().flatten()
    }

    pub fn too_many(&self) -> usize {
        self.too_many
    }

    /// Keys whose contact list is not known.
    pub fn without_follows(&self) -> impl Iterator<Item = &PublicKey> {
        self.roots.iter().filter(|root| !self.follows.contains_key(*root))
    }

    /// Authors whose relay list is not known.
    pub fn without_relays(&self) -> impl Iterator<Item = &PublicKey> {
        self.authors.iter().filter(|author| !self.relays.contains_key(*author))
    }

    /// URLs on relay lists that are not used, by reason.
    pub fn refused(&self) -> BTreeMap<AddressRefusal, usize> {
        let mut refused = BTreeMap::new();
        for (_, relays) in self.relays.values() {
            for (why, count) in &relays.refused {
                *refused.entry(*why).or_default() += count;
            }
        }
        refused
    }

    /// Whether the event may be a list that is needed; for callers that read many events.
    pub fn concerns(&self, kind: u16, author: &PublicKey) -> bool {
        match kind {
            FOLLOWS => self.roots.contains(author),
            RELAY_LIST => self.authors.contains(author),
            _ => false,
        }
    }

    /// Adds a list from the store.
    pub fn take(&mut self, event: &Event) -> ListChange {
        if !self.concerns(event.kind, &event.pubkey) {
            return ListChange::Nothing;
        }
        let version = Version::of(event);
        let is_news = |known: Option<Version>| known.is_none_or(|known| version.is_after(known));
        if event.kind == FOLLOWS {
            if !is_news(self.follows.get(&event.pubkey).map(|(version, _)| *version)) {
                return ListChange::Nothing;
            }
            let (keys, _) = lists::follows(event);
            let before = self.follows.insert(event.pubkey, (version, keys.clone()));
            if before.is_some_and(|(_, before)| before == keys) {
                return ListChange::Nothing;
            }
            return if self.count() { ListChange::Authors } else { ListChange::Nothing };
        }
        if !is_news(self.relays.get(&event.pubkey).map(|(version, _)| *version)) {
            return ListChange::Nothing;
        }
        // Many people list an index relay, but it has no notes of theirs.
        let has_notes = |relay: &RelayAddress| !INDEX_RELAYS.contains(&relay.as_str());
        let mut relays = lists::write_relays(event, &self.rules);
        relays.relays.retain(has_notes);
        let before = self.relays.insert(event.pubkey, (version, relays.clone()));
        let mut same = before.is_some_and(|(_, before)| before.relays == relays.relays);
        if self.roots.contains(&event.pubkey) {
            let mut own =
                [relays.relays, lists::relays_marked(event, "read", &self.rules).relays].concat();
            own.retain(has_notes);
            same &= self.own_relays.insert(event.pubkey, own.clone()) == Some(own);
        }
        if same { ListChange::Nothing } else { ListChange::Relays }
    }

    /// Removes lists that the store no longer has.
    pub fn forget(
        &mut self,
        kind: u16,
        authors: impl IntoIterator<Item = PublicKey>,
    ) -> ListChange {
        let mut change = ListChange::Nothing;
        for author in authors {
            if kind == FOLLOWS && self.follows.remove(&author).is_some() {
                change = ListChange::Authors;
            }
            if kind == RELAY_LIST && self.relays.remove(&author).is_some() {
                self.own_relays.remove(&author);
                change = ListChange::Relays;
            }
        }
        if change == ListChange::Authors && !self.count() { ListChange::Nothing } else { change }
    }

    /// Updates the followed authors. Returns whether they changed.
    fn count(&mut self) -> bool {
        let mut authors: BTreeSet<PublicKey> = self.roots.iter().copied().collect();
        let mut too_many = BTreeSet::new();
        for root in &self.roots {
            for key in self.follows.get(root).map(|(_, keys)| keys).into_iter().flatten() {
                if authors.len() < MAX_AUTHORS || authors.contains(key) {
                    authors.insert(*key);
                } else {
                    too_many.insert(*key);
                }
            }
        }
        self.too_many = too_many.len();
        self.relays.retain(|author, _| authors.contains(author));
        let changed = authors != self.authors;
        self.authors = authors;
        changed
    }

    /// The relay lists, for the planner.
    pub fn lists(&self) -> BTreeMap<PublicKey, KnownRelayList> {
        let list = |author: &PublicKey| match self.relays.get(author) {
            Some((_, relays)) => KnownRelayList::Relays(relays.relays.clone()),
            None => KnownRelayList::Absent,
        };
        self.authors.iter().map(|author| (*author, list(author))).collect()
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    fn author_lists(roots: &[&Author]) -> AuthorLists {
        let roots: Vec<_> = roots.iter().map(|root| root.pubkey()).collect();
        AuthorLists::new(&roots, AddressRules::default())
    }

    fn follow(root: &Author, at: u64, whom: &[&Author]) -> Event {
        let keys: Vec<String> = whom.iter().map(|author| author.pubkey().to_string()).collect();
        let tags: Vec<[&str; 2]> = keys.iter().map(|key| ["p", key]).collect();
        let tags: Vec<&[&str]> = tags.iter().map(|tag| &tag[..]).collect();
        root.sign(at, FOLLOWS, &tags, "")
    }

    fn relay_list(author: &Author, at: u64, url: &str) -> Event {
        author.sign(at, RELAY_LIST, &[&["r", url]], "")
    }

    #[test]
    fn the_authors_are_the_keys_and_those_they_follow() {
        let [me, a, b, c] = [1, 2, 3, 4].map(Author::new);
        let mut author_lists = author_lists(&[&me]);
        assert_eq!(
            author_lists.take(&relay_list(&a, 1, "wss://a.example.org")),
            ListChange::Nothing
        );
        assert_eq!(author_lists.without_follows().count(), 1);
        assert_eq!(author_lists.take(&follow(&me, 5, &[&a, &b])), ListChange::Authors);
        assert_eq!(
            author_lists.take(&follow(&a, 5, &[&c])),
            ListChange::Nothing,
            "theirs do not count"
        );
        assert_eq!(author_lists.authors().len(), 3);
        assert_eq!(author_lists.take(&follow(&me, 4, &[&c])), ListChange::Nothing, "it is older");
        assert_eq!(
            author_lists.take(&follow(&me, 6, &[&b, &a])),
            ListChange::Nothing,
            "the same people"
        );
        assert_eq!(
            author_lists.take(&relay_list(&a, 1, "wss://a.example.org")),
            ListChange::Relays
        );
        assert_eq!(
            author_lists.take(&relay_list(&a, 2, "wss://a.example.org")),
            ListChange::Nothing
        );
        assert_eq!(
            author_lists.take(&relay_list(&a, 3, "wss://b.example.org")),
            ListChange::Relays
        );
        assert_eq!(
            author_lists.take(&relay_list(&a, 2, "wss://c.example.org")),
            ListChange::Nothing
        );
        let lists = author_lists.lists();
        assert_eq!(lists[&a.pubkey()].relays()[0].as_str(), "wss://b.example.org");
        assert_eq!(lists[&b.pubkey()], KnownRelayList::Absent);
        assert_eq!(author_lists.without_relays().count(), 2);

        assert_eq!(author_lists.forget(RELAY_LIST, [a.pubkey(), b.pubkey()]), ListChange::Relays);
        assert_eq!(author_lists.forget(FOLLOWS, [me.pubkey()]), ListChange::Authors);
        assert_eq!(author_lists.authors().len(), 1);
    }

    #[test]
    fn the_lower_id_wins_between_lists_of_the_same_second() {
        let [me, a, b] = [1, 2, 3].map(Author::new);
        let (one, other) = (follow(&me, 5, &[&a]), follow(&me, 5, &[&b]));
        let lower = if one.id < other.id { a.pubkey() } else { b.pubkey() };
        for order in [[&one, &other], [&other, &one]] {
            let mut author_lists = author_lists(&[&me]);
            for event in order {
                author_lists.take(event);
            }
            assert_eq!(author_lists.authors(), &BTreeSet::from([me.pubkey(), lower]));
        }
    }
}
