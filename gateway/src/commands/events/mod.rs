//! Commands on stored events. They also work without a running gateway.

mod delete;
mod export;
mod import;
mod marks;
mod matches;
mod scan;
mod share;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use delete::Delete;
pub use export::Export;
pub use import::{IMPORT_LINE, IMPORT_PART, Import, Imported};
pub(super) use matches::MatchPager;
pub use scan::Scan;
pub use share::Share;

use super::{CommandError, Context, Entry, entry, key_or_peer::peer_id};
use crate::{
    pipeline::PendingReview,
    protocol::{Event, EventId, Filter, TopicName, input},
};

pub const ALL: &[Entry] = &[
    entry::<Import>(
        "`events`: one per line, `first`: number of the first line [`topics`, `budget`: true]",
    ),
    entry::<Export>("[`filter`: JSON as a string, `topic`]"),
    entry::<Scan>(
        "`filter`: JSON as a string [`topic`, `count`: true, with it `peer` or `waiting`: true]",
    ),
    entry::<Delete>("`filter`: JSON as a string [`topic`, `peer`, `include_current`: true]"),
    entry::<Share>("`id` [`topic`]"),
];

/// Bytes of events per step; a single event may be longer.
const STEP_BYTES: usize = 256 << 10;

/// A step of `export` or `scan`: events, or how far the command has come.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Listed {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<Vec<Arc<str>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    counted: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    indexed: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub of: Option<u64>,
}

pub fn filter(text: &str) -> Result<Filter, CommandError> {
    input::filter(text).map_err(|why| invalid_filter(text, &why))
}

/// Reads the filter of a command that acts on all its matches.
pub fn selection(text: &str) -> Result<Filter, CommandError> {
    input::selection(text).map_err(|why| invalid_filter(text, &why))
}

/// The same for a command that does not go from the newest event to the oldest.
pub fn unlimited_selection(text: Option<&str>) -> Result<Filter, CommandError> {
    let filter = selection(text.unwrap_or("{}"))?;
    if filter.limit.is_some() {
        return Err(CommandError::invalid("the filter: `limit` cannot be used with this command"));
    }
    Ok(filter)
}

fn invalid_filter(text: &str, why: &str) -> CommandError {
    // cmd.exe and Windows PowerShell do not pass them on.
    let hint = if cfg!(windows) && text.contains(':') && !text.contains('"') {
        r#"; the shell removed its quotation marks: write "{\"kinds\":[1]}" in cmd, or '{\"kinds\":[1]}' in PowerShell 5"#
    } else {
        ""
    };
    CommandError::invalid(format!("the filter: {why}{hint}"))
}

/// The beginning of a filter, for the audit file.
pub(super) fn shortened(filter: &str) -> &str {
    &filter[..filter.floor_char_boundary(16 << 10)]
}

pub(super) fn event_id(text: &str) -> Result<EventId, CommandError> {
    input::event_id(text).map_err(CommandError::invalid)
}

/// The matching events that a peer has delivered, newest first.
async fn delivered_by(
    gateway: &Context,
    peer: &str,
    filter_text: &str,
    topic: Option<&TopicName>,
) -> Result<Vec<EventId>, CommandError> {
    let (peer, filter) = (peer_id(peer)?, filter(filter_text)?);
    Ok(gateway.store.delivered_by(peer, &filter, topic).await?)
}

/// An event that the gateway has, although no query finds it.
struct UnlistedEvent {
    event: Event,
    is_private: bool,
}

/// The matching events that are held for review or a job, or are kept as expired versions. A `limit` selects among stored
/// events only.
async fn unlisted(
    gateway: &Context,
    filter_text: &str,
    topic: Option<&TopicName>,
) -> Result<Vec<UnlistedEvent>, CommandError> {
    let filter = filter(filter_text)?;
    if filter.limit.is_some() {
        return Ok(Vec::new());
    }

    let expired = gateway.store.kept_expired_versions(filter.clone(), topic.cloned()).await?;
    let mut matches = Vec::from_iter(
        expired.into_iter().map(|(event, is_private)| UnlistedEvent { event, is_private }),
    );

    for PendingReview { event, placement, .. } in gateway.store.held_events().await? {
        if filter.selects(&event)
            && topic.is_none_or(|topic| placement.topics.contains(topic))
            && gateway.store.locate(event.id).await?.is_none()
        {
            matches.push(UnlistedEvent { event, is_private: placement.audience.is_private() });
        }
    }
    Ok(matches)
}

/// Fails when no stored event was ever in the topic.
async fn require_topic(gateway: &Context, topic: &Option<TopicName>) -> Result<(), CommandError> {
    match topic {
        Some(name) if !gateway.store.has_topic(name.clone()).await? => {
            let why = format!("no stored event was ever in the topic {:?}", name.as_str());
            Err(CommandError::unknown(why))
        }
        _ => Ok(()),
    }
}
