//! What is saved about sending: the state of streams, what they have dropped, what is kept back, and what is owed.

pub(crate) mod dropped;
pub(crate) mod kept_back;
pub(crate) mod marks;
pub(crate) mod owed;
pub(crate) mod remembered;
pub(crate) mod removed_unsent;
pub(crate) mod streams;
mod unrecorded;

use std::{collections::HashSet, sync::Arc};

use futures_util::{FutureExt, TryFutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    LogEntry, StoreError, StreamRelay,
    sending::{
        Answers, DropCause, DropState, DropSummary, DroppedEvent, LiveProgress, PublishCursor,
        SendStore, SendingStream,
    },
};
use nostr_gateway_protocol::EventId;

pub use kept_back::Release;
pub use marks::KeptBackMark;

use crate::{Store, events::event_rows, query};

impl SendStore for Store {
    fn live_progress(&self) -> &LiveProgress {
        &self.memory.senders
    }

    fn sending_streams(&self) -> BoxFuture<'_, Result<Vec<SendingStream>, StoreError>> {
        self.query(|connection| Ok(streams::load(&*connection.unchecked_transaction()?)?))
    }

    fn save_streams(&self, all: Vec<SendingStream>) -> BoxFuture<'_, Result<(), StoreError>> {
        let saved = self.tables.change(move |connection, _| {
            all.iter().map(|stream| streams::save(connection, stream)).sum()
        });
        saved.map_ok(drop).boxed()
    }

    fn expect_unrecorded(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        self.tables.change(|connection, _| unrecorded::extend(connection)).map_ok(drop).boxed()
    }

    fn record_plugin_list(
        &self,
        stream: String,
        plugins: Option<Vec<String>>,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        let saved = self.tables.change(move |connection, changed| {
            remembered::apply_plugin_list(connection, changed, &stream, plugins.as_deref())
        });
        saved.map_ok(drop).boxed()
    }

    fn save_answers(
        &self,
        of: StreamRelay,
        cursor: Option<PublishCursor>,
        answers: Answers,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        let saved = self.tables.change(move |connection, _| {
            if let Some(cursor) = &cursor {
                streams::save_cursor(connection, &of.stream, &of.url, cursor)?;
            }
            dropped::add(connection, &of.stream, &answers.dropped)?;
            dropped::end(connection, &of.url, &answers.accepted)?;
            removed_unsent::end(connection, &of.url, &answers.accepted)
        });
        saved.map_ok(drop).boxed()
    }

    fn entries_of(&self, id: EventId) -> BoxFuture<'_, Result<Vec<LogEntry>, StoreError>> {
        self.query(move |connection| {
            let snapshot = connection.unchecked_transaction()?;
            let Some(row) = event_rows::row_of(&snapshot, &id)? else { return Ok(Vec::new()) };
            query::entries_of(&snapshot, row, 0)
        })
    }

    fn kept_back_among(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashSet<EventId>, StoreError>> {
        let memory = self.memory.clone();
        self.query(move |connection| {
            let mut kept = kept_back::among(&*connection.unchecked_transaction()?, &ids)?;
            kept.extend(owed::in_doubt_among(connection, &memory.senders, &ids)?);
            Ok(kept)
        })
    }

    fn dropped(&self, stream: Arc<str>) -> BoxFuture<'_, Result<Vec<DroppedEvent>, StoreError>> {
        self.query(move |connection| Ok(dropped::latest(connection, &stream)?))
    }

    fn dropped_event(
        &self,
        of: StreamRelay,
        id: EventId,
    ) -> BoxFuture<'_, Result<Option<(DroppedEvent, DropState)>, StoreError>> {
        self.query(move |connection| Ok(dropped::find(connection, &of, id)?))
    }

    fn dropped_ids(
        &self,
        of: StreamRelay,
        state: DropState,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        self.query(move |connection| Ok(dropped::ids(connection, &of, state)?))
    }

    fn drop_summaries(&self) -> BoxFuture<'_, Result<Vec<DropSummary>, StoreError>> {
        self.query(|connection| Ok(dropped::summaries(connection)?))
    }

    fn resolve_dropped(
        &self,
        stream: Arc<str>,
        cause: DropCause,
        state: DropState,
    ) -> BoxFuture<'_, Result<(), StoreError>> {
        let saved =
            self.change(move |connection| dropped::resolve(connection, &stream, cause, state));
        saved.map_ok(|_| self.memory.senders.retries.send_replace(())).boxed()
    }
}
