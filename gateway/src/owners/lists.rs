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
    plural::pluralize,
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
    /// How many entries of `shrunk_from` are missing, if the list is not much shorter because it has others.
    pub replaced_entries: Option<u32>,
    /// Newest first.
    pub versions: Vec<ListVersion>,
}

impl ListHistory {
    /// Like "shrank from 40 to 2 entries".
    pub fn loss_text(&self) -> Option<String> {
        let before = self.shrunk_from.as_ref()?.entries;
        let now = pluralize(self.entries.unwrap_or(0).into(), "entry", "entries");
        Some(match self.replaced_entries {
            Some(replaced) => format!("had {replaced} of its {before} entries replaced"),
            None => format!("shrank from {before} to {now}"),
        })
    }
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct RestoredList {
    pub restores: ListVersion,
    /// Whether a relay was asked for a newer version.
    pub relays_checked: bool,
    pub write_relays: Vec<String>,
}

impl OwnerService {
    /// The lists of an owner, each with its last loss if that happened after `losses_after`.
    pub async fn histories(
        &self,
        owner: PublicKey,
        losses_after: u64,
    ) -> Result<Vec<ListHistory>, StoreError> {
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
                replaced_entries: None,
                versions,
            };
            if let Some(current) = current {
                self.find_loss(&mut history, &current, losses_after).await?;
            }
            histories.push(history);
        }
        Ok(histories)
    }

    /// Notes the last sudden loss that is not undone. Other entries that were added since do not undo it.
    async fn find_loss(
        &self,
        history: &mut ListHistory,
        current: &Event,
        losses_after: u64,
    ) -> Result<(), StoreError> {
        let mut successor = None;
        for version in &history.versions {
            let next = successor.as_ref().unwrap_or(current);
            if next.created_at <= losses_after {
                break;
            }
            let Some(old) = self.setup.store.list_version(version.version).await? else { continue };

            if lists::has_lost_much(&old, next) && lists::has_lost_much(&old, current) {
                let is_shorter = lists::has_shrunk(version.entries, lists::entries(current));
                let missing = version.entries.saturating_sub(lists::kept_entries(&old, current));
                history.shrunk_from = Some(version.clone());
                history.shrunk_at = Some(next.created_at);
                history.replaced_entries = (!is_shorter).then_some(missing);
                break;
            }
            successor = Some(old);
        }
        Ok(())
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
        let mut histories = self.histories(owner, 0).await?.into_iter();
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
