//! Errors of changes to a private topic.

use nostr_gateway_pipeline::{SecretError, StoreError};

/// Why a change failed. Nothing of it was sent to any peer.
#[derive(Debug, thiserror::Error)]
pub enum PrivateTopicError {
    #[error(transparent)]
    Secrets(#[from] SecretError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("this would delete the topic's admin key")]
    AdminKeyHere,
    #[error("this would delete the topic's secret, possibly with its admin key")]
    SecretHere,
    #[error("the topic's secret, possibly with its admin key, is missing and would be given up")]
    SecretAway,
    #[error(
        "this gateway has seen a newer list of members than it has now, and signs none until it gets that \
         from a member; if it is lost for good, run `topic confirm --discard-newer`"
    )]
    Outdated,
    #[error("this gateway has left the topic")]
    Left,
    #[error("the gateway is stopping")]
    Stopping,
}
