//! The operator's rules about events, kinds and peers (NIP-86). Every event reads them; they change rarely. The bans
//! of keys and addresses are [`crate::rights`].

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{Event, EventId, Reason, embedded, kinds};

use super::Ban;
use crate::{PeerId, Rights, StoreError};

/// Limit on the entries of one list.
pub const MAX_ENTRIES: usize = 100_000;

/// The rule lists. Each maps items to a reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RuleList {
    BannedEvents,
    /// Exceptions from the rules for authors and kinds.
    AllowedEvents,
    /// If there are any, events of other kinds are refused.
    AllowedKinds,
    DisallowedKinds,
    /// Other gateways. NIP-86 has no method for them.
    BannedPeers,
    /// `name`, `description` and `icon` of the relay; they override the configuration.
    Relay,
}

impl RuleList {
    const ALL: [Self; 6] = [
        Self::BannedEvents,
        Self::AllowedEvents,
        Self::AllowedKinds,
        Self::DisallowedKinds,
        Self::BannedPeers,
        Self::Relay,
    ];

    /// The name of the list in the database.
    pub const fn name(self) -> &'static str {
        match self {
            Self::BannedEvents => "banned_events",
            Self::AllowedEvents => "allowed_events",
            Self::AllowedKinds => "allowed_kinds",
            Self::DisallowedKinds => "disallowed_kinds",
            Self::BannedPeers => "banned_peers",
            Self::Relay => "relay",
        }
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|list| list.name() == name)
    }
}

/// A change of the rules, applied completely or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    /// Items to remove from these lists; missing ones are ignored.
    pub take: Vec<(RuleList, String)>,
    /// Items to add to these lists, each with its text.
    pub put: Vec<(RuleList, String, String)>,
}

impl Change {
    /// Adds an item to the list `to`, and removes it from the list `from`.
    pub fn moving(item: impl ToString, from: Option<RuleList>, to: RuleList, text: &str) -> Self {
        let put = vec![(to, item.to_string(), text.to_owned())];
        Self { put, ..Self::taking(item, from.as_slice()) }
    }

    /// Removes an item from these lists.
    pub fn taking(item: impl ToString, lists: &[RuleList]) -> Self {
        Self { take: lists.iter().map(|list| (*list, item.to_string())).collect(), put: Vec::new() }
    }
}

/// A stored entry: list, item, text.
pub type Stored = (String, String, String);

/// Persists the rules.
pub trait ModerationStore: Send + Sync + 'static {
    /// Loads all entries.
    fn load(&self) -> BoxFuture<'_, Result<Vec<Stored>, StoreError>>;

    /// Commits a change before it returns.
    fn save(&self, change: Change) -> BoxFuture<'_, Result<(), StoreError>>;
}

/// Why a change was rejected.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    #[error("{0:?} is not a valid entry of the list {1}")]
    Malformed(String, &'static str),
    #[error("the list is full: at most {MAX_ENTRIES} entries")]
    Full,
    #[error("the change could not be stored: {0}")]
    Store(#[from] StoreError),
}

type Entries<K> = Arc<BTreeMap<K, Arc<str>>>;

/// A snapshot of the rules.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    pub banned_events: Entries<EventId>,
    pub allowed_events: Entries<EventId>,
    pub allowed_kinds: Entries<u16>,
    pub disallowed_kinds: Entries<u16>,
    pub banned_peers: Entries<PeerId>,
    pub relay: Entries<String>,
}

impl Rules {
    fn put(&mut self, list: RuleList, item: &str, text: &str) -> Result<(), ChangeError> {
        let text = Arc::from(text);
        let malformed = || ChangeError::Malformed(item.to_owned(), list.name());
        let event = || EventId::parse(item).ok_or_else(malformed);
        let kind = || item.parse::<u16>().map_err(|_| malformed());
        match list {
            RuleList::BannedEvents => insert(&mut self.banned_events, event()?, text),
            RuleList::AllowedEvents => insert(&mut self.allowed_events, event()?, text),
            RuleList::AllowedKinds => insert(&mut self.allowed_kinds, kind()?, text),
            RuleList::DisallowedKinds => insert(&mut self.disallowed_kinds, kind()?, text),
            RuleList::BannedPeers => {
                insert(&mut self.banned_peers, PeerId::parse(item).ok_or_else(malformed)?, text)
            }
            RuleList::Relay => insert(&mut self.relay, item.to_owned(), text),
        }
    }

