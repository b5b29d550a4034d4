//! Tells why a stream has not sent an event, for `nostr-gateway where`.

use nostr_gateway_pipeline::{Seq, StoreError, StreamRelay, WayOut};
use nostr_gateway_protocol::{
    Event,
    context::{MAX_ANSWERS, PROFILE_KINDS},
    normal_url,
    references::Reference,
    stream_filter,
};
use nostr_gateway_sys::clock::unix_now;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    PublishSelection,
    answers::{AnswerSelection, Relation},
};
use crate::{StreamReport, StreamSetup, UpstreamConfig};

/// What one relay of a stream gets of an event.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamVerdict {
    pub name: String,
    pub url: String,
    /// Why it is not sent. `None` if it is selected, and neither pending nor among the dropped events.
    pub not_sent: Option<String>,
    /// If it waits for its turn: since when, in Unix seconds.
    #[serde(default)]
    pub pending_since: Option<u64>,
}

/// A stream that is this far behind shows as a problem anyway.
const MAX_SEARCHED_ENTRIES: usize = 500;

/// An event has a later log entry than its first if it was shared, or put into a topic, after it was stored.
async fn is_in_log_after(
    setup: &StreamSetup,
    cursor: Option<Seq>,
    event: &Event,
) -> Result<bool, StoreError> {
    let entries = setup.reader.log_after(cursor.unwrap_or(0), MAX_SEARCHED_ENTRIES).await?;
    Ok(entries.iter().any(|entry| entry.event.id == event.id))
}

/// Applies today's rules of a stream to a stored event.
pub async fn explain(
    config: &UpstreamConfig,
    report: &StreamReport,
    setup: &StreamSetup,
    event: &Event,
) -> Result<Vec<StreamVerdict>, StoreError> {
    let (id, mut verdicts) = (Reference::Id(event.id), Vec::new());
    let stored = setup.reader.referenced([id.clone()].into()).await?;
    let [stored] = stored.of(&id) else { return Ok(verdicts) };
    let is_in_topic = config.topics.iter().any(|topic| stored.placement.topics.contains(topic));
    if !config.direction.is_up() && !is_in_topic {
        return Ok(verdicts);
    }
    let dropped = setup.store.dropped(config.name.as_str().into()).await?;
    for url in config.urls.iter().filter_map(|url| normal_url(url)) {
        let choice = PublishSelection::new(config, url.as_str().into(), setup.private.clone());
        let cursor = setup
            .store
            .publish_cursor(StreamRelay { stream: choice.stream.clone(), url: choice.url.clone() })
            .await?;
        let up = report
            .status
            .relays
            .iter()
            .find(|relay| relay.down.url == url)
            .and_then(|relay| relay.up.as_ref());
        let reached = up.map(|up| up.cursor).max(cursor.map(|cursor| cursor.seq));
        let mut answers = AnswerSelection::new(&choice, &*setup.reader);
        let relation = if stream_filter::belongs_to(&config.filter, event) {
            None
        } else {
            Some(answers.relation(event, stored.seq).await?)
        };
        let mut pending_since = None;
        let not_sent = if choice.is_from_relay(&stored.origin) {
            Some("it came from this relay".to_owned())
        } else if !config.direction.is_up() {
            Some("the stream only receives; sending needs --direction both".to_owned())
        } else if let Some(why) =
            stored.placement.audience.barred_from(WayOut::Relay, event, unix_now())
        {
            Some(why.to_owned())
        } else if !is_in_topic && !config.topics.is_empty() {
            Some("it is in none of the stream's topics".to_owned())
        } else if relation == Some(Relation::Unrelated) {
            Some("it does not match the filter, and answers no event of the stream".to_owned())
        } else if relation.is_some() && !config.context {
            Some("it does not match the filter; answers and profiles need --context".to_owned())
        } else if relation == Some(Relation::OverLimit) {
            Some(format!("the note has {MAX_ANSWERS} earlier answers of this kind"))
        } else if let Some(dropped) =
            dropped.iter().find(|other| other.id == event.id && *other.url == url)
        {
            Some(dropped.reason.clone())
        } else if stored.is_public_in(&[]) && answers.entry_of(stored).await?.is_none() {
            Some("it is hidden".to_owned())
        } else if !PROFILE_KINDS.contains(&event.kind)
            && cursor
                .is_some_and(|from| stored.seq <= from.started_at && event.created_at < from.since)
        {
            Some("it was stored before the stream began (--history)".to_owned())
        } else if reached < Some(stored.seq) || is_in_log_after(setup, reached, event).await? {
            // The log has no times. The event has waited no longer than it exists, or than the oldest one.
            let oldest = up.map_or(report.since, |up| unix_now().saturating_sub(up.lag_s));
            pending_since = Some(event.created_at.max(oldest).min(unix_now()));
            let state = up.map_or(json!(report.state), |up| json!(up.state));
            Some(format!("it is pending ({})", state.as_str().unwrap_or_default()))
        } else {
            None
        };
        verdicts.push(StreamVerdict { name: config.name.clone(), url, not_sent, pending_since });
    }
    Ok(verdicts)
}
