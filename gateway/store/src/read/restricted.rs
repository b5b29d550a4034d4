//! Questions about the audience of stored events.

use std::{collections::HashMap, sync::Arc};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{Audience, Placement, StoreError, Viewer, WriterId, budget::Pool};
use nostr_gateway_protocol::{EventId, Filter, PublicKey, kinds};
use rusqlite::params;

use crate::{
    Store,
    events::{accounts, audience, event_rows},
};

/// Limits of [`Store::has_withheld_personal`]: rows for each kind and author, and such pairs.
const MAX_ROWS: i64 = 200;
const MAX_PAIRS: usize = 50;

impl Store {
    /// The placement of each of these events that is stored, and its pool unless it is kept.
    ///
    /// # Errors
    /// When the database fails.
    pub async fn placements(
        &self,
        ids: Vec<EventId>,
    ) -> Result<HashMap<EventId, (Placement, Option<Pool>)>, StoreError> {
        self.query(move |connection| {
            let (snapshot, mut found) = (connection.unchecked_transaction()?, HashMap::new());
            for id in ids {
                let Some(row) = event_rows::row_of(&snapshot, &id)? else { continue };
                let pool = accounts::of_row(&snapshot, row)?.map(|account| account.pool);
                found.insert(id, (audience::placement_of(&snapshot, row)?, pool));
            }
            Ok(found)
        })
        .await
    }

    /// See [`nostr_gateway_pipeline::EventReader::restricted`].
    pub(crate) fn find_restricted(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashMap<EventId, Placement>, StoreError>> {
        self.query(move |connection| {
            let (snapshot, mut found) = (connection.unchecked_transaction()?, HashMap::new());
            for id in ids {
                let placement = match event_rows::row_of(&snapshot, &id)? {
                    Some(row) if audience::of_row(&snapshot, row)? == Audience::Public => continue,
                    Some(row) => audience::placement_of(&snapshot, row)?,
                    None => Placement::private(Vec::new()),
                };
                found.insert(id, placement);
            }
            Ok(found)
        })
    }

    /// See [`nostr_gateway_pipeline::EventReader::withholds_personal`].
    pub(crate) fn has_withheld_personal(
        &self,
        filters: Vec<Filter>,
        viewer: Arc<Viewer>,
    ) -> BoxFuture<'_, Result<bool, StoreError>> {
        self.query_on(&self.readers.quick, viewer.client(), move |connection, _| {
            let pairs = filters.iter().flat_map(|filter| {
                let kinds = filter.kinds.iter().flatten().filter(|kind| kinds::is_hidden_from_pages(**kind));
                kinds.flat_map(|kind| {
                    let any = filter.authors.is_none().then_some(None);
                    filter.authors.iter().flatten().map(Some).chain(any).map(|key| (*kind, key))
                })
            });
            for (kind, author) in pairs.take(MAX_PAIRS) {
                let mut statement = connection.prepare_cached(match author {
                    Some(_) => {
                        "SELECT audience, writer, pubkey FROM authors CROSS JOIN events \
                         INDEXED BY events_by_author USING (author) WHERE kind = ?1 AND pubkey = ?2 LIMIT ?3"
                    }
                    None => {
                        "SELECT audience, writer, pubkey FROM events INDEXED BY events_by_kind \
                         CROSS JOIN authors USING (author) WHERE kind = ?1 ORDER BY created_at DESC LIMIT ?3"
                    }
                })?;
                let mut rows = statement.query(params![kind, author.map(|key| key.0), MAX_ROWS])?;
                while let Some(row) = rows.next()? {
                    // A client without private topics must not learn of their events.
                    let is_in_audience = match audience::decode(row.get(0)?, kind) {
                        Audience::Local(_) => true,
                        Audience::Private => !viewer.readable_topics().is_empty(),
                        Audience::Parties | Audience::Isolated | Audience::Public => false,
                    };
                    if is_in_audience
                        && !viewer.is_writer(row.get::<_, Option<i64>>(1)?.map(WriterId))
                        && !viewer.keys().contains(&PublicKey(row.get(2)?))
                    {
                        return Ok(true);
                    }
                }
            }
            Ok(false)
        })
    }
}
