//! Carries rights and the bans of peers over a restore. `pipeline/rights/restore.rs` has the rule.

use std::collections::BTreeSet;

use super::Merge;
use crate::{
    app::restore::configuration,
    pipeline::rights::{
        PreviousRights, RightsChange,
        moderation::{Change, RuleList},
    },
    protocol::TopicName,
    store::restore::Aside,
};

impl Merge<'_> {
    /// `same` are the names that mean the same private topic before and after the restore.
    pub(super) async fn keep_access(
        &self,
        is_later_state: bool,
        same: &BTreeSet<TopicName>,
    ) -> anyhow::Result<()> {
        let saved = if is_later_state { self.read("access", Aside::rights) } else { None };
        let previous = saved.map(|saved| PreviousRights { saved, same_topics: same.clone() });
        let configs = configuration::restored(self.data_dir)?;
        self.core.rights.change(RightsChange::Restore(previous, configs)).await?;
        Ok(())
    }

    pub(super) async fn keep_banned_peers(&self) -> anyhow::Result<()> {
        let banned = self.read("banned peers", Aside::banned_peers).unwrap_or_default();
        let put = banned.into_iter().map(|(peer, why)| (RuleList::BannedPeers, peer, why));
        Ok(self.core.moderation.change(Change { put: put.collect(), take: Vec::new() }).await?)
    }
}
