//! The table `peer_names`: what the operator calls other gateways.

use nostr_gateway_pipeline::{PeerId, StoreError};

use crate::Store;

impl Store {
    pub async fn peer_names(&self) -> Result<Vec<(PeerId, String)>, StoreError> {
        let read = |row: &rusqlite::Row<'_>| Ok((PeerId(row.get(0)?), row.get(1)?));
        self.select("SELECT peer, name FROM peer_names", (), read).await
    }

    /// An empty name removes the entry. Returns when the change is on disk.
    pub async fn save_peer_name(&self, peer: PeerId, name: String) -> Result<(), StoreError> {
        let saved = self.change(move |connection| {
            if name.is_empty() {
                connection.execute("DELETE FROM peer_names WHERE peer = ?1", (peer.0,))
            } else {
                connection.execute("REPLACE INTO peer_names VALUES (?1, ?2)", (peer.0, &name))
            }
        });
        saved.await.map(drop)
    }
}
