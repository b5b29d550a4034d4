//! Reader threads and single lookups.

pub(super) mod async_query;
pub(super) mod by_id;
pub(crate) mod context;
mod disclosure;
pub(super) mod fair_queue;
pub(super) mod long_query_throttle;
pub(super) mod neighbor_queries;
pub(super) mod plugin_lookup;
pub(super) mod pool;
pub(super) mod presence;
mod private_names;
pub(super) mod reader_pool;
pub(super) mod related;
mod requests_by_tag;
mod restricted;
pub(super) mod successor;
mod updates;
