//! Tells why a stream has not sent an event, for `nostr-gateway where`.

use nostr_gateway_pipeline::{Seq, StoreError, StreamRelay, WayOut, context::Referenced};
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

/// How far the log is searched after a stream's cursor. A stream that is further behind shows as a problem anyway.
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
    let id = Reference::Id(event.id);
    let mut verdicts = Vec::new();
    let stored = setup.reader.referenced([id.clone()].into()).await?;
    let [stored] = stored.of(&id) else { return Ok(verdicts) };
    // Such a stream has nothing to do with the event.
    if !config.direction.is_up() && !is_in_topic(config, stored) {
        return Ok(verdicts);
    }
    let dropped = setup.store.dropped(config.name.as_str().into()).await?;
    for url in config.urls.iter().filter_map(|url| normal_url(url)) {
        let choice = PublishSelection::new(config, url.as_str().into(), setup.private.clone());
        let relay = StreamRelay { stream: choice.stream.clone(), url: choice.url.clone() };
        let cursor = setup.store.publish_cursor(relay).await?;
        let status = report.status.relays.iter().find(|relay| relay.down.url == url);
        let up = status.and_then(|relay| relay.up.as_ref());
        // The running stream may be ahead of its saved cursor.
        let reached = up.map(|up| up.cursor).max(cursor.map(|cursor| cursor.seq));
        let dropped = dropped.iter().find(|other| other.id == event.id && *other.url == url);
        // Profiles are sent at any age.
        let is_before_start = !PROFILE_KINDS.contains(&event.kind)
            && cursor
                .is_some_and(|from| stored.seq <= from.started_at && event.created_at < from.since);

        let mut answers = AnswerSelection::new(&choice, &*setup.reader);
        let mut pending_since = None;
        let not_sent = if choice.is_from_relay(&stored.origin) {
            Some("it came from this relay".to_owned())
        } else if let Some(why) = why_not_selected(config, &mut answers, event, stored).await? {
            Some(why)
        } else if let Some(dropped) = dropped {
            Some(dropped.reason.clone())
        } else if stored.is_public() && answers.entry_of(stored).await?.is_none() {
            Some("it is hidden".to_owned())
        } else if is_before_start {
            Some("it was stored before the stream began (--history)".to_owned())
        } else if reached < Some(stored.seq) || is_in_log_after(setup, reached, event).await? {
            // The log has no times. The event has waited no longer than it exists, or than the oldest pending one.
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

fn is_in_topic(config: &UpstreamConfig, stored: &Referenced) -> bool {
    config.topics.iter().any(|topic| stored.placement.topics.contains(topic))
}

/// The rule or setting that keeps a stream from sending an event.
async fn why_not_selected(
    config: &UpstreamConfig,
    answers: &mut AnswerSelection<'_>,
    event: &Event,
    stored: &Referenced,
) -> Result<Option<String>, StoreError> {
    if !config.direction.is_up() {
        return Ok(Some("the stream only receives; sending needs --direction both".to_owned()));
    }
    if let Some(why) = stored.placement.audience.barred_from(WayOut::Relay, event, unix_now()) {
        return Ok(Some(why.to_owned()));
    }
    if !config.topics.is_empty() && !is_in_topic(config, stored) {
        return Ok(Some("it is in none of the stream's topics".to_owned()));
    }
    if stream_filter::belongs_to(&config.filter, event) {
        return Ok(None);
    }
    let why = match answers.relation(event, stored.seq).await? {
        Relation::Unrelated => {
            "it does not match the filter, and answers no event of the stream".to_owned()
        }
        _ if !config.context => {
            "it does not match the filter; answers and profiles need --context".to_owned()
        }
        Relation::OverLimit => format!("the note has {MAX_ANSWERS} earlier answers of this kind"),
        Relation::Context => return Ok(None),
    };
    Ok(Some(why))
}
