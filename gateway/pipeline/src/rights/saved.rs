//! The rights that commands have changed, in the form in which the store saves them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::PublicKey;

use super::{Ban, Right};
use crate::StoreError;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedRights {
    /// With the operator's reasons. Only those of listed keys are saved.
    pub granted: BTreeMap<Right, Arc<str>>,
    pub bans: BTreeMap<Ban, Arc<str>>,
    /// Also rights of the configuration. Some may have ended since.
    pub unconfirmed: BTreeSet<Right>,
    /// A repair could not save all of that list, so any right may have been on it. All rights then count as
    /// unconfirmed, until a start lists them again.
    pub has_lost_unconfirmed: bool,
    /// `relay.owners` of the last run. A command on a stopped gateway may have another environment.
    pub configured_owners: BTreeSet<PublicKey>,
}

/// One step of a change. Each can be repeated.
#[derive(Clone, Debug)]
pub enum Edit {
    Grant(Right, Arc<str>),
    Revoke(Right),
    Ban(Ban, Arc<str>),
    Unban(Ban),
    Confirm(Right),
    SetConfiguredOwners(BTreeSet<PublicKey>),
    /// Replaces these two lists after a restore.
    Replace {
        granted: BTreeMap<Right, Arc<str>>,
        unconfirmed: BTreeSet<Right>,
    },
}

pub trait RightsStore: Send + Sync + 'static {
    fn load(&self) -> BoxFuture<'_, Result<SavedRights, StoreError>>;

    /// Commits the edits together, and returns when they are on disk.
    fn save(&self, edits: Vec<Edit>) -> BoxFuture<'_, Result<(), StoreError>>;
}

impl SavedRights {
    pub(super) fn apply(&mut self, edit: Edit) {
        match edit {
            Edit::Grant(right, reason) => _ = self.granted.insert(right, reason),
            Edit::Revoke(right) => _ = self.granted.remove(&right),
            Edit::Ban(ban, reason) => _ = self.bans.insert(ban, reason),
            Edit::Unban(ban) => _ = self.bans.remove(&ban),
            Edit::Confirm(right) => _ = self.unconfirmed.remove(&right),
            Edit::SetConfiguredOwners(owners) => self.configured_owners = owners,
            Edit::Replace { granted, unconfirmed } => {
                self.granted = granted;
                self.unconfirmed = unconfirmed;
                self.has_lost_unconfirmed = false;
            }
        }
    }

    pub(super) fn is_unconfirmed(&self, right: &Right) -> bool {
        self.has_lost_unconfirmed || self.unconfirmed.contains(&right.confirmed_as())
    }

    pub(super) fn bans_holder_of(&self, right: &Right) -> bool {
        right.key().is_some_and(|key| self.bans.contains_key(&Ban::Key(key)))
    }
}
