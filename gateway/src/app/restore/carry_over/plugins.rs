//! Keeps the grants of plugins, and the moderators of topics, through a restore.

use std::{collections::BTreeSet, path::Path};

use super::Merge;
use crate::{
    commands::{backup::PLUGINS, topic::moderators},
    pipeline::rights::Ban,
    plugins::package::{
        grants::{GrantedError, Grants},
        installed,
    },
    store::restore::Aside,
    tasks,
};

fn has_plugin(data_dir: &Path, id: &str) -> bool {
    installed::find(&data_dir.join(PLUGINS), id).is_ok_and(|folder| folder.is_some())
}

impl Merge<'_> {
    /// Moderators are settings of a plugin, but like other rights they stay as they were.
    pub(super) async fn keep_moderators(&self) -> std::io::Result<()> {
        // A moderator cannot wait for a confirmation, so one whose ban the restore undoes must be chosen again.
        let restored = self.core.private.rights().snapshot();
        let bans = self.read("bans", Aside::rights).unwrap_or_default().bans;
        let unbanned = Vec::from_iter(bans.into_keys().filter_map(|ban| match ban {
            Ban::Key(key) if !restored.is_banned(ban) => Some(key),
            _ => None,
        }));

        let (previous, data_dir) = (self.folder.join(PLUGINS), self.data_dir.to_owned());
        let copied = tasks::blocking(move || {
            moderators::copy(&previous, &data_dir.join(PLUGINS), &unbanned, &data_dir)
        });
        if let Err(failure) = copied.await? {
            tracing::warn!("cannot keep the moderators of the previous data: {}", failure.error);
        }
        Ok(())
    }

    /// Grants a plugin of the backup only what both sides grant. One that either side has disabled stays so.
    pub(super) fn keep_grants(&self) -> Result<(), GrantedError> {
        let mut grants = match Grants::read(&self.folder) {
            Ok(previous) => previous,
            Err(error) => {
                tracing::warn!("cannot keep the grants of the previous data: {error}");
                return Ok(());
            }
        };
        let in_backup = Grants::read(self.data_dir).unwrap_or_default();
        let ids = BTreeSet::from_iter(grants.ids().chain(in_backup.ids()).map(str::to_owned));
        for id in &ids {
            let is_restored = has_plugin(self.data_dir, id);
            if is_restored {
                grants.limit(id, in_backup.of(id));
            }
            if !in_backup.is_enabled(id) {
                grants.enable(id, false);
            } else if is_restored
                && !has_plugin(&self.folder, id)
                && grants.of(id) != in_backup.of(id)
            {
                // Without its grants it cannot start, and every event would be refused.
                grants.enable(id, false);
                tracing::warn!(
                    "the plugin {id} is disabled, because it was removed after the backup; \
                     `nostr-gateway plugin enable` grants it again"
                );
            }
        }
        if grants == in_backup { Ok(()) } else { grants.write(self.data_dir) }
    }
}
