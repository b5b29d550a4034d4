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

pub use delete::{Delete, NO_WORDS};
pub use export::Export;
pub use import::{IMPORT_LINE, IMPORT_PART, Import, Imported};
pub use scan::Scan;
pub use share::Share;

use super::{CommandError, Context, Entry, entry, key_or_peer::peer_id};
use crate::{
    pipeline::PendingReview,
    protocol::{EventId, Filter, TopicName},
};

pub const ALL: &[Entry] = &[
    entry::<Import>(
        "`events`: one per line, `first`: number of the first line [`topics`, `budget`: true]",
    ),
    entry::<Export>("[`filter`: JSON as a string, `topic`]"),
    entry::<Scan>(
        "`filter`: JSON as a string [`topic`, `count`: true, with it `peer` or `waiting`: true]",
    ),
    entry::<Delete>("`filter`: JSON as a string [`topic`, `peer`]"),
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
    position: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    of: Option<u64>,
}

pub fn filter(text: &str) -> Result<Filter, CommandError> {
    // cmd.exe and Windows PowerShell do not pass them on.
    let hint = if cfg!(windows) && text.contains(':') && !text.contains('"') {
        r#"; the shell removed its quotation marks: write "{\"kinds\":[1]}" in cmd, or '{\"kinds\":[1]}' in PowerShell 5"#
    } else {
        ""
    };
    Filter::from_text(text)
        .map_err(|error| CommandError::invalid(format!("the filter: {error}{hint}")))
}

/// The beginning of a filter, for the audit file.
pub(super) fn shortened(filter: &str) -> &str {
    &filter[..filter.floor_char_boundary(16 << 10)]
}

pub(super) fn event_id(text: &str) -> Result<EventId, CommandError> {
    let why = "not an event id; write 64 hex digits, note1… or nevent1…";
    EventId::from_text(text).ok_or_else(|| CommandError::invalid(why))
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

/// The matching events that are held for review or a job, and are not stored. A `limit` selects among stored events only.
async fn waiting(
    gateway: &Context,
    filter_text: &str,
    topic: Option<&TopicName>,
) -> Result<Vec<EventId>, CommandError> {
    let (filter, mut ids) = (filter(filter_text)?, Vec::new());
    for PendingReview { event, placement, .. } in gateway.store.held_events().await? {
        if filter.limit.is_none()
            && filter.matches(&event)
            && topic.is_none_or(|topic| placement.topics.contains(topic))
            && gateway.store.locate(event.id).await?.is_none()
        {
            ids.push(event.id);
        }
    }
    Ok(ids)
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
