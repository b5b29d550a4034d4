//! Reader threads and single lookups.

mod async_query;
mod by_id;
pub(crate) mod context;
mod disclosure;
mod event_reader;
mod fair_queue;
pub(super) mod long_query_throttle;
pub(super) mod neighbor_queries;
pub(super) mod plugin_lookup;
pub(super) mod pool;
pub(super) mod presence;
mod private_names;
pub(crate) mod readable_log;
pub(super) mod reader_pool;
pub(super) mod related;
mod requests_by_tag;
mod restricted;
pub(super) mod successor;
mod updates;
