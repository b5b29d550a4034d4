//! Decides who has access after a restore: owners, guests, sites, listed keys and peers.

use std::collections::BTreeSet;

use super::Merge;
use crate::{
    pipeline::{
        ReadRight, WayOut,
        moderation::{Change, RuleList},
    },
    protocol::{PublicKey, TopicName},
    store::{access::SavedAccess, restore::Aside},
};

impl Merge<'_> {
    /// `same` are the names that mean the same private topic before and after the restore.
    pub(super) async fn keep_access(
        &self,
        is_later_state: bool,
        same: &BTreeSet<TopicName>,
    ) -> anyhow::Result<()> {
        let in_backup = self.core.store.saved_access().await?;
        let previous = if is_later_state { self.read("access", Aside::access) } else { None };
        let access = match previous {
            Some(previous) => over_own_data(in_backup, previous, same, &self.configured_readers()),
            None => self.on_new_machine(in_backup),
        };
        Ok(self.core.store.replace_access(access).await?)
    }

    pub(super) async fn keep_banned_peers(&self) -> anyhow::Result<()> {
        let banned = self.read("banned peers", Aside::banned_peers).unwrap_or_default();
        let put = banned.into_iter().map(|(peer, why)| (RuleList::BannedPeers, peer, why));
        Ok(self.core.moderation.change(Change { put: put.collect(), take: Vec::new() }).await?)
    }

    /// Any right may have been removed since the backup, also in a configuration that was saved with it.
    fn on_new_machine(&self, mut access: SavedAccess) -> SavedAccess {
        access.unconfirmed.extend(access.sites.iter().cloned());
        access.unconfirmed.extend(self.configured_readers());
        let private = &self.core.private;
        if private.names().iter().any(|name| private.way_out(name) == WayOut::PrivateTopic) {
            let owners = access.owners.iter().chain(&self.config.relay.owners);
            access.unconfirmed.extend(owners.map(ReadRight::of_owner));
        }
        access
    }

    fn configured_readers(&self) -> BTreeSet<ReadRight> {
        let mut readers = BTreeSet::new();
        for topic in &self.config.private_topic {
            readers.extend(
                topic.readers.iter().map(|key| ReadRight::in_topic(&topic.name, key.npub())),
            );
        }
        readers
    }
}

/// The access after a restore over a later state of the backup's data: as it was, except that bans are undone.
fn over_own_data(
    in_backup: SavedAccess,
    mut access: SavedAccess,
    same: &BTreeSet<TopicName>,
    readers: &BTreeSet<ReadRight>,
) -> SavedAccess {
    let is_known = |right: &ReadRight| right.topic.as_ref().is_some_and(|name| same.contains(name));
    // What still waits has come from another backup. This one counts instead.
    let waits = |right: &ReadRight| access.unconfirmed.contains(right);
    access.owners.retain(|key| in_backup.owners.contains(key) || !waits(&ReadRight::of_owner(key)));
    access
        .sites
        .retain(|right| is_known(right) && (in_backup.sites.contains(right) || !waits(right)));
    // The previous data cannot tell about topics that it never had.
    for right in in_backup.sites.iter().filter(|right| !is_known(right)) {
        access.sites.insert(right.clone());
        access.unconfirmed.insert(right.clone());
    }

    let unbanned = &access.banned - &in_backup.banned;
    // A ban takes a key off the access list.
    access.listed.extend(in_backup.listed.into_iter().filter(|(key, _)| unbanned.contains(key)));
    access.listed.retain(|key, _| !in_backup.banned.contains(key));
    for right in access.sites.iter().chain(readers) {
        if PublicKey::from_text(&right.holder).is_some_and(|key| unbanned.contains(&key)) {
            access.unconfirmed.insert(right.clone());
        }
    }
    access
}
