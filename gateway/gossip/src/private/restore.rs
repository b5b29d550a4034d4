//! Keeps a restored backup from taking private topics back in time.

use std::{collections::BTreeSet, sync::Arc};

use iroh::SecretKey;
use nostr_gateway_pipeline::{SavedPrivateTopic, SecretStore, TopicStore};
use nostr_gateway_protocol::{
    TopicName,
    private::{MemberId, epochs::Epochs},
};
use nostr_gateway_sys::clock::unix_now;

use super::{
    member,
    persistence::{self, Details},
};
use crate::{TopicError, net::identity};

/// The data that a restore has set aside.
pub struct PreviousTopics<'t> {
    pub topics: &'t [SavedPrivateTopic],
    /// The previous secrets, if they have the same endpoint id as those of the backup.
    pub secrets: Option<Arc<dyn SecretStore>>,
    /// The backup was made from this data. Otherwise the gateway has run elsewhere since, and may have heard more.
    pub is_later_state: bool,
    /// The ids of its private events were carried over.
    pub knows_ids: bool,
}

/// Carries the previous topics over, and marks those as unconfirmed that may lack a removal. Returns their names.
///
/// # Errors
/// When the restored database or its secrets fail.
pub async fn after_restore(
    store: Arc<dyn TopicStore>,
    secrets: Arc<dyn SecretStore>,
    aside: PreviousTopics<'_>,
) -> Result<BTreeSet<TopicName>, TopicError> {
    let Some(me) = identity_of(&*secrets).await? else { return Ok(BTreeSet::new()) };
    let load = async |saved: Option<&SavedPrivateTopic>, secrets: Option<&Arc<dyn SecretStore>>| {
        let saved = saved.filter(|saved| !saved.is_left)?.clone();
        persistence::restore(me, saved, secrets?.clone(), store.clone(), unix_now()).await.ok()
    };
    let restored = store.private().await?;
    let mut unconfirmed = BTreeSet::new();
    for (in_backup, previous) in pairs(&restored, aside.topics) {
        let from_backup = load(in_backup, Some(&secrets)).await;
        let from_previous = load(previous, aside.secrets.as_ref()).await;
        let (mut epochs, mut keep) = match (from_backup, from_previous) {
            (Some((older, _)), Some((newer, keep))) => (older.after_restore(Some(newer)), keep),
            (Some((epochs, keep)), None) => (epochs.after_restore(None), keep),
            (None, Some(joined_later)) => joined_later,
            (None, None) => continue,
        };
        if !aside.is_later_state {
            epochs = epochs.after_restore(None);
        }
        if let Some(previous) = previous {
            epochs.remember_state(&previous.state);
            keep.details().mailbox.keep_proofs_of(&Details::of(previous).mailbox);
        }
        if let Some(in_backup) = in_backup {
            keep.name = in_backup.name.clone();
        }
        keep.secrets = secrets.clone();
        keep.details().mailbox.forget_progress();
        // A member may have been in contact after the backup was made.
        keep.details().absences.clear();
        keep.details().was_restored |= epochs.is_unconfirmed();
        keep.details().is_catching_up |= epochs.is_unconfirmed() || !aside.knows_ids;
        keep.save(&epochs, &epochs).await?;
        if epochs.is_unconfirmed() {
            unconfirmed.insert(keep.name);
        }
    }
    Ok(unconfirmed)
}

/// Saves the topics in `aside` that the gateway is not in now as left topics, because their state records which
/// members were removed.
/// `is_public` tells whether a name belongs to a joined public topic.
///
/// # Errors
/// When the restored database fails.
pub async fn keep_left_topics(
    store: &dyn TopicStore,
    aside: &[SavedPrivateTopic],
    is_public: impl Fn(&TopicName) -> bool,
) -> Result<(), TopicError> {
    let restored = store.private().await?;
    for (in_backup, previous) in pairs(&restored, aside) {
        let Some(previous) = previous else { continue };
        let name = match in_backup {
            Some(in_backup) if in_backup.is_left => &in_backup.name,
            None if !is_public(&previous.name) => &previous.name,
            _ => continue,
        };
        let left = SavedPrivateTopic { name: name.clone(), is_left: true, ..previous.clone() };
        store.save_private(left).await?;
    }
    Ok(())
}

/// Pairs each topic of the backup with its state before the restore. Then appends the topics that are only in `aside`,
/// unless the backup uses their name.
fn pairs<'t>(
    restored: &'t [SavedPrivateTopic],
    aside: &'t [SavedPrivateTopic],
) -> Vec<(Option<&'t SavedPrivateTopic>, Option<&'t SavedPrivateTopic>)> {
    let is_same = |a: &SavedPrivateTopic, b: &SavedPrivateTopic| {
        Epochs::topic_of(&a.state) == Epochs::topic_of(&b.state)
    };
    let mut pairs = Vec::new();
    for in_backup in restored {
        pairs.push((Some(in_backup), aside.iter().find(|previous| is_same(in_backup, previous))));
    }
    for later in aside {
        if restored.iter().all(|other| other.name != later.name && !is_same(other, later)) {
            pairs.push((None, Some(later)));
        }
    }
    pairs
}

/// The endpoint id that belongs to these secrets.
///
/// # Errors
/// When they cannot be read.
pub async fn identity_of(secrets: &dyn SecretStore) -> Result<Option<MemberId>, TopicError> {
    let key = secrets.get(identity::NAME).await?.and_then(|secret| secret.array::<32>());
    Ok(key.map(|key| member(&SecretKey::from_bytes(&key).public())))
}
