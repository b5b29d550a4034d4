//! The table `client_facts`: what the sharing rule has learned about clients.

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_protocol::PublicKey;

use crate::Store;

/// Something that is known about a client, by its id, or about a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ClientFact {
    /// The client copies other people's events to the relay.
    Caches(i64),
    /// The author writes with this client.
    Author(i64, PublicKey),
    /// The key has authenticated here.
    User(PublicKey),
    /// The program uses a private topic.
    UsesPrivate(i64),
}

impl ClientFact {
    pub const KINDS: usize = 4;

    pub fn kind(self) -> usize {
        self.columns().0.into()
    }

    const fn columns(self) -> (u8, i64, [u8; 32]) {
        match self {
            Self::Caches(client) => (0, client, [0; 32]),
            Self::Author(client, key) => (1, client, key.0),
            Self::User(key) => (2, 0, key.0),
            Self::UsesPrivate(program) => (3, program, [0; 32]),
        }
    }
}

impl Store {
    /// Loads all facts, each with the time when it expires.
    pub async fn client_facts(&self) -> Result<Vec<(ClientFact, u64)>, StoreError> {
        self.select("SELECT kind, client, pubkey, expires_at FROM client_facts", (), |row| {
            let (client, key) = (row.get(1)?, PublicKey(row.get(2)?));
            let fact = match row.get(0)? {
                0 => ClientFact::Caches(client),
                1 => ClientFact::Author(client, key),
                2 => ClientFact::User(key),
                _ => ClientFact::UsesPrivate(client),
            };
            Ok((fact, row.get::<_, i64>(3)?.cast_unsigned()))
        })
        .await
    }

    /// Saves facts, and keeps the `max` of each kind that expire last.
    pub async fn save_client_facts(
        &self,
        facts: Vec<(ClientFact, u64)>,
        max: u32,
    ) -> Result<(), StoreError> {
        let saved = self.change(move |connection| {
            let mut insert =
                connection.prepare_cached("REPLACE INTO client_facts VALUES (?1, ?2, ?3, ?4)")?;
            for (fact, expires_at) in &facts {
                let (kind, client, key) = fact.columns();
                insert.execute((kind, client, key, expires_at.cast_signed()))?;
            }
            let mut trim = connection.prepare_cached(
                "DELETE FROM client_facts WHERE kind = ?1 AND expires_at <= max(unixepoch(), \
                 coalesce((SELECT expires_at FROM client_facts WHERE kind = ?1 \
                 ORDER BY expires_at DESC LIMIT 1 OFFSET ?2), 0))",
            )?;
            (0..).take(ClientFact::KINDS).map(|kind: u8| trim.execute((kind, max))).sum()
        });
        saved.await.map(drop)
    }
}
