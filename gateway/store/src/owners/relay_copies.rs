//! The table `relay_copies`: where the outbox has sent events, so that deletions and versions can follow them.

use std::{collections::BTreeSet, sync::Arc};

use nostr_gateway_pipeline::{Seq, StoreError};
use nostr_gateway_protocol::{Event, EventId, kinds};
use rusqlite::{ToSql, params};

use crate::{
    Store,
    write::tombstones::{self, Deleted},
};

/// The table keeps the relays of this many events, and forgets the oldest.
const MAX_EVENTS: u32 = 100_000;

const BY_AUTHOR: &str = "pubkey = ?1";
const BY_ADDRESS: &str = "pubkey = ?1 AND address = ?2";
/// The event and its other versions. A row has no author if its event was removed before the table existed.
const BY_ID: &str = "copy.id = ?2 AND coalesce(pubkey, ?1) = ?1 \
     OR pubkey = ?1 AND address = (SELECT address FROM relay_copies WHERE id = ?2 AND pubkey = ?1)";

fn address(kind: u16, identifier: &str) -> String {
    format!("{kind}:{identifier}")
}

impl Store {
    /// Records for each event a relay that may have it, or an earlier version.
    pub async fn save_relay_copies(
        &self,
        copies: Vec<(Arc<Event>, String)>,
    ) -> Result<(), StoreError> {
        let saved = self.change(move |connection| {
            let mut insert = connection.prepare_cached(
                "INSERT INTO relay_copies (id, pubkey, address, urls) VALUES (?1, ?2, ?3, json_array(?4)) \
                 ON CONFLICT DO UPDATE SET urls = json_insert(urls, '$[#]', ?4) \
                 WHERE NOT instr(urls, json_quote(?4))",
            )?;
            for (event, url) in &copies {
                let address = event.identifier().map(|identifier| address(event.kind, identifier));
                insert.execute((event.id.0, event.pubkey.0, address, url))?;
            }
            let sql = "DELETE FROM relay_copies WHERE number <= (SELECT max(number) FROM relay_copies) - ?1";
            connection.execute(sql, [MAX_EVENTS])
        });
        saved.await.map(drop)
    }

    /// Whether the outbox has offered an event to any relay, which may have stored it without an answer.
    pub async fn has_relay_copies(&self, id: EventId) -> Result<bool, StoreError> {
        let found = self.select("SELECT 1 FROM relay_copies WHERE id = ?1", [id.0], |_| Ok(()));
        Ok(!found.await?.is_empty())
    }

    /// The relays that may have an event which this one deletes or replaces.
    pub async fn relays_outdated_by(
        &self,
        event: Arc<Event>,
    ) -> Result<BTreeSet<String>, StoreError> {
        self.query(move |connection| {
            let author = event.pubkey.0;
            let mut urls = BTreeSet::new();
            let mut add = |condition: &str, values: &[&dyn ToSql]| -> rusqlite::Result<()> {
                let mut select = connection.prepare_cached(&format!(
                    "SELECT DISTINCT value FROM relay_copies AS copy, json_each(urls) WHERE {condition}"
                ))?;
                for url in select.query_map(values, |row| row.get::<_, String>(0))? {
                    urls.insert(url?);
                }
                Ok(())
            };
            if let Some(identifier) = event.identifier() {
                add(BY_ADDRESS, params![author, address(event.kind, identifier)])?;
            } else if event.asks_all_relays_to_vanish() {
                add(BY_AUTHOR, params![author])?;
            } else if event.kind == kinds::DELETION {
                for deleted in tombstones::named(&event) {
                    match deleted {
                        Deleted::Id(id) => add(BY_ID, params![author, id.0])?,
                        Deleted::Address { kind, identifier } => {
                            add(BY_ADDRESS, params![author, address(kind, identifier)])?;
                        }
                    }
                }
            }
            Ok(urls)
        })
        .await
    }

    /// Loads the outbox's cursor in the event log. It is the head while no relay has a copy.
    pub async fn outbox_cursor(&self) -> Result<Seq, StoreError> {
        let head = self.recent_log.newest();
        let sql = "SELECT coalesce((SELECT value FROM state WHERE name = 'outbox'), 0) FROM relay_copies LIMIT 1";
        let saved = self.select(sql, (), |row| row.get::<_, i64>(0)).await?;
        Ok(saved.first().map_or(head, |saved| head.min(saved.cast_unsigned())))
    }

    pub async fn save_outbox_cursor(&self, cursor: Seq) -> Result<(), StoreError> {
        let sql = "REPLACE INTO state (name, value) VALUES ('outbox', ?1)";
        self.change(move |connection| connection.execute(sql, [cursor.cast_signed()]))
            .await
            .map(drop)
    }
}
