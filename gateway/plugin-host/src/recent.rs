//! Keeps the newest verdicts, failures and output of a plugin in memory, for `plugin log`.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{Context, Direction, Origin};
use nostr_gateway_protocol::{Event, kinds};
use nostr_gateway_sys::clock::unix_now;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::package::manifest::{OriginKind, Way};

pub const FAILED: &str = "failed";
pub const OUTPUT: &str = "output";
/// In which a job usually ends.
pub const JOB_TIME: Duration = Duration::from_secs(60);

/// For failures, output and verdicts each, so that a flood of one leaves the others.
const MAX_ENTRIES: usize = 1_000;
const MAX_BYTES: usize = 2 << 20;

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct LogEntry {
    pub at: u64,
    pub action: String,
    /// It had no effect.
    pub shadow: bool,
    pub text: String,
    /// The event and its arrival, as `plugin test` reads them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub case: Option<Value>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct LogPage {
    /// By action, since the gateway's start.
    pub totals: BTreeMap<String, u64>,
    /// The oldest first.
    pub entries: Vec<LogEntry>,
}

#[derive(Clone)]
struct Record {
    number: u64,
    entry: LogEntry,
    /// Parsed only when it is read.
    event: Option<Arc<str>>,
    bytes: usize,
    is_confidential: bool,
}

#[derive(Default)]
pub struct Recent(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each with its bytes.
    rings: [(VecDeque<Record>, usize); 3],
    totals: BTreeMap<&'static str, u64>,
    confidential_until: Option<Instant>,
}

fn is_confidential(event: &Event) -> bool {
    kinds::is_confidential(event.kind)
        || kinds::personal_kind(event).is_some()
        || kinds::deletes_confidential(event)
}

impl Recent {
    /// Announces a call. For this long, output may quote the event.
    pub fn begin_call(&self, event: &Event, time: Duration) {
        if is_confidential(event) {
            let until = &mut self.0.lock().confidential_until;
            *until = (*until).max(Some(Instant::now() + time));
        }
    }

    pub fn add(
        &self,
        action: &'static str,
        text: String,
        shadow: bool,
        about: Option<(&Event, &Context<'_>)>,
    ) {
        let (event, case) =
            about.map(|(event, context)| (event.json().clone(), arrival(context))).unzip();
        let bytes = text.len() + event.as_deref().map_or(0, str::len);
        let entry = LogEntry { at: unix_now(), action: action.to_owned(), shadow, text, case };
        let mut state = self.0.lock();
        // A shadow hides nothing, so each pass over stored events finds them again.
        if shadow
            && action == "hide"
            && state.rings[2].0.iter().any(|known| known.entry.shadow && known.event == event)
        {
            return;
        }
        let is_confidential = about
            .map_or(state.confidential_until > Some(Instant::now()), |(event, _)| {
                is_confidential(event)
            });
        *state.totals.entry(action).or_default() += 1;
        let number = state.totals.values().sum();
        let (ring, used) =
            &mut state.rings[[FAILED, OUTPUT].iter().position(|own| *own == action).unwrap_or(2)];
        *used += bytes;
        while (ring.len() >= MAX_ENTRIES || *used > MAX_BYTES)
            && let Some(oldest) = ring.pop_front()
        {
            *used -= oldest.bytes;
        }
        ring.push_back(Record { number, entry, event, bytes, is_confidential });
    }

    pub fn read(&self, only_failures: bool, limit: usize, with_confidential: bool) -> LogPage {
        let state = self.0.lock();
        let totals =
            state.totals.iter().map(|(action, count)| ((*action).to_owned(), *count)).collect();
        let mut records = Vec::from_iter(state.rings.iter().flat_map(|(ring, _)| ring).cloned());
        drop(state);
        records.retain(|record| {
            (with_confidential || !record.is_confidential)
                && (!only_failures || record.entry.action == FAILED)
        });
        records.sort_by_key(|record| record.number);
        let entries = records.drain(records.len().saturating_sub(limit)..).map(
            |Record { mut entry, event, .. }| {
                if let Some((case, event)) = entry.case.as_mut().zip(event) {
                    case["event"] = serde_json::from_str(&event).unwrap_or_default();
                }
                entry
            },
        );
        LogPage { totals, entries: entries.collect() }
    }
}

fn arrival(Context { direction, origin, topics, received_at }: &Context<'_>) -> Value {
    let from = match (direction, origin) {
        (Direction::ToUpstream(stream), _) => *stream,
        (_, Origin::Upstream { stream, .. }) => &**stream,
        _ => origin.topic().map_or("", |topic| topic.as_str()),
    };
    let mut case = json!({ "direction": Way::from(*direction), "origin": OriginKind::from(*origin), "from": from, "topics": topics, "at": received_at });
    if let Origin::Client { address, viewer, .. } = origin {
        (case["address"], case["authenticated"]) = (json!(address), json!(viewer.keys()));
        let headers = viewer
            .headers()
            .into_iter()
            .flat_map(|of| [("client_origin", &of.origin), ("user_agent", &of.user_agent)]);
        for (name, value) in headers.filter(|(_, value)| value.is_some()) {
            case[name] = json!(value);
        }
    }
    case
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_output_is_bounded_and_leaves_the_failures() {
        for (bytes, kept) in [(1, 1_000), (4_096, 512)] {
            let recent = Recent::default();
            recent.add(FAILED, "why".into(), false, None);
            (0..3_000).for_each(|_| recent.add(OUTPUT, "x".repeat(bytes), false, None));
            let LogPage { totals, entries } = recent.read(false, usize::MAX, false);
            assert_eq!(
                (entries.len(), entries[0].text.as_str(), totals[OUTPUT]),
                (kept + 1, "why", 3_000)
            );
        }
    }
}
