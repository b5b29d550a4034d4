//! Persistence of private topics: their secrets in the secret store, the rest in the database.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use nostr_gateway_pipeline::{SavedPrivateTopic, Secret, SecretError, SecretStore, TopicStore};
use nostr_gateway_protocol::{
    PublicKey, TopicName, hex,
    private::{MemberId, Topic, epochs::Epochs, mailbox::SavedMailbox, names::Names},
};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

use super::{Readers, error::PrivateTopicError};

/// What a gateway knows about a topic beside its rosters. Members are named by their endpoint ids.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    /// False for topics of releases whose rosters were valid for three days.
    pub has_long_validity: bool,
    /// When the operator last confirmed the members, in Unix seconds.
    pub confirmed_at: u64,
    pub was_restored: bool,
    pub is_catching_up: bool,
    /// The epoch in which each member last gave its proof.
    pub epochs: BTreeMap<String, u64>,
    /// The authors that each member says write from it.
    pub writers: BTreeMap<String, Vec<PublicKey>>,
    /// Who else reads at each member, by its own report.
    pub readers: BTreeMap<String, Readers>,
    /// For an admin: the members that each member says were excluded.
    pub disputes: BTreeMap<String, BTreeSet<String>>,
    /// For an admin: the seconds since each member's last contact in which it could have been heard.
    pub absences: BTreeMap<String, u64>,
    /// For an admin: the latest contact with each member that another one has reported, in Unix seconds.
    pub reported_contacts: BTreeMap<String, u64>,
    pub names: Names,
    /// The names for the holders of invites, by the public keys of these.
    pub invited: BTreeMap<String, String>,
    pub mailbox: SavedMailbox,
}

impl Details {
    /// Damaged ones count as empty.
    pub fn of(saved: &SavedPrivateTopic) -> Self {
        serde_json::from_str(&saved.details).unwrap_or_default()
    }
}

/// Saves one private topic.
#[derive(Clone)]
pub struct TopicPersistence {
    pub secrets: Arc<dyn SecretStore>,
    store: Arc<dyn TopicStore>,
    /// The name on this gateway.
    pub name: TopicName,
    details: Arc<Mutex<Details>>,
    secret_name: String,
    joined_at: u64,
    peers: Vec<String>,
    /// When each member was last seen, in Unix seconds.
    seen: Arc<Mutex<BTreeMap<MemberId, u64>>>,
}

impl TopicPersistence {
    /// `peers` are the first endpoints to contact, written as in `discovery.peers`.
    pub fn new(
        secrets: Arc<dyn SecretStore>,
        store: Arc<dyn TopicStore>,
        topic: Topic,
        joined_at: u64,
        peers: Vec<String>,
    ) -> Self {
        let secret_name = secret_name(&topic);
        let details =
            Arc::new(Mutex::new(Details { has_long_validity: true, ..Details::default() }));
        Self {
            secrets,
            store,
            name: topic.name,
            details,
            secret_name,
            joined_at,
            peers,
            seen: Arc::default(),
        }
    }

    pub fn store(&self) -> &dyn TopicStore {
        &*self.store
    }

    pub fn joined_at(&self) -> u64 {
        self.joined_at
    }

