//! The known authors, in memory and shared by all threads. The store computes them from follow lists.

use std::{
    collections::{BTreeSet, HashMap},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use arc_swap::ArcSwap;
use nostr_gateway_protocol::PublicKey;
use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

/// Users of local programs. Beyond that, the tenth that wrote least recently is forgotten.
const MAX_USERS: usize = 1_000;
/// A user's time is renewed, and so saved, no more often.
const RENEW_INTERVAL_S: u64 = 86_400;
/// The first users count at once. Further ones are collected for a while, because each update flushes the
/// database and asks every neighbor.
const FEW_USERS: usize = 4;
const COLLECT_USERS_S: u64 = 60;

/// The follow graph around this gateway's users. Each list is sorted.
#[derive(Debug, Default, PartialEq, Eq, Hash)]
pub struct Follows {
    /// The owners; without any, the users of local programs.
    pub roots: Vec<PublicKey>,
    /// Authors followed by the roots, in lists that are not private, and those that plugins name. Neighbors
    /// may learn them.
    pub direct: Vec<PublicKey>,
    /// Other authors followed by several of these. Neighbors may learn them, too.
    pub indirect: Vec<PublicKey>,
    /// The authors whose follow lists count.
    pub sources: Vec<PublicKey>,
    /// All of the above, the users of local programs, listed keys, and those who are known only from private
    /// lists. No request names them.
    pub known: Vec<PublicKey>,
}

/// The stored lists of one kind that a plugin uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UsedLists {
    pub plugin: String,
    pub kind: u16,
    pub authors: BTreeSet<PublicKey>,
    pub includes_owners: bool,
    /// It also uses the lists of the keys that these follow.
    pub includes_followed: bool,
    /// It is no problem if an author has none.
    pub are_optional: bool,
}

#[derive(Debug, Default)]
pub struct Authors {
    used_lists: ArcSwap<Vec<UsedLists>>,
    follows: watch::Sender<Arc<Follows>>,
    /// When each last wrote, in Unix seconds.
    users: RwLock<HashMap<PublicKey, u64>>,
    /// Since when new users have waited for an update.
    collecting_since: Mutex<Option<u64>>,
    /// Named by plugins, as moderators are; sorted.
    named: ArcSwap<Vec<PublicKey>>,
    /// In `access.pubkeys` or allowed, and not banned.
    listed: ArcSwap<BTreeSet<PublicKey>>,
    /// An event of one of these was removed without the knowledge of plugins.
    has_named_removal: AtomicBool,
    wake: Mutex<Option<crossbeam_channel::Sender<()>>>,
}

impl Authors {
    pub fn is_known(&self, author: &PublicKey) -> bool {
        self.follows.borrow().known.binary_search(author).is_ok() || self.is_listed(author)
    }

    /// Whether the operator has let this author in: as a listed key, or as a moderator.
    pub fn is_admitted(&self, author: &PublicKey) -> bool {
        self.is_listed(author) || self.is_named(author)
    }

    pub fn is_listed(&self, author: &PublicKey) -> bool {
        self.listed.load().contains(author)
    }

    pub fn is_named(&self, author: &PublicKey) -> bool {
        self.named.load().binary_search(author).is_ok()
    }

    pub fn listed(&self) -> Arc<BTreeSet<PublicKey>> {
        self.listed.load_full()
    }

    pub fn set_listed(&self, keys: BTreeSet<PublicKey>) {
        if **self.listed.load() != keys {
            self.listed.store(Arc::new(keys));
            self.mark_outdated();
        }
    }

    /// Whether a new follow list of this author changes who is known.
    pub fn is_source(&self, author: &PublicKey) -> bool {
        self.follows.borrow().sources.binary_search(author).is_ok()
            || self.users.read().contains_key(author)
    }

    pub fn follows(&self) -> watch::Receiver<Arc<Follows>> {
        self.follows.subscribe()
    }

