//! Errors of the secret stores.

use std::{io, path::PathBuf, time::Duration};

use nostr_gateway_pipeline::SecretError;

/// An error of a secret store. Each text names the file or the setting to check. None contains a secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretsError {
    #[error("{}: cannot {action} it: {source}", path.display())]
    Io { path: PathBuf, action: &'static str, source: io::Error },
    #[error(
        "{}: it is a symbolic link to a missing file. Restore that file (is a disk not mounted?), \
         or delete the link if it is no longer needed",
        .0.display()
    )]
    Dangling(PathBuf),
    #[error("{}: {reason}. Restore it from a backup", path.display())]
    Damaged { path: PathBuf, reason: String },
    #[error("{}: cannot be opened with {key}: {hint}", path.display())]
    WrongKey { path: PathBuf, key: String, hint: &'static str },
    #[error(
        "{}: its key is missing: there is no secrets.key_file, no systemd credential, and no \
         secrets.key beside it. Restore the key from a backup",
        .0.display()
    )]
    NoKey(PathBuf),
    #[error("{}: {reason}", path.display())]
    KeyFile { path: PathBuf, reason: String },
    #[error("the keyring {0}")]
    Keyring(String),
    #[error("{what} did not answer within {} ms (secrets.timeout_ms): {why}", limit.as_millis())]
    Timeout { what: &'static str, limit: Duration, why: &'static str },
    #[error("{0} is busy with too many requests")]
    Busy(&'static str),
    #[error("{0} has ended")]
    Ended(&'static str),
    #[error(
        "the keyring no longer has the secret {name:?} listed in {}. Restore the keyring, or \
         delete this file to start without these secrets and with a new endpoint id",
        index.display()
    )]
    Lost { name: String, index: PathBuf },
    #[error("its secrets were in the keyring, which no longer has them")]
    GoneFromKeyring,
    #[error(
        "secrets.store: {reason}. Unlock the keyring or start its service, or set secrets.store to \
         \"file\""
    )]
    KeyringChosen { reason: Box<SecretsError> },
    #[error(
        "the secrets of this data directory are in the keyring (listed in {}), but {reason}. \
         Unlock the keyring and start again. To start without them and with a new endpoint id, \
         delete that file",
        index.display()
    )]
    KeyringNeeded { index: PathBuf, reason: Box<SecretsError> },
    #[error("{0} returned something other than what was stored")]
    NotKept(&'static str),
    #[error(transparent)]
    Refused(#[from] SecretError),
}

impl SecretsError {
    /// Returns whether a later attempt may succeed without any repair.
    const fn may_pass(&self) -> bool {
        match self {
            Self::Io { .. } | Self::Keyring(_) | Self::Timeout { .. } | Self::Busy(_) => true,
            Self::Dangling(_)
            | Self::Damaged { .. }
            | Self::WrongKey { .. }
            | Self::NoKey(_)
            | Self::KeyFile { .. }
            | Self::Ended(_)
            | Self::Lost { .. }
            | Self::GoneFromKeyring
            | Self::KeyringChosen { .. }
            | Self::KeyringNeeded { .. }
            | Self::NotKept(_) => false,
            Self::Refused(error) => error.may_pass,
        }
    }
}

impl From<SecretsError> for SecretError {
    fn from(error: SecretsError) -> Self {
        Self { may_pass: error.may_pass(), reason: error.to_string() }
    }
}
