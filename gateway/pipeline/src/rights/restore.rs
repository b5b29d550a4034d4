//! Decides which rights apply after a restore. One that may have ended after the backup waits for a confirmation.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_protocol::TopicName;

use super::{AccessRule, Ban, Edit, Right, SavedRights, Snapshot};

/// The rights before a restore, if that data is a later state of the backup's.
#[derive(Debug, Clone)]
pub struct PreviousRights {
    pub saved: SavedRights,
    /// The names that mean the same private topic before and after the restore.
    pub same_topics: BTreeSet<TopicName>,
}

/// The configurations that have come with backups. The user can put one into place at any later time.
#[derive(Clone, Default)]
pub struct RestoredConfigs {
    /// The rights and access rules of each.
    pub copies: Vec<Arc<Snapshot>>,
    /// The restore has written the configuration that is in effect.
    pub is_one_placed: bool,
}

/// `backup` has the rights of the backup, and those of the configuration.
pub(super) fn merge(
    backup: &Snapshot,
    previous: Option<PreviousRights>,
    configs: &RestoredConfigs,
) -> Vec<Edit> {
    let (SavedRights { granted, mut unconfirmed, .. }, mut doubtful) = match previous {
        Some(previous) => over_own_data(backup, previous),
        // Any right may have been removed, also in a configuration that was saved with the backup.
        None => {
            let all = backup.all().map(|(right, _)| right.clone());
            (SavedRights::clone(&backup.saved), all.collect())
        }
    };

    // What only a backup's configuration gives may have been removed since.
    let mut current = BTreeSet::from_iter(granted.keys().map(Right::confirmed_as));
    if !configs.is_one_placed {
        current.extend(backup.configured.iter().map(Right::confirmed_as));
    }
    let in_copies = configs.copies.iter().flat_map(|copy| copy.configured.iter());
    doubtful.extend(in_copies.filter(|right| !current.contains(&right.confirmed_as())).cloned());

    doubtful.retain(|right| {
        opens_anything(backup, right)
            || configs.copies.iter().any(|copy| opens_anything(copy, right))
    });
    unconfirmed.extend(doubtful.iter().map(Right::confirmed_as));

    // A key can have become an owner after its ban was lifted, and owners are never banned.
    let owners = granted.keys().filter(|right| matches!(right, Right::Owner(_)));
    let bans = owners.filter_map(Right::key).map(Ban::Key).filter(|ban| backup.is_banned(*ban));
    let mut edits = Vec::from_iter(bans.map(Edit::Unban));
    edits.push(Edit::Replace { granted, unconfirmed });
    edits
}

/// Returns the rights as they were before the restore, and those that only the restore brings back.
fn over_own_data(backup: &Snapshot, previous: PreviousRights) -> (SavedRights, Vec<Right>) {
    let PreviousRights { mut saved, same_topics } = previous;
    let is_known = |right: &Right| right.topic().is_none_or(|name| same_topics.contains(name));

    // If a repair has lost what was waiting there, any right may have been.
    if saved.has_lost_unconfirmed {
        let all = saved.granted.keys().chain(backup.configured.iter());
        saved.unconfirmed.extend(all.map(Right::confirmed_as));
    }

    // What still waits has come from another backup. This one counts instead.
    saved.granted.retain(|right, _| {
        is_known(right) && (backup.is_granted(right) || !saved.unconfirmed.contains(right))
    });

    // The previous data cannot tell about topics that it never had. And a restore undoes later bans, each of which
    // has taken its key off the access list.
    let mut doubtful = Vec::new();
    for (right, reason) in &backup.saved.granted {
        let was_unlisted = matches!(right, Right::Listed(_)) && saved.bans_holder_of(right);
        if !is_known(right) || was_unlisted {
            saved.granted.insert(right.clone(), reason.clone());
            doubtful.push(right.clone());
        }
    }
    saved.granted.retain(|right, _| {
        !matches!(right, Right::Listed(_)) || !backup.saved.bans_holder_of(right)
    });

    let is_unbanned =
        |right: &&Right| saved.bans_holder_of(right) && !backup.saved.bans_holder_of(right);
    let all = saved.granted.keys().chain(backup.configured.iter());
    doubtful.extend(all.filter(is_unbanned).cloned());
    (saved, doubtful)
}

/// Whether the right gives access to something that is closed to others. If not, there is nothing to confirm.
fn opens_anything(rights: &Snapshot, right: &Right) -> bool {
    let access = rights.access();
    match right {
        Right::Owner(_) => rights.topics.values().any(|topic| !topic.is_for_replicas),
        Right::Listed(_) => [access.read, access.write].contains(&AccessRule::List),
        Right::Admin(_)
        | Right::Reader(..)
        | Right::Guest(..)
        | Right::Site(..)
        | Right::TrustedSite(_) => true,
    }
}
