//! Restores a backup into the data directory of the running gateway. The gateway keeps working while the
//! backup is verified and unpacked; then it restarts itself with the new data.

use std::{ops::ControlFlow, path::Path, sync::Arc};

use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
};
use tokio_util::sync::CancellationToken;

use super::{Prepared, RestoreError, RestoreOptions, Restored, prepare};
use crate::{
    app::STOP_STEP_TIMEOUT,
    secrets::{self, config::SecretsConfig},
};

/// Hands a backup to the app, with a token that is cancelled when the client has the reply.
pub struct RestoreService {
    permits: Arc<Semaphore>,
    ready: mpsc::Sender<(Prepared, CancellationToken)>,
}

pub struct RestoreReceiver(mpsc::Receiver<(Prepared, CancellationToken)>);

impl RestoreService {
    pub fn new() -> (Self, RestoreReceiver) {
        let (ready, receiver) = mpsc::channel(1);
        (Self { permits: Arc::new(Semaphore::new(1)), ready }, RestoreReceiver(receiver))
    }

    /// `None` while another restore is running.
    pub fn permit(&self) -> Option<OwnedSemaphorePermit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    /// Makes the gateway restart with the backup. `None` if it is stopping.
    pub fn hand_over(&self, backup: Prepared, replied: CancellationToken) -> Option<Restored> {
        let before = Some(backup.before.clone().into());
        let (files, left_topics) = (backup.files.clone(), backup.left_topics.clone());
        let Prepared { events, topic_files, .. } = backup;
        let configuration = backup.configuration.clone();
        let restored = Restored { events, topic_files, files, before, left_topics, configuration };
        self.ready.try_send((backup, replied)).ok().map(|()| restored)
    }
}

/// Verifies and unpacks a backup, and checks that the next start can open its secrets. Blocks.
///
/// # Errors
/// When the backup is damaged, or the gateway could not start with it.
pub fn prepare_for_restart(
    data_dir: &Path,
    file: &Path,
    options: RestoreOptions,
    secrets: &SecretsConfig,
    progress: impl FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<Prepared, RestoreError> {
    let backup = prepare(data_dir, file, options, progress)?;
    secrets::probe_backup(secrets, &backup.unpacked.0, data_dir)?;
    Handle::current().block_on(secrets::probe_backup_in_keyring(secrets, &backup.unpacked.0))?;
    Ok(backup)
}

impl RestoreReceiver {
    /// Waits for a backup that is ready to replace the data, and until the client has received the reply.
    pub async fn backup(&mut self) -> Prepared {
        let Some((backup, replied)) = self.0.recv().await else {
            // All senders are gone, so no restore can be requested any more.
            return std::future::pending().await;
        };
        // The timeout is for clients that do not read the reply.
        let _ = tokio::time::timeout(STOP_STEP_TIMEOUT, replied.cancelled()).await;
        backup
    }
}
