//! What a new stream inherits from a removed one of the same name. Its position and its pause are kept.

use serde::{Deserialize, Serialize};

use crate::{
    pipeline::{StoreError, UpstreamStore, sending::SendStore},
    store::Store,
    upstream::config::Direction,
};

/// The names of streams that have saved state, removed ones included.
#[derive(Default, Serialize, Deserialize)]
pub struct EarlierStreams {
    paused: Vec<String>,
    /// They have sent to a relay.
    sending: Vec<String>,
}

impl EarlierStreams {
    pub async fn load(store: &Store) -> Result<Self, StoreError> {
        let tables = store.upstream_tables();
        let paused = tables.paused().await?.into_iter().map(|(name, _)| name).collect();
        let sending =
            store.sending_streams().await?.iter().map(|stream| stream.name.to_string()).collect();
        Ok(Self { paused, sending })
    }

    pub fn names(self) -> impl Iterator<Item = String> {
        self.paused.into_iter().chain(self.sending)
    }

    /// The warnings for a new stream of this name.
    pub fn inherited_by(&self, name: &str, direction: Direction) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.paused.iter().any(|paused| paused == name) {
            warnings.push(format!(
                "it is paused, like the earlier stream of this name; run `nostr-gateway upstream resume {name}`"
            ));
        }
        if direction.is_up() && self.sending.iter().any(|sending| sending == name) {
            warnings.push(
                "it goes on where the earlier stream of this name stopped, and also sends what was written since, \
                 unless that one only received"
                    .to_owned(),
            );
        }
        warnings
    }
}