    fn take(&mut self, list: RuleList, item: &str) {
        match list {
            RuleList::BannedEvents => remove(&mut self.banned_events, EventId::parse(item)),
            RuleList::AllowedEvents => remove(&mut self.allowed_events, EventId::parse(item)),
            RuleList::AllowedKinds => remove(&mut self.allowed_kinds, item.parse().ok()),
            RuleList::DisallowedKinds => remove(&mut self.disallowed_kinds, item.parse().ok()),
            RuleList::BannedPeers => remove(&mut self.banned_peers, PeerId::parse(item)),
            RuleList::Relay => remove(&mut self.relay, Some(item.to_owned())),
        }
    }
}

fn insert<K: Ord + Clone>(
    entries: &mut Entries<K>,
    key: K,
    text: Arc<str>,
) -> Result<(), ChangeError> {
    if entries.len() >= MAX_ENTRIES && !entries.contains_key(&key) {
        return Err(ChangeError::Full);
    }
    Arc::make_mut(entries).insert(key, text);
    Ok(())
}

fn remove<K: Ord + Clone>(entries: &mut Entries<K>, key: Option<K>) {
    if let Some(key) = key.filter(|key| entries.contains_key(key)) {
        Arc::make_mut(entries).remove(&key);
    }
}

/// The current rules, and the store that persists them.
#[derive(Default)]
pub struct Moderation {
    rules: ArcSwap<Rules>,
    store: Option<Box<dyn ModerationStore>>,
    /// Serializes changes.
    turn: tokio::sync::Mutex<()>,
    changes: AtomicU64,
    rights: Rights,
}

