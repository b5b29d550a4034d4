//! Restores a backup into the data directory of the running gateway. The gateway keeps working while the
//! backup is verified and unpacked; then it restarts itself with the new data.

use std::{path::PathBuf, sync::Arc};

use futures_util::StreamExt;
use serde_json::json;
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;

use super::{Prepared, RestoreError, prepare};
use crate::{
    admin::api::{CommandError, CommandErrorKind, Line, Reply},
    app::{STOP_STEP_TIMEOUT, copy_progress::run_copy},
    secrets::{self, config::SecretsConfig},
};

/// Accepts restore commands, one at a time. When a backup is ready, it is handed to the app, which restarts
/// the gateway.
pub struct RestoreService {
    data_dir: PathBuf,
    /// Allows one restore at a time. After a successful one no other is accepted.
    turn: Arc<Semaphore>,
    hand_over: mpsc::Sender<HandedOver>,
}

/// Receives the backup that is ready.
pub struct RestoreReceiver(mpsc::Receiver<HandedOver>);

struct HandedOver {
    backup: Prepared,
    /// Cancelled when the client has received the reply or disconnected.
    replied: CancellationToken,
}

impl RestoreService {
    pub fn new(data_dir: PathBuf) -> (Self, RestoreReceiver) {
        let (hand_over, asked) = mpsc::channel(1);
        (Self { data_dir, turn: Arc::new(Semaphore::new(1)), hand_over }, RestoreReceiver(asked))
    }

    /// Verifies and unpacks a backup; the last line of the reply says that the gateway is about to restart.
    /// `secrets` is the configuration that the next start will use.
    ///
    /// # Errors
    /// While another restore is running.
    pub fn restore(
        &self,
        secrets: SecretsConfig,
        file: PathBuf,
        force: bool,
    ) -> Result<Reply, CommandError> {
        let turn = self.turn.clone().try_acquire_owned();
        let turn = turn.map_err(|_| {
            CommandError::new(CommandErrorKind::Refused, "another restore is already running")
        })?;
        let (data_dir, hand_over) = (self.data_dir.clone(), self.hand_over.clone());
        let replied = CancellationToken::new();
        let reply_guard = replied.clone().drop_guard();
        let lines = run_copy(
            move |progress| {
                let backup = prepare(&data_dir, &file, force, progress).and_then(|backup| {
                    secrets::probe_backup(&secrets, &backup.unpacked.0, &data_dir)?;
                    Ok(backup)
                });
                (backup, turn)
            },
            move |(backup, turn)| {
                let backup = match backup {
                    Ok(backup) => backup,
                    Err(error) => return Line::Refused(CommandError::new(cause(&error), error)),
                };
                let done = json!({
                    "events": backup.events,
                    "files": backup.files,
                    "before": backup.before,
                });
                turn.forget();
                match hand_over.try_send(HandedOver { backup, replied }) {
                    Ok(()) => Line::Done(done),
                    Err(_) => Line::Refused(CommandError::new(
                        CommandErrorKind::Refused,
                        "the gateway is stopping",
                    )),
                }
            },
        );
        let lines = lines.inspect(move |_| {
            // Keeps the guard alive as long as the reply.
            let _ = &reply_guard;
        });
        Ok(Reply::Lines(lines.boxed()))
    }
}

impl RestoreReceiver {
    /// Waits for a backup that is ready to replace the data, and until the client has received the reply.
    pub async fn backup(&mut self) -> Prepared {
        let Some(HandedOver { backup, replied }) = self.0.recv().await else {
            // All senders are gone, so no restore can be requested any more.
            return std::future::pending().await;
        };
        // The timeout is for clients that do not read the reply.
        let _ = tokio::time::timeout(STOP_STEP_TIMEOUT, replied.cancelled()).await;
        backup
    }
}

const fn cause(error: &RestoreError) -> CommandErrorKind {
    match error {
        RestoreError::Occupied(_) | RestoreError::InUse(_) | RestoreError::Secrets(_) => {
            CommandErrorKind::Refused
        }
        RestoreError::Backup(_) | RestoreError::Io { .. } => CommandErrorKind::Failed,
    }
}