    /// Returns when each member was last seen. This is saved together with the rest.
    pub fn seen(&self) -> MutexGuard<'_, BTreeMap<MemberId, u64>> {
        self.seen.lock()
    }

    /// They are saved together with the rest.
    pub fn details(&self) -> MutexGuard<'_, Details> {
        self.details.lock()
    }

    /// Saves a state whose secrets are saved already.
    pub async fn save_open(&self, epochs: &Epochs) -> Result<(), PrivateTopicError> {
        Ok(self.store.save_private(self.kept(epochs.open_state(), false)).await?)
    }

    pub fn peers(&self) -> &[String] {
        &self.peers
    }

    /// Durably saves a state that follows the saved state `before`. The secret store and the database cannot be
    /// written atomically, so this takes three steps. There is then never a roster on disk without its secret.
    pub async fn save(&self, epochs: &Epochs, before: &Epochs) -> Result<(), PrivateTopicError> {
        let over = epochs.secret_state_over(before);
        self.save_secrets(&over).await?;
        self.save_open(epochs).await?;
        let secret = epochs.secret_state();
        if *over != *secret
            && let Err(error) = self.save_secrets(&secret).await
        {
            let topic = self.name.as_str();
            tracing::warn!(topic, %error, "cannot delete an old secret until the next change");
        }
        Ok(())
    }

    async fn save_secrets(&self, secrets: &[u8]) -> Result<(), SecretError> {
        self.secrets.set(&self.secret_name, Secret::new(secrets.to_vec())).await
    }

    /// Records that the topic was left. The record remains, and with it the topic's events stay private.
    pub async fn leave(&self, open: Vec<u8>) -> Result<(), PrivateTopicError> {
        Ok(self.store.save_private(self.kept(open, true)).await?)
    }

    pub async fn forget_secrets(&self) -> Result<(), SecretError> {
        self.secrets.delete(&self.secret_name).await
    }

    /// Whether saving might overwrite an earlier admin key, as far as this can be determined.
    ///
    /// # Errors
    /// If the secret store fails.
    pub async fn may_overwrite_admin_key(&self) -> Result<bool, SecretError> {
        let secret = self.secrets.get(&self.secret_name).await?;
        Ok(secret.is_some_and(|secret| Epochs::may_have_admin_key(secret.bytes())))
    }

    fn kept(&self, state: Vec<u8>, is_left: bool) -> SavedPrivateTopic {
        let (name, peers) = (self.name.clone(), self.peers.clone());
        let details = serde_json::json!(*self.details()).to_string();
        let seen = self.seen();
        let seen = seen.iter().flat_map(|(id, at)| id.0.into_iter().chain(at.to_be_bytes()));
        let seen = seen.collect();
        SavedPrivateTopic { name, joined_at: self.joined_at, state, peers, seen, is_left, details }
    }
}

/// Why a topic of the last run is not restored.
#[derive(Debug)]
pub struct RestoreFailure {
    /// A sentence for the log and the status.
    pub reason: String,
    /// The secret store may work again later.
    pub may_pass: bool,
}

impl From<String> for RestoreFailure {
    fn from(reason: String) -> Self {
        Self { reason, may_pass: false }
    }
}

impl From<SecretError> for RestoreFailure {
    fn from(error: SecretError) -> Self {
        Self { may_pass: error.may_pass, reason: error.to_string() }
    }
}

/// Returns the saved state of a topic, and the [`TopicPersistence`] for saving it again.
///
/// # Errors
/// If the secret is missing, or does not match the database.
pub async fn restore(
    me: MemberId,
    kept: SavedPrivateTopic,
    secrets: Arc<dyn SecretStore>,
    store: Arc<dyn TopicStore>,
    now: u64,
) -> Result<(Epochs, TopicPersistence), RestoreFailure> {
    let damaged = || "its database state is damaged".to_owned();
    let topic = Epochs::topic_of(&kept.state).map_err(|_| damaged())?;
    let keep = TopicPersistence {
        name: kept.name,
        ..TopicPersistence::new(secrets, store, topic, kept.joined_at, kept.peers)
    };
    *keep.details() = serde_json::from_str(&kept.details).unwrap_or_default();
    for entry in kept.seen.as_chunks::<40>().0 {
        let (id, at) = entry.split_at(32);
        if let (Ok(id), Ok(at)) = (id.try_into(), at.try_into()) {
            keep.seen().insert(MemberId(id), u64::from_be_bytes(at));
        }
    }
    let secret = keep.secrets.get(&keep.secret_name).await?;
    let gone = || "its secret is no longer in the secret store".to_owned();
    let secret = secret.ok_or_else(gone)?;
    let epochs = Epochs::restore(me, &kept.state, secret.bytes(), now).map_err(|_| {
        "its secret and its database state do not match; restore both from a backup, or run \
         `nostr-gateway topic leave` and join with a new invite"
            .to_owned()
    })?;
    Ok((epochs, keep))
}

