//! Opens the secrets of both sides of a restore, and keeps the keys of inboxes.

use std::{path::Path, sync::Arc};

use super::Merge;
use crate::{gossip, owners::INBOX_SECRETS, pipeline::SecretStore, secrets};

pub(super) struct Secrets {
    pub restored: Arc<dyn SecretStore>,
    /// `None` unless they can be read, and have the same identity.
    pub previous: Option<Arc<dyn SecretStore>>,
}

fn has_secrets(folder: &Path) -> bool {
    ["secrets.age", "keyring.json"].iter().any(|name| folder.join(name).exists())
}

impl Secrets {
    /// `None` if the backup has no secrets.
    pub async fn open(merge: &Merge<'_>) -> anyhow::Result<Option<Self>> {
        if !has_secrets(merge.data_dir) {
            return Ok(None);
        }
        let restored = secrets::open(&merge.config.secrets, merge.data_dir).await?;
        let identity = gossip::identity_of(&*restored).await?;
        let mut previous = None;
        if has_secrets(&merge.folder)
            && let Ok(other) = secrets::open(&merge.config.secrets, &merge.folder).await
            && gossip::identity_of(&*other).await.is_ok_and(|other| other == identity)
        {
            previous = Some(other);
        }
        Ok(Some(Self { restored, previous }))
    }

    /// An inbox may have been closed because its key has leaked, and senders know only the newest card.
    pub async fn keep_inboxes(&self) -> anyhow::Result<()> {
        let Some(previous) = &self.previous else { return Ok(()) };
        let open = previous.list(INBOX_SECRETS).await?;
        for name in self.restored.list(INBOX_SECRETS).await? {
            if !open.contains(&name) {
                self.restored.delete(&name).await?;
            }
        }
        for name in open {
            if let Some(key) = previous.get(&name).await? {
                self.restored.set(&name, key).await?;
            }
        }
        Ok(())
    }
}
