//! The writer thread and all that runs in its transactions.

mod backpressure;
mod commit;
pub(super) mod deletion_requests;
pub(super) mod disk_space;
mod event_writer;
pub(super) mod group_commit;
pub(super) mod last_event;
pub(super) mod name_ids;
pub(super) mod outage;
pub(super) mod page_cache;
pub(super) mod queue;
pub(super) mod remove;
pub(super) mod tombstones;
pub(super) mod wal_batch;
pub(super) mod wal_file;
pub(super) mod wal_sync;
mod withheld_private;
pub(super) mod writer;
