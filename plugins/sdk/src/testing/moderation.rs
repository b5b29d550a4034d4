//! Implements `facts`, `hiding` and `known-authors` for tests.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    Gateway,
    store::{check_filter, require_key},
};
use crate::{
    Event,
    facts::{Admission, AuthorClass},
    hiding, known_authors,
    lookup::Filter,
};

const MAX_REQUESTS: usize = 64;
const MAX_NAMED: usize = 1_000;

/// Where and why a plugin hides an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hidden {
    /// `None` is everywhere.
    pub topic: Option<String>,
    pub reason: String,
    pub by: Option<String>,
}

#[derive(Default)]
pub struct Moderation {
    pub owners: BTreeSet<String>,
    known: BTreeSet<String>,
    named: Vec<String>,
    admitted: BTreeMap<String, Admission>,
    /// The ids of events whose signatures count as wrong.
    pub forged: BTreeSet<String>,
    pub neighbor: Option<String>,
    pub revision: u64,
    /// By event id.
    pub hidden: BTreeMap<String, Vec<Hidden>>,
    /// The author of the current event.
    author: String,
    pub is_stored: bool,
    /// What the current call has asked for.
    pub hides: Vec<Hidden>,
    pub requests: Vec<(Filter, bool)>,
}

impl Moderation {
    /// Starts a call about an event, or `init`.
    pub fn begin(&mut self, event: Option<&Event>, is_stored: bool) {
        self.author = event.map(|event| event.pubkey.clone()).unwrap_or_default();
        self.is_stored = is_stored;
        self.hides.clear();
        self.requests.clear();
    }

    pub fn class_of_author(&self) -> AuthorClass {
        if self.owners.contains(&self.author) {
            AuthorClass::Kept
        } else if self.known.contains(&self.author)
            || matches!(self.admission_of_author(), Some(Admission::Moderator | Admission::Listed))
        {
            AuthorClass::Known
        } else {
            AuthorClass::Stranger
        }
    }

    pub fn admission_of_author(&self) -> Option<Admission> {
        self.admission_of(&self.author)
    }

    pub fn admission_of(&self, pubkey: &str) -> Option<Admission> {
        if self.named.iter().any(|named| named == pubkey) {
            return Some(Admission::Moderator);
        }
        self.admitted.get(pubkey).copied()
    }

    pub fn hide(&mut self, hidden: Hidden) {
        let is_new = self.hides.iter().all(|other| other.topic != hidden.topic);
        if is_new && !self.owners.contains(&self.author) {
            self.hides.push(hidden);
        }
    }

    pub fn request(&mut self, filter: &Filter, only_hidden: bool) -> Result<(), hiding::Error> {
        if self.is_stored {
            return Err(hiding::Error::Unavailable);
        }
        if self.requests.len() >= MAX_REQUESTS {
            return Err(hiding::Error::Limit);
        }
        check_filter(filter).map_err(|_| hiding::Error::Invalid)?;
        self.requests.push((filter.clone(), only_hidden));
        Ok(())
    }

    pub fn set_named(&mut self, keys: &[String]) -> Result<(), known_authors::Error> {
        if keys.len() > MAX_NAMED || keys.iter().any(|key| require_key(key).is_err()) {
            return Err(known_authors::Error::Invalid);
        }
        self.named = keys.to_vec();
        Ok(())
    }
}

impl Gateway {
    /// Adds an owner.
    #[must_use]
    pub fn with_owner(self, pubkey: &str) -> Self {
        self.0.borrow_mut().moderation.owners.insert(pubkey.to_owned());
        self
    }

    /// Adds an author of the class `known`.
    #[must_use]
    pub fn with_known(self, pubkey: &str) -> Self {
        self.0.borrow_mut().moderation.known.insert(pubkey.to_owned());
        self
    }

    /// Adds an author that the operator has let in.
    #[must_use]
    pub fn with_admitted(self, pubkey: &str, admission: Admission) -> Self {
        self.0.borrow_mut().moderation.admitted.insert(pubkey.to_owned(), admission);
        self
    }

    /// Makes [`facts::is_signed`](crate::facts::is_signed) fail for an event. It passes all others.
    #[must_use]
    pub fn with_forged(self, id: &str) -> Self {
        self.0.borrow_mut().moderation.forged.insert(id.to_owned());
        self
    }

    /// Sets the neighbor that delivers the following events.
    pub fn set_neighbor(&self, id: Option<&str>) {
        self.0.borrow_mut().moderation.neighbor = id.map(str::to_owned);
    }

    /// Returns where and why an event is hidden; see [`Running::publish`](super::Running::publish).
    pub fn hidden(&self, id: &str) -> Vec<Hidden> {
        self.0.borrow().moderation.hidden.get(id).cloned().unwrap_or_default()
    }

    /// Returns the authors that the plugin has named as known.
    pub fn named_authors(&self) -> Vec<String> {
        self.0.borrow().moderation.named.clone()
    }
}
