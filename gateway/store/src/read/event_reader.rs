//! The store as consumers use it: the event log, queries, and the ids for reconciliation.

use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    Count, EventReader, IdSet, LogEntry, Placement, Scan, Scope, Seq, Span, StoreError, TopicIds,
    Viewer, budget::Class, traits::store::context::ByReference,
};
use nostr_gateway_protocol::{
    Event, EventId, Filter, TopicName, kinds::TopicPart, private::mailbox::LoggedEvent,
    references::Reference,
};
use nostr_gateway_sys::clock::unix_now;
use rusqlite::Connection;
use tokio::sync::watch;

use super::reader_pool::TimeSlice;
use crate::{Store, query, read, sending::owed};

impl EventReader for Store {
    fn head(&self) -> watch::Receiver<Seq> {
        self.recent_log.head()
    }

    fn head_first(&self) -> watch::Receiver<Seq> {
        self.recent_log.head_first()
    }

    fn log_after(&self, seq: Seq, max: usize) -> BoxFuture<'_, Result<Vec<LogEntry>, StoreError>> {
        self.query(move |connection| query::log_after(connection, seq, max))
    }

    fn recent_log_after(&self, seq: Seq) -> Option<Vec<LogEntry>> {
        self.recent_log.after(seq)
    }

    fn scan(&self, filters: Vec<Filter>, scope: Scope, viewer: Arc<Viewer>) -> Scan {
        self.request_index_for(&filters);
        let (mut out, scan) = Scan::new();
        let memory = self.memory.clone();
        let client = viewer.client().unwrap_or_else(|| self.readers.own());
        let job = move |connection: &Connection, slice: TimeSlice| {
            out.begin(Box::new(slice));
            query::scan(connection, &memory, &filters, &scope, &viewer, out);
        };
        match self.readers.quick.run(client, Box::new(job)) {
            Ok(()) => scan,
            Err(error) => Scan::failed(error),
        }
    }

    fn can_search(&self) -> bool {
        self.memory.search.get().is_some()
    }

    fn count(
        &self,
        filters: Vec<Filter>,
        scope: Scope,
        viewer: Arc<Viewer>,
    ) -> BoxFuture<'_, Result<Count, StoreError>> {
        self.request_index_for(&filters);
        let memory = self.memory.clone();
        let client = viewer.client();
        self.query_on(&self.readers.long, client, move |connection, gone| {
            query::count(connection, &memory, &filters, &scope, &viewer, gone)
        })
    }

    fn ids(
        &self,
        filter: Filter,
        scope: Scope,
        viewer: Arc<Viewer>,
        max: usize,
    ) -> BoxFuture<'_, Result<IdSet, StoreError>> {
        self.request_index_for(std::slice::from_ref(&filter));
        let memory = self.memory.clone();
        let client = viewer.client();
        self.query_on(&self.readers.long, client, move |connection, gone| {
            query::ids(connection, &memory, &filter, &scope, &viewer, max, gone)
        })
    }

    fn fetch(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<Arc<Event>>, StoreError>> {
        self.fetch_by_id(topic, ids)
    }

    fn referenced(
        &self,
        names: BTreeSet<Reference>,
    ) -> BoxFuture<'_, Result<ByReference, StoreError>> {
        self.find_context(names, |connection, memory, _, name| {
            read::context::named_rows(connection, memory, name)
        })
    }

    fn answers(
        &self,
        targets: BTreeSet<Reference>,
    ) -> BoxFuture<'_, Result<ByReference, StoreError>> {
        self.find_context(targets, |connection, _, tags, target| {
            read::context::answer_rows(connection, tags, target)
        })
    }

    fn missing(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        self.missing_of(topic, ids)
    }

    fn operator_deleted_ids(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<EventId>, StoreError>> {
        self.find_removed(ids)
    }

    fn origins(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashMap<EventId, Arc<str>>, StoreError>> {
        self.origins_of(ids)
    }

    fn restricted(
        &self,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<HashMap<EventId, Placement>, StoreError>> {
        self.find_restricted(ids)
    }

    fn withholds_personal(
        &self,
        filters: Vec<Filter>,
        viewer: Arc<Viewer>,
    ) -> BoxFuture<'_, Result<bool, StoreError>> {
        self.has_withheld_personal(filters, viewer)
    }

    fn topic_ids(
        &self,
        topic: TopicName,
        part: TopicPart,
        span: Span,
        max: usize,
    ) -> BoxFuture<'_, Result<TopicIds, StoreError>> {
        let private = self.is_private(&topic);
        self.query_on(&self.readers.comparisons, None, move |connection, _| {
            query::topic_ids(connection, &topic, private, part, span, max, true)
        })
    }

    fn stored_ids(
        &self,
        topic: TopicName,
        part: TopicPart,
        span: Span,
        max: usize,
    ) -> BoxFuture<'_, Result<TopicIds, StoreError>> {
        let private = self.is_private(&topic);
        self.query_on(&self.readers.comparisons, None, move |connection, _| {
            query::topic_ids(connection, &topic, private, part, span, max, false)
        })
    }

    fn topic_log(
        &self,
        topic: TopicName,
        max: usize,
    ) -> BoxFuture<'_, Result<Vec<LoggedEvent>, StoreError>> {
        self.query_on(&self.readers.comparisons, None, move |connection, _| {
            query::topic_log(connection, &topic, max)
        })
    }

    fn discarded_ids(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<(u64, EventId)>, StoreError>> {
        self.find_discarded(topic, ids)
    }

    fn expired_versions(
        &self,
        topic: TopicName,
        ids: Vec<EventId>,
    ) -> BoxFuture<'_, Result<Vec<Event>, StoreError>> {
        self.find_expired_versions(topic, ids)
    }

    fn kept_since(&self, topic: &TopicName) -> u64 {
        self.retention_filter.open_since(topic, unix_now())
    }

    fn oldest_owed(&self, topic: TopicName) -> BoxFuture<'_, Result<Option<u64>, StoreError>> {
        match self.kept_since(&topic) {
            0 => Box::pin(async { Ok(None) }),
            before => self.query_on(&self.readers.comparisons, None, move |connection, _| {
                Ok(owed::oldest_unconfirmed(connection, &topic, before)?)
            }),
        }
    }

    fn streams_since(&self, topic: &TopicName) -> u64 {
        self.kept_since(topic).max(self.retention_filter.since(Class::Streamed, topic))
    }

    fn strangers_since(&self, topic: &TopicName) -> u64 {
        self.retention_filter.strangers_since(topic)
    }

    fn version(&self, topic: &TopicName) -> u64 {
        self.memory.versions.of(topic)
    }
}
