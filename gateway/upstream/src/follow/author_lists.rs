//! Contact lists and relay lists: which authors are followed, and where they write (NIP-02, NIP-65).

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_protocol::{Event, EventId, PublicKey};

use super::{
    is_index_relay,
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

#[derive(Clone, PartialEq, Eq)]
struct Follows {
    keys: Vec<PublicKey>,
    hints: BTreeMap<PublicKey, RelayAddress>,
}

#[derive(Clone, PartialEq, Eq)]
struct RelayList {
    write: ListedRelays,
    read: Vec<RelayAddress>,
}

pub struct AuthorLists {
    /// The keys that the stream follows.
    roots: Vec<PublicKey>,
    rules: AddressRules,
    follows: BTreeMap<PublicKey, (Version, Follows)>,
    relays: BTreeMap<PublicKey, (Version, RelayList)>,
    /// These are not followed, whatever the lists say.
    banned: BTreeSet<PublicKey>,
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
            banned: BTreeSet::new(),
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

    pub fn is_banned(&self, author: &PublicKey) -> bool {
        self.banned.contains(author)
    }

    /// The read and write relays of the keys themselves.
    pub fn own_relays(&self) -> impl Iterator<Item = &RelayAddress> {
        let lists = self.roots.iter().filter_map(|root| self.relays.get(root));
        lists.flat_map(|(_, list)| list.write.relays.iter().chain(&list.read))
    }

    /// The usable write relays of each author with a list.
    pub fn write_relays(&self) -> impl Iterator<Item = (&PublicKey, &[RelayAddress])> {
        self.relays.iter().map(|(author, (_, list))| (author, &list.write.relays[..]))
    }

    /// The same for the relays where they read.
    pub fn read_relays(&self) -> impl Iterator<Item = (&PublicKey, &[RelayAddress])> {
        self.relays.iter().map(|(author, (_, list))| (author, &list.read[..]))
    }

    /// The relay that a follow list names for an author.
    pub fn hint(&self, author: &PublicKey) -> Option<&RelayAddress> {
        self.follows.values().find_map(|(_, follows)| follows.hints.get(author))
    }

    /// Returns whether that changes the followed authors.
    pub fn set_banned(&mut self, banned: BTreeSet<PublicKey>) -> bool {
        self.banned = banned;
        self.count()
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

    /// Authors without a relay list, or without a usable write relay on it.
    pub fn without_usable_relays(&self) -> impl Iterator<Item = &PublicKey> {
        self.authors.iter().filter(|author| {
            self.relays.get(author).is_none_or(|(_, list)| list.write.relays.is_empty())
        })
    }

    /// URLs on relay lists that are not used, by reason.
    pub fn refused(&self) -> BTreeMap<AddressRefusal, usize> {
        let mut refused = BTreeMap::new();
        for (_, list) in self.relays.values() {
            for (why, count) in &list.write.refused {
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
            let mut hints = lists::follow_hints(event, &self.rules);
            hints.retain(|_, relay| !is_index_relay(relay));
            let follows = Follows { keys, hints };
            let before = self.follows.insert(event.pubkey, (version, follows.clone()));
            let has_new_hints = before.is_some_and(|(_, before)| before.hints != follows.hints);
            return if self.count() {
                ListChange::Authors
            } else if has_new_hints {
                ListChange::Relays
            } else {
                ListChange::Nothing
            };
        }
        if !is_news(self.relays.get(&event.pubkey).map(|(version, _)| *version)) {
            return ListChange::Nothing;
        }
        // Many people list an index relay, but it has no notes of theirs.
        let mut list = RelayList {
            write: lists::write_relays(event, &self.rules),
            read: lists::relays_marked(event, "read", &self.rules).relays,
        };
        list.write.relays.retain(|relay| !is_index_relay(relay));
        list.read.retain(|relay| !is_index_relay(relay));
        let before = self.relays.insert(event.pubkey, (version, list.clone()));
        if before.is_some_and(|(_, before)| before == list) {
            ListChange::Nothing
        } else {
            ListChange::Relays
        }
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
            let keys = self.follows.get(root).into_iter().flat_map(|(_, follows)| &follows.keys);
            for key in keys.filter(|key| !self.banned.contains(key)) {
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

    /// The write relays of an author.
    pub fn list(&self, author: &PublicKey) -> KnownRelayList {
        match self.relays.get(author) {
            Some((_, list)) => KnownRelayList::Relays(list.write.relays.clone()),
            None => KnownRelayList::Absent,
        }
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
        assert_eq!(author_lists.list(&a.pubkey()).relays()[0].as_str(), "wss://b.example.org");
        assert_eq!(author_lists.list(&b.pubkey()), KnownRelayList::Absent);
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
