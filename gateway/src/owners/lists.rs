//! Shows the history of an owner's lists, and prepares the event that restores one.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{OwnerError, OwnerService};
use crate::{
    clock::unix_now,
    deliveries::lists_of,
    pipeline::StoreError,
    protocol::{Event, PublicKey, lists},
    store::owners::list_versions::ListVersion,
};

/// A list with previous versions.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListHistory {
    /// Like `follows`, `10015` or `people:friends`.
    pub name: String,
    pub kind: u16,
    pub identifier: String,
    /// Of the current version; `None` if it was deleted.
    pub entries: Option<u32>,
    pub created_at: Option<u64>,
    /// The version before the last sudden loss, unless its entries are back.
    pub shrunk_from: Option<ListVersion>,
    /// When that loss happened.
    pub shrunk_at: Option<u64>,
    /// Newest first.
    pub versions: Vec<ListVersion>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RestoredList {
    pub restores: ListVersion,
    /// Whether a relay was asked for a newer version.
    pub relays_checked: bool,
    pub write_relays: Vec<String>,
}

impl OwnerService {
    pub async fn histories(&self, owner: PublicKey) -> Result<Vec<ListHistory>, StoreError> {
        let mut by_address: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (address, version) in self.setup.store.list_versions(owner).await? {
            by_address.entry(address).or_default().push(version);
        }
        let mut histories = Vec::new();
        for ((kind, identifier), versions) in by_address {
            let current = self.setup.store.published_version(owner, kind, &identifier).await?;
            let name = lists::NAMES.iter().find(|(_, named)| *named == kind);
            let name = name.map_or_else(|| kind.to_string(), |(name, _)| (*name).to_owned());
            let mut history = ListHistory {
                name: if identifier.is_empty() {
                    name
                } else {
                    format!("{name}:{}", identifier.escape_debug())
                },
                kind,
                identifier,
                entries: current.as_ref().map(lists::entries),
                created_at: current.as_ref().map(|current| current.created_at),
                shrunk_from: None,
                shrunk_at: None,
                versions,
            };
            if let Some(current) = current {
                (history.shrunk_from, history.shrunk_at) =
                    self.find_loss(&current, &history.versions).await?.unzip();
            }
            histories.push(history);
        }
        Ok(histories)
    }

    /// The version before the last sudden loss that is not undone, and when that happened. Other entries that were added
    /// since do not undo it.
    async fn find_loss(
        &self,
        current: &Event,
        versions: &[ListVersion],
    ) -> Result<Option<(ListVersion, u64)>, StoreError> {
        let (mut next, mut at) = (lists::entries(current), current.created_at);
        for version in versions {
            if lists::has_shrunk(version.entries, next)
                && let Some(old) = self.setup.store.list_version(version.version).await?
                && lists::has_shrunk(version.entries, lists::kept_entries(&old, current))
            {
                return Ok(Some((version.clone(), at)));
            }
            (next, at) = (version.entries, version.created_at.cast_unsigned());
        }
        Ok(None)
    }

    /// Returns the event to sign. Without a version, restores the one before the last sudden loss, or else the previous one.
    pub async fn restore_list(
        &self,
        owner: Option<PublicKey>,
        name: &str,
        version: Option<i64>,
        exact: bool,
    ) -> Result<(Value, RestoredList), OwnerError> {
        let (store, owner) = (&self.setup.store, self.owner(owner)?);
        let unknown = || {
            OwnerError::Unknown(format!(
                "no such version of {name:?} is kept; see `nostr-gateway lists`"
            ))
        };
        let mut histories = self.histories(owner).await?.into_iter();
        let history = histories.find(|history| history.name == name).ok_or_else(unknown)?;
        let chosen = match version {
            Some(version) => history.versions.iter().find(|kept| kept.version == version),
            None => history.shrunk_from.as_ref().or(history.versions.first()),
        };
        let chosen = chosen.ok_or_else(unknown)?;
        let old = store.list_version(chosen.version).await?.ok_or_else(unknown)?;
        // The relays may have a newer version, whose additions must not get lost.
        let mut filter = lists_of([owner].into(), old.kind);
        if !history.identifier.is_empty() {
            filter.tags.push((b'd', vec![history.identifier.clone()]));
        }
        let relays_checked = self.setup.deliveries.fetch(owner, &filter).await?.contains(&true);
        let newest = store.published_version(owner, old.kind, &history.identifier).await?;
        let event = lists::restored(&old, newest.as_ref().unwrap_or(&old), exact, unix_now());
        let write_relays = self.setup.deliveries.relays_of(owner, "write").await?;
        Ok((event, RestoredList { restores: chosen.clone(), relays_checked, write_relays }))
    }
}
