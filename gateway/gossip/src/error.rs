//! Errors that prevent the start of the peer-to-peer network.

use std::{io, net::SocketAddr, path::PathBuf};

use nostr_gateway_pipeline::{SecretError, StoreError};

/// Errors of [`super::Gossip::start`]. Each message names the setting or the file to check.
#[derive(Debug, thiserror::Error)]
pub enum GossipError {
    #[error("{}: cannot {action} the endpoint's key: {source}", path.display())]
    KeyFile { path: PathBuf, action: &'static str, source: io::Error },
    #[error(
        "{}: not an endpoint key (64 hexadecimal digits and a line feed). Restore the file from a \
         backup, or remove it to take a new endpoint id",
        path.display()
    )]
    KeyFormat { path: PathBuf },
    #[error("the secret \"endpoint\" is not an endpoint's key; restore the secrets from a backup")]
    KeySecret,
    #[error(
        "the secret store ({place}) does not return the endpoint's key that was just saved; choose \
         another one in secrets.store"
    )]
    KeyLost { place: &'static str },
    #[error(
        "{} holds the key of endpoint {filed}, but the secret store ({place}) holds that of \
         {kept}. Move the file away to continue as {kept}",
        path.display()
    )]
    TwoIdentities { path: PathBuf, kept: String, filed: String, place: &'static str },
    #[error(transparent)]
    Secrets(#[from] SecretError),
    #[error("endpoint.bind: cannot use UDP address {address}: {reason}")]
    Bind { address: SocketAddr, reason: String },
    #[error("{setting}: {reason}")]
    Setting { setting: &'static str, reason: String },
    #[error("the endpoint was closed while it started")]
    Closed,
    #[error("cannot read the topics of the last run: {0}")]
    Topics(#[from] StoreError),
}
