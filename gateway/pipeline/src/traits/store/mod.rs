//! What the crate `store` provides. `events.rs` has the two main traits, for writing and for reading.

pub mod context;
pub(crate) mod error;
pub(crate) mod events;
pub mod follows;
pub(crate) mod kv;
pub(crate) mod log_tail;
pub(crate) mod lookup;
pub mod peers;
pub mod review;
pub mod scan;
pub mod updates;
pub mod upstream;
