//! The changes of rights, and their guards. They are the same for commands, the page and NIP-86.

use nostr_gateway_protocol::PublicKey;

use super::{
    Ban, Edit, PreviousRights, RestoredConfigs, Right, Snapshot, moderation::MAX_ENTRIES, restore,
};
use crate::StoreError;

/// Each owner costs retention some work in every round.
const MAX_OWNERS: usize = 100;

/// A request to change rights. The texts are the operator's reasons.
#[derive(Clone)]
pub enum RightsChange {
    /// Also confirms the right after a restore.
    Grant(Right, String),
    Revoke(Right),
    Ban(Ban, String),
    Unban(Ban),
    /// Confirms all rights that a restore has brought back.
    Confirm,
    /// The gateway runs, and knows all of its private topics.
    Start,
    /// The saved rights are those of a backup. `None` if the previous data is no later state of it.
    Restore(Option<PreviousRights>, RestoredConfigs),
}

#[derive(Debug, thiserror::Error)]
pub enum RightsError {
    #[error("{0}")]
    Refused(String),
    #[error("the change could not be stored: {0}")]
    Store(StoreError),
    #[error(
        "the change could not be stored: {0}; a running gateway applies it anyway, and tries again until it stops"
    )]
    Unsaved(StoreError),
}

impl RightsChange {
    pub const fn grant(right: Right) -> Self {
        Self::Grant(right, String::new())
    }

    /// Whether it applies even while it cannot be saved.
    pub(super) const fn is_revocation(&self) -> bool {
        matches!(self, Self::Revoke(_) | Self::Ban(..) | Self::Start)
    }

    /// Checks the guards, and returns what must change.
    pub(super) fn edits(self, rights: &Snapshot) -> Result<Vec<Edit>, RightsError> {
        let edits = match self {
            Self::Grant(right, reason) => grant(rights, right, &reason),
            Self::Revoke(right) => revoke(rights, right),
            Self::Ban(banned, reason) => ban(rights, banned, &reason),
            Self::Unban(ban) => {
                Ok(Vec::from_iter(rights.is_banned(ban).then_some(Edit::Unban(ban))))
            }
            Self::Confirm => Ok(confirm(rights)),
            Self::Start => Ok(start(rights)),
            Self::Restore(previous, configs) => Ok(restore::merge(rights, previous, &configs)),
        };
        edits.map_err(RightsError::Refused)
    }
}

fn grant(rights: &Snapshot, right: Right, reason: &str) -> Result<Vec<Edit>, String> {
    let is_new = rights.source(&right).is_none();
    let is_banned = rights.saved.bans_holder_of(&right);
    let holder = right.holder();
    match &right {
        Right::Admin(_) | Right::Reader(..) | Right::TrustedSite(_) => {
            return Err("only the configuration gives this right".to_owned());
        }
        Right::Owner(_) | Right::Guest(..) if is_banned => {
            return Err(format!("{holder} is banned; run `nostr-gateway unban {holder}` first"));
        }
        Right::Owner(_) if is_new && rights.owners().len() >= MAX_OWNERS => {
            return Err(format!("a gateway has at most {MAX_OWNERS} owners"));
        }
        Right::Listed(_) if is_new => check_space(rights.allowed_keys().count())?,
        _ => {}
    }

    let mut edits = Vec::new();
    if rights.saved.unconfirmed.contains(&right) {
        edits.push(Edit::Confirm(right.clone()));

        // A confirmed right of the configuration must still end when it is removed there.
        if !is_new && !is_banned {
            return Ok(edits);
        }
    }

    // `allow` lifts a ban, and replaces the reason of an earlier `allow`.
    if let Right::Listed(key) = right {
        edits.extend(is_banned.then_some(Edit::Unban(Ban::Key(key))));
        edits.push(Edit::Grant(right, reason.into()));
    } else if is_new {
        edits.push(Edit::Grant(right, reason.into()));
    }
    Ok(edits)
}

fn revoke(rights: &Snapshot, right: Right) -> Result<Vec<Edit>, String> {
    if matches!(right, Right::Owner(_)) && rights.configured.contains(&right) {
        return Err(format!("{} is in relay.owners; remove it there and restart", right.holder()));
    }
    Ok(Vec::from_iter(rights.is_granted(&right).then_some(Edit::Revoke(right))))
}

fn ban(rights: &Snapshot, ban: Ban, reason: &str) -> Result<Vec<Edit>, String> {
    if !rights.is_banned(ban) {
        check_space(match ban {
            Ban::Key(_) => rights.banned_keys().count(),
            Ban::Address(_) => rights.banned_addresses().count(),
        })?;
    }

    let mut edits = vec![Edit::Ban(ban, reason.into())];
    if let Ban::Key(key) = ban {
        check_bannable(rights, key)?;
        edits.extend(revoke(rights, Right::Listed(key))?);
    }
    Ok(edits)
}

fn check_bannable(rights: &Snapshot, key: PublicKey) -> Result<(), String> {
    let remedy = if rights.source(&Right::Owner(key)).is_some() {
        "remove it from the owners first"
    } else if rights.saved.configured_owners.contains(&key) {
        "start the gateway once without it in relay.owners"
    } else if rights.source(&Right::Admin(key)).is_some() {
        return Err("an admin's key cannot be banned (relay.admins)".to_owned());
    } else {
        return Ok(());
    };
    Err(format!("{} is an owner, and a ban would delete all its events; {remedy}", key.npub()))
}

fn check_space(entries: usize) -> Result<(), String> {
    if entries >= MAX_ENTRIES {
        return Err(format!("the list is full: at most {MAX_ENTRIES} entries"));
    }
    Ok(())
}

/// The user has checked only the rights that exist now. Those of a configuration that is not in use go on waiting.
fn confirm(rights: &Snapshot) -> Vec<Edit> {
    if rights.saved.has_lost_unconfirmed {
        let granted = rights.saved.granted.clone();
        return vec![Edit::Replace { granted, unconfirmed: Default::default() }];
    }

    let existing = rights.all().map(|(right, _)| right.confirmed_as());
    existing.filter(|right| rights.saved.unconfirmed.contains(right)).map(Edit::Confirm).collect()
}

fn start(rights: &Snapshot) -> Vec<Edit> {
    // After a repair that has lost the unconfirmed rights, as little is known as after a restore on a new machine.
    let mut edits = Vec::new();
    if rights.saved.has_lost_unconfirmed {
        edits = restore::merge(rights, None, &RestoredConfigs::default());
    }

    // A later topic of the same name must not inherit guests and sites.
    let is_orphaned =
        |right: &&Right| right.topic().is_some_and(|topic| !rights.topics.contains_key(topic));
    let orphaned = rights.saved.granted.keys().filter(is_orphaned);
    edits.extend(orphaned.cloned().map(Edit::Revoke));

    let mut owners = rights.owners();
    owners.retain(|key| !rights.is_granted(&Right::Owner(*key)));
    if owners != rights.saved.configured_owners {
        edits.push(Edit::SetConfiguredOwners(owners));
    }
    edits
}
