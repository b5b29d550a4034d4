//! The tables and columns that describe events. The writer, the readers and maintenance share their SQL.

pub(crate) mod accounts;
pub(crate) mod audience;
pub(crate) mod deletion_targets;
mod deliverers;
pub(crate) mod discarded;
pub(crate) mod event_rows;
pub(crate) mod expired_versions;
pub(crate) mod hidden;
pub(crate) mod removed_private;
pub(crate) mod topic_members;
pub(crate) mod totals;
pub(crate) mod versions;