    /// Returns the previous follows.
    pub fn set_follows(&self, follows: Arc<Follows>) -> Arc<Follows> {
        let previous = self.follows.borrow().clone();
        if previous != follows {
            self.follows.send_replace(follows);
        }
        previous
    }

    pub fn named(&self) -> Vec<PublicKey> {
        self.named.load().to_vec()
    }

    /// Sets the authors that plugins name as known, sorted.
    pub fn set_named(&self, keys: &[PublicKey]) {
        if **self.named.load() != keys {
            self.named.store(Arc::new(keys.to_vec()));
            self.mark_outdated();
        }
    }

    pub fn used_lists(&self) -> Arc<Vec<UsedLists>> {
        self.used_lists.load_full()
    }

    pub fn set_used_lists(&self, lists: Vec<UsedLists>) {
        self.used_lists.store(Arc::new(lists));
    }

    /// Records that events of these authors have expired, or were evicted or deleted by the operator.
    pub fn record_removals<'a>(&self, mut authors: impl Iterator<Item = &'a PublicKey>) {
        if authors.any(|author| self.is_named(author)) {
            self.has_named_removal.store(true, Ordering::SeqCst);
        }
    }

    /// Whether that has happened to a named author since [`Self::take_named_removal`].
    pub fn has_named_removal(&self) -> bool {
        self.has_named_removal.load(Ordering::SeqCst)
    }

    /// Returns whether that has happened to a named author since the last call.
    pub fn take_named_removal(&self) -> bool {
        self.has_named_removal.swap(false, Ordering::SeqCst)
    }

    pub fn users(&self) -> HashMap<PublicKey, u64> {
        self.users.read().clone()
    }

    /// Records that a user of a local program wrote at this time.
    pub fn add_user(&self, user: PublicKey, at: u64) {
        if self.users.read().get(&user).is_some_and(|last| at.abs_diff(*last) < RENEW_INTERVAL_S) {
            return;
        }
        let mut users = self.users.write();
        if users.len() >= MAX_USERS {
            let mut oldest: Vec<_> = users.iter().map(|(user, at)| (*at, *user)).collect();
            oldest.sort_unstable();
            oldest.iter().take(MAX_USERS / 10).for_each(|(_, user)| _ = users.remove(user));
        }
        users.insert(user, at);
        if users.len() <= FEW_USERS {
            self.mark_outdated();
        } else {
            self.collecting_since.lock().get_or_insert(at);
        }
    }

    /// Asks for an update if new users have waited long enough.
    pub fn release_new_users(&self, now: u64) {
        let is_due = |since: &mut u64| now.abs_diff(*since) >= COLLECT_USERS_S;
        if self.collecting_since.lock().take_if(is_due).is_some() {
            self.mark_outdated();
        }
    }

    /// Asks for the follows to be computed again.
    pub fn mark_outdated(&self) {
        // A full channel already holds a request.
        self.wake.lock().as_ref().map(|wake| wake.try_send(()));
    }

    /// Returns the requests of [`Self::mark_outdated`], for a single consumer.
    pub fn outdated(&self) -> crossbeam_channel::Receiver<()> {
        let (wake, outdated) = crossbeam_channel::bounded(1);
        *self.wake.lock() = Some(wake);
        outdated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_users_count_at_once_and_further_ones_together() {
        let authors = Authors::default();
        let outdated = authors.outdated();
        for user in 0..20 {
            authors.add_user(PublicKey([user; 32]), 1_000 + u64::from(user));
            assert_eq!(outdated.try_recv().is_ok(), usize::from(user) < FEW_USERS);
        }
        assert!(authors.is_source(&PublicKey([19; 32])));
        for (now, is_due) in [(1_063, false), (1_064, true), (2_000, false)] {
            authors.release_new_users(now);
            assert_eq!(outdated.try_recv().is_ok(), is_due);
        }
    }
}
