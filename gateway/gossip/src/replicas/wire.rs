//! The messages between two replicas: JSON, each after its length.

use std::{io, time::Duration};

use nostr_gateway_pipeline::replicas::{DecisionPage, PlacementItem, SharedSettings};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::timeout,
};

use super::progress::Lag;
use crate::fetch::wire::WireError;

/// An update is sent at least this often.
pub const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// The follower reads nothing while it applies a page of decisions.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);
/// A page of decisions with the longest texts fits, also if all their characters are escaped.
const MAX_BYTES: usize = 16 << 20;

/// The only message of the follower.
#[derive(Serialize, Deserialize)]
pub struct Follow {
    /// The number of the last decision that it has handled.
    pub after: u64,
}

#[derive(Serialize, Deserialize)]
pub struct Update {
    #[serde(flatten)]
    pub page: DecisionPage,
    /// Those of the events that have become public or entered a topic at the sender.
    pub placements: Vec<PlacementItem>,
    /// `None` while the sender is paused.
    pub lag: Option<Lag>,
    pub settings: SharedSettings,
}

pub async fn write(
    send: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> Result<(), WireError> {
    let json = serde_json::to_vec(message).map_err(io::Error::other)?;
    let length = u32::try_from(json.len()).map_err(io::Error::other)?;
    let bytes = [&length.to_be_bytes()[..], &json].concat();
    Ok(timeout(WRITE_TIMEOUT, send.write_all(&bytes)).await.map_err(io::Error::from)??)
}

pub async fn read<T: DeserializeOwned>(
    receive: &mut (impl AsyncRead + Unpin),
) -> Result<T, WireError> {
    let reading = async {
        let length = receive.read_u32().await? as usize;
        if length > MAX_BYTES {
            return Err(WireError::TooLong(length));
        }

        let mut json = vec![0; length];
        receive.read_exact(&mut json).await?;
        serde_json::from_slice(&json).map_err(|_| WireError::Malformed("a replica's message"))
    };
    timeout(READ_TIMEOUT, reading).await.map_err(io::Error::from)?
}