impl Moderation {
    /// Loads the saved rules. Invalid entries are logged and skipped.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn load(store: Box<dyn ModerationStore>, rights: Rights) -> Result<Self, StoreError> {
        let mut rules = Rules::default();
        for (list, item, text) in store.load().await? {
            let known = RuleList::named(&list).map(|list| rules.put(list, &item, &text));
            if !matches!(known, Some(Ok(()))) {
                tracing::warn!(list, "skipping an invalid entry of the table moderation");
            }
        }
        Ok(Self {
            rules: ArcSwap::from_pointee(rules),
            store: Some(store),
            rights,
            ..Self::default()
        })
    }

    pub const fn rights(&self) -> &Rights {
        &self.rights
    }

    /// A snapshot of the current rules.
    pub fn rules(&self) -> Arc<Rules> {
        self.rules.load_full()
    }

    /// Number of changes since the start.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire) + self.rights.snapshot().ban_changes()
    }

    /// Why the event is refused whatever its origin, or `None`. Requests to vanish are accepted even from
    /// banned authors, because they remove more from the store than they add (NIP-62).
    pub fn refusal(&self, event: &Event) -> Option<Reason> {
        // No list of kinds stops a request: its target may be stored, be held for review, or arrive later.
        let is_exempt_kind = kinds::is_request(event.kind);
        self.ban_of(event)
            .or_else(|| if is_exempt_kind { None } else { self.refusal_of_kind(event) })
    }

    /// Like [`Self::refusal`], without the lists of kinds. These remove nothing that the relay has stored.
    pub(crate) fn ban_of(&self, event: &Event) -> Option<Reason> {
        let rules = self.rules.load();
        if rules.banned_events.contains_key(&event.id) {
            return Some(Reason::blocked("this event is banned"));
        }
        if event.kind == kinds::VANISH || rules.allowed_events.contains_key(&event.id) {
            return None;
        }
        if self.rights.snapshot().is_banned(Ban::Key(event.pubkey)) {
            return Some(Reason::blocked("the author is banned"));
        }

        self.bans_original_of(event).then(|| Reason::blocked("this is a repost of a banned event"))
    }

    /// Why the lists of kinds refuse the event, or `None`.
    fn refusal_of_kind(&self, event: &Event) -> Option<Reason> {
        let rules = self.rules.load();
        let is_listed =
            rules.allowed_kinds.is_empty() || rules.allowed_kinds.contains_key(&event.kind);
        let is_accepted = is_listed && !rules.disallowed_kinds.contains_key(&event.kind);
        if is_accepted || rules.allowed_events.contains_key(&event.id) {
            return None;
        }
        Some(Reason::blocked(format!("kind {} is not accepted", event.kind)))
    }

    /// Whether this event is banned by its id.
    pub fn bans_event(&self, id: &EventId) -> bool {
        self.rules.load().banned_events.contains_key(id)
    }

    /// Whether the event is a repost of a banned one.
    pub(crate) fn bans_original_of(&self, event: &Event) -> bool {
        let banned = &self.rules.load().banned_events;
        !banned.is_empty() && embedded::originals(event).iter().any(|id| banned.contains_key(id))
    }

    /// Whether this peer is neither dialed nor accepted.
    pub fn bans_peer(&self, peer: &PeerId) -> bool {
        self.rules.load().banned_peers.contains_key(peer)
    }

    /// Saves a change and applies it.
    ///
    /// # Errors
    /// When the change was rejected or could not be saved; the rules are then unchanged.
    pub async fn change(&self, change: Change) -> Result<(), ChangeError> {
        let _turn = self.turn.lock().await;
        let mut rules = (**self.rules.load()).clone();
        for (list, item) in &change.take {
            rules.take(*list, item);
        }
        for (list, item, text) in &change.put {
            rules.put(*list, item, text)?;
        }

        // Apply the new rules before saving. Otherwise events that the old rules still refuse could be
        // recorded as banned after the store has deleted the records of a lifted ban.
        let before = self.rules.swap(Arc::new(rules));
        self.changes.fetch_add(1, Ordering::AcqRel);
        if let Some(store) = &self.store
            && let Err(error) = store.save(change).await
        {
            self.rules.store(before);
            self.changes.fetch_add(1, Ordering::AcqRel);
            return Err(error.into());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    fn put(list: RuleList, item: impl ToString) -> Change {
        Change { put: vec![(list, item.to_string(), "because".to_owned())], ..Change::default() }
    }

    fn take(list: RuleList, item: impl ToString) -> Change {
        Change { take: vec![(list, item.to_string())], ..Change::default() }
    }

    #[tokio::test]
    async fn rules_apply_at_once_and_exceptions_take_precedence() {
        let moderation = Moderation::default();
        let author = Author::new(1);
        let note = author.sign(1, 1, &[], "");
        let vanish = author.sign(1, 62, &[&["relay", "ALL_RELAYS"]], "");
        assert_eq!(moderation.refusal(&note), None);

        moderation.change(put(RuleList::DisallowedKinds, 1)).await.unwrap();
        assert!(moderation.refusal(&note).unwrap().to_string().starts_with("blocked: "));
        assert_eq!(moderation.refusal(&vanish), None);
        assert_eq!(moderation.refusal(&author.sign(1, 7, &[], "")), None);
        moderation.change(put(RuleList::AllowedEvents, note.id)).await.unwrap();
        assert_eq!(moderation.refusal(&note), None);
        moderation.change(put(RuleList::BannedEvents, note.id)).await.unwrap();
        assert!(moderation.refusal(&note).is_some());
        moderation.change(take(RuleList::BannedEvents, note.id)).await.unwrap();
        moderation.change(take(RuleList::DisallowedKinds, 1)).await.unwrap();

        moderation.change(put(RuleList::AllowedKinds, 7)).await.unwrap();
        let other = author.sign(2, 1, &[], "");
        assert!(moderation.refusal(&other).is_some());
        assert_eq!(moderation.refusal(&note), None, "an exception");
        assert_eq!(moderation.refusal(&author.sign(1, 7, &[], "")), None);
        moderation.change(put(RuleList::DisallowedKinds, 7)).await.unwrap();
        assert!(moderation.refusal(&author.sign(1, 7, &[], "")).is_some());
    }

    #[tokio::test]
    async fn changes_are_atomic() {
        let moderation = Moderation::default();
        let mut change = put(RuleList::AllowedKinds, 1);
        change.put.push((RuleList::BannedEvents, "no id".to_owned(), String::new()));
        assert!(matches!(moderation.change(change).await, Err(ChangeError::Malformed(..))));
        assert!(moderation.rules().allowed_kinds.is_empty());

        let full = (0..MAX_ENTRIES).map(|n| (n.to_string(), Arc::from(""))).collect();
        moderation.rules.store(Arc::new(Rules { relay: Arc::new(full), ..Rules::default() }));
        let one_more = moderation.change(put(RuleList::Relay, "new")).await;
        assert!(matches!(one_more, Err(ChangeError::Full)));
        moderation.change(put(RuleList::Relay, "1")).await.unwrap();
    }

    #[test]
    fn every_list_is_found_by_its_name() {
        for list in RuleList::ALL {
            assert_eq!(RuleList::named(list.name()), Some(list));
        }
    }
}
