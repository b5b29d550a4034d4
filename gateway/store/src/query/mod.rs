//! Queries of the reader threads: REQ, COUNT, ids for reconciliation, the event log, and single events.
//!
//! A filter is answered in three steps. [`plan`] chooses the driving index, [`merge`] or [`time_scan`] scans
//! it newest first and only as far as needed, and [`row_filter`] tests the remaining conditions on the row of
//! the event. [`mod@matches`] combines these steps for [`mod@scan`], [`mod@count`] and [`mod@ids`].

mod conditions;
mod count;
mod ids;
mod limits;
mod log;
mod lookup;
mod matches;
mod merge;
mod plan;
mod row_filter;
mod scan;
mod search;
mod second_index;
mod select;
mod time_scan;
mod topic;

#[cfg(test)]
mod tests;

pub(super) use count::count;
pub(super) use ids::ids;
pub(super) use log::{
    PAGE_BYTES, RELEASED, SHOWN_AGAIN, TEXT, entries_of, fetch, log_after, log_at, missing,
};
pub(super) use lookup::topic_number;
pub(super) use scan::scan;
pub(super) use select::select;
pub(super) use topic::{topic_ids, topic_log};
