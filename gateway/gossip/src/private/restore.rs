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
    actor::member,
    persistence::{self, TopicPersistence},
};
use crate::{TopicError, net::identity};

/// Carries the topics over that were set `aside`, and marks the others as unconfirmed. `knows_ids` means that the
/// ids of private events were carried over, too. Returns the names of the unconfirmed ones.
///
/// # Errors
/// When the restored database or its secrets fail.
pub async fn after_restore(
    store: Arc<dyn TopicStore>,
    secrets: Arc<dyn SecretStore>,
    aside: &[SavedPrivateTopic],
    secrets_aside: Option<Arc<dyn SecretStore>>,
    knows_ids: bool,
) -> Result<BTreeSet<TopicName>, TopicError> {
    let (restored, mut unconfirmed) = (store.private().await?, BTreeSet::new());
    let me = identity_of(&*secrets).await?;
    let secrets_aside = match secrets_aside {
        Some(other) if identity_of(&*other).await.is_ok_and(|other| other == me) => Some(other),
        _ => None,
    };
    let load = async |saved: Option<&SavedPrivateTopic>,
                      secrets: Option<Arc<dyn SecretStore>>|
           -> Option<(Epochs, TopicPersistence)> {
        persistence::restore(
            me?,
            saved.filter(|saved| !saved.is_left)?.clone(),
            secrets?,
            store.clone(),
            unix_now(),
        )
        .await
        .ok()
    };
    let is_same = |a: &SavedPrivateTopic, b: &SavedPrivateTopic| {
        Epochs::topic_of(&a.state) == Epochs::topic_of(&b.state)
    };
    let later = aside
        .iter()
        .filter(|old| restored.iter().all(|new| new.name != old.name && !is_same(new, old)));
    let pairs = restored.iter().map(|new| (Some(new), aside.iter().find(|old| is_same(new, old))));
    for (new, old) in Vec::from_iter(pairs.chain(later.map(|old| (None, Some(old))))) {
        let (mut epochs, mut keep) = match (
            load(new, Some(secrets.clone())).await,
            load(old, secrets_aside.clone()).await,
        ) {
            (Some((new, _)), Some((old, keep))) => (new.after_restore(Some(old)), keep),
            (Some((new, keep)), None) => (new.after_restore(None), keep),
            (None, Some(old)) => old,
            (None, None) => continue,
        };
        old.inspect(|old| epochs.add_exclusions_of(&old.state));
        new.inspect(|new| keep.name = new.name.clone());
        keep.secrets = secrets.clone();
        keep.details().was_restored |= epochs.is_unconfirmed();
        keep.details().is_catching_up |= epochs.is_unconfirmed() || !knows_ids;
        keep.save(&epochs, &epochs).await?;
        unconfirmed.extend(epochs.is_unconfirmed().then_some(keep.name));
    }
    Ok(unconfirmed)
}

async fn identity_of(secrets: &dyn SecretStore) -> Result<Option<MemberId>, TopicError> {
    let key = secrets.get(identity::NAME).await?.and_then(|secret| secret.array::<32>());
    Ok(key.map(|key| member(&SecretKey::from_bytes(&key).public())))
}