/// Leaves a topic that could not be restored: records this, and deletes its secret, if there is one. Returns
/// whether there was anything to do.
///
/// # Errors
/// If the secret may contain the admin's key and `forget_admin_key` is not set; this includes a missing
/// secret. If the disk or the secret store fails.
pub async fn leave_absent(
    kept: SavedPrivateTopic,
    secrets: &dyn SecretStore,
    store: &dyn TopicStore,
    forget_admin_key: bool,
) -> Result<bool, PrivateTopicError> {
    // A damaged state does not tell which secret belongs to it.
    let topic = Epochs::topic_of(&kept.state).ok();
    let secret_name = topic.as_ref().map(secret_name);
    let found = match &secret_name {
        Some(name) => secrets.get(name).await,
        None => Ok(None),
    };
    match found {
        Ok(None) if kept.is_left => return Ok(false),
        // The operator agreed to lose any secret.
        _ if forget_admin_key => {}
        Ok(Some(secret)) if Epochs::may_have_admin_key(secret.bytes()) => {
            return Err(PrivateTopicError::SecretHere);
        }
        Ok(Some(_)) => {}
        Ok(None) => return Err(PrivateTopicError::SecretAway),
        Err(error) => return Err(error.into()),
    }
    store.save_private(SavedPrivateTopic { is_left: true, ..kept }).await?;
    if let Some(name) = secret_name {
        secrets.delete(&name).await?;
    }
    Ok(true)
}

/// Whether the secret of a topic that was left still exists, as far as this can be determined.
pub async fn is_secret_left_behind(kept: &SavedPrivateTopic, secrets: &dyn SecretStore) -> bool {
    let Ok(topic) = Epochs::topic_of(&kept.state) else { return false };
    matches!(secrets.get(&secret_name(&topic)).await, Ok(Some(_)))
}

/// Returns the name of a topic's secret. Others can see it, so it must not reveal the topic.
fn secret_name(topic: &Topic) -> String {
    let name = topic.name.as_str().as_bytes();
    let bytes = Zeroizing::new([&topic.admin, name].concat());
    format!("topic/{}", hex::encode(&Sha256::digest(&*bytes)))
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, future::BoxFuture};
    use nostr_gateway_pipeline::{SecretError, SecretLocation};
    use nostr_gateway_protocol::TopicName;

    use super::super::state::with_moment;
    use super::*;
    use crate::tests::MemoryTopics;

    /// A secret store that always fails.
    struct Mute;

    fn mute<T: Send + 'static>() -> BoxFuture<'static, Result<T, SecretError>> {
        async { Err(SecretError::lasting("no answer".to_owned())) }.boxed()
    }

    impl SecretStore for Mute {
        fn location(&self) -> SecretLocation {
            SecretLocation::Keyring
        }

        fn get<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Option<Secret>, SecretError>> {
            mute()
        }

        fn set<'a>(&'a self, _: &'a str, _: Secret) -> BoxFuture<'a, Result<(), SecretError>> {
            mute()
        }

        fn delete<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), SecretError>> {
            mute()
        }

        fn list<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<Vec<String>, SecretError>> {
            mute()
        }
    }

    #[tokio::test]
    async fn a_topic_is_left_without_its_secret_store_if_the_operator_says_so() {
        let (me, name) = (MemberId([7; 32]), TopicName::new("den").unwrap());
        let (epochs, _) = with_moment(|moment| Epochs::create(me, name, moment));
        let store = Arc::<MemoryTopics>::default();
        let topic = epochs.topic().clone();
        let keep = TopicPersistence::new(Arc::new(Mute), store.clone(), topic, 7, Vec::new());
        store.save_private(keep.kept(epochs.open_state(), false)).await.unwrap();
        for (forget_admin_key, is_left) in [(false, false), (true, true)] {
            let kept = store.private().await.unwrap().remove(0);
            let error = leave_absent(kept, &Mute, &*store, forget_admin_key).await.unwrap_err();
            // Both times the operator learns that the secret may still exist.
            assert!(matches!(error, PrivateTopicError::Secrets(_)), "{error}");
            assert_eq!(store.private().await.unwrap()[0].is_left, is_left);
        }
    }
}
