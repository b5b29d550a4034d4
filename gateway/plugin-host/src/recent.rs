//! Keeps the newest verdicts, failures and output of a plugin in memory, for `plugin log`.
//!
//! The page shows this log too, but may not read direct messages. So an entry is marked as confidential if it is
//! about such an event, or may quote one.

use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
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

/// The time in which a job usually ends.
pub const JOB_TIME: Duration = Duration::from_secs(60);

/// Applies to failures, output and verdicts separately, so that a flood of one type does not evict the other types.
const MAX_ENTRIES: usize = 1_000;
const MAX_BYTES: usize = 2 << 20;

/// What a plugin has done.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum LogAction {
    Failed,
    Hide,
    Hold,
    Keep,
    NarrowQuery,
    Output,
    Reject,
    RejectQuery,
    RejectVisit,
    Release,
    Rotate,
    Route,
    ShadowReject,
}

/// Writes the name that JSON has.
impl fmt::Display for LogAction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// Selects entries of the log.
#[derive(Clone, Copy)]
pub struct LogSelection {
    pub only_failures: bool,
    /// Also the entries about direct messages and personal kinds.
    pub with_confidential: bool,
    /// Only this many of the newest.
    pub limit: usize,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct LogEntry {
    pub at: u64,
    pub action: LogAction,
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
    /// Orders the records of all buffers.
    number: u64,
    at: u64,
    action: LogAction,
    shadow: bool,
    text: Box<str>,
    case: Option<Case>,
    is_confidential: bool,
}

/// An event and its arrival. Both stay JSON text until the log is read, because that takes a fraction of the memory.
#[derive(Clone)]
struct Case {
    event: Arc<str>,
    arrival: Box<str>,
}

impl Case {
    fn parse(&self) -> Value {
        let mut case: Value = serde_json::from_str(&self.arrival).unwrap_or_default();
        case["event"] = serde_json::from_str(&self.event).unwrap_or_default();
        case
    }
}

impl Record {
    fn event(&self) -> Option<&str> {
        self.case.as_ref().map(|case| &*case.event)
    }

    fn bytes(&self) -> usize {
        self.text.len() + self.case.as_ref().map_or(0, |case| case.event.len() + case.arrival.len())
    }

    fn into_entry(self) -> LogEntry {
        LogEntry {
            at: self.at,
            action: self.action,
            shadow: self.shadow,
            text: self.text.into(),
            case: self.case.as_ref().map(Case::parse),
        }
    }
}

#[derive(Default)]
pub struct Recent(Mutex<State>);

#[derive(Default)]
struct State {
    failures: RingBuffer,
    output: RingBuffer,
    verdicts: RingBuffer,
    totals: BTreeMap<LogAction, u64>,
    /// Until this time, the plugin may be working on a confidential event.
    confidential_until: Option<Instant>,
}

#[derive(Default)]
struct RingBuffer {
    records: VecDeque<Record>,
    bytes: usize,
}

impl RingBuffer {
    fn push(&mut self, record: Record) {
        self.bytes += record.bytes();
        while (self.records.len() >= MAX_ENTRIES || self.bytes > MAX_BYTES)
            && let Some(oldest) = self.records.pop_front()
        {
            self.bytes -= oldest.bytes();
        }
        self.records.push_back(record);
    }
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

    /// Records a failure or a line of output that belongs to no event.
    pub fn add_text(&self, action: LogAction, text: String) {
        let shadow = false;
        self.add(action, text, shadow, None);
    }

    /// Records an action. With `shadow`, it had no effect.
    pub fn add(
        &self,
        action: LogAction,
        text: String,
        shadow: bool,
        about: Option<(&Event, &Context<'_>)>,
    ) {
        let event = about.map(|(event, _)| &**event.json());
        let case = about.map(|(event, context)| Case {
            event: event.json().clone(),
            arrival: arrival(context).to_string().into(),
        });
        let mut state = self.0.lock();
        // A shadow hides nothing, so each pass over stored events finds them again.
        let is_same = |known: &Record| known.shadow && known.event() == event;
        if shadow && action == LogAction::Hide && state.verdicts.records.iter().any(is_same) {
            return;
        }
        let is_confidential = match about {
            Some((event, _)) => is_confidential(event),
            None => state.confidential_until.is_some_and(|until| Instant::now() < until),
        };
        *state.totals.entry(action).or_default() += 1;
        let number = state.totals.values().sum();
        let buffer = match action {
            LogAction::Failed => &mut state.failures,
            LogAction::Output => &mut state.output,
            _ => &mut state.verdicts,
        };
        let text = text.into();
        buffer.push(Record { number, at: unix_now(), action, shadow, text, case, is_confidential });
    }

    /// A position for [`Self::output_after`].
    pub fn position(&self) -> u64 {
        self.0.lock().totals.values().sum()
    }

    /// The first lines of output after a position.
    pub fn output_after(&self, position: u64, max_lines: usize) -> Vec<String> {
        let state = self.0.lock();
        let later = state.output.records.iter().filter(|record| record.number > position);
        later.take(max_lines).map(|record| record.text.to_string()).collect()
    }

    pub fn read(&self, selection: LogSelection) -> LogPage {
        let state = self.0.lock();
        let totals =
            state.totals.iter().map(|(action, count)| (action.to_string(), *count)).collect();
        let mut records = Vec::from(state.failures.records.clone());
        if !selection.only_failures {
            records.extend(state.output.records.iter().cloned());
            records.extend(state.verdicts.records.iter().cloned());
        }
        drop(state);
        records.retain(|record| selection.with_confidential || !record.is_confidential);
        records.sort_by_key(|record| record.number);
        let newest = records.split_off(records.len().saturating_sub(selection.limit));
        LogPage { totals, entries: newest.into_iter().map(Record::into_entry).collect() }
    }
}

/// Describes how an event has arrived, in the format of `plugin test`.
fn arrival(Context { direction, origin, topics, received_at }: &Context<'_>) -> Value {
    let from = match (direction, origin) {
        (Direction::ToUpstream(stream), _) => *stream,
        (_, Origin::Upstream { stream, .. }) => &**stream,
        _ => origin.topic().map_or("", |topic| topic.as_str()),
    };
    let mut case = json!({
        "direction": Way::from(*direction),
        "origin": OriginKind::from(*origin),
        "from": from,
        "topics": topics,
        "at": received_at,
    });
    if let Origin::Client { address, viewer, .. } = origin {
        case["address"] = json!(address);
        case["authenticated"] = json!(viewer.keys());
        if let Some(headers) = viewer.headers() {
            if let Some(origin) = &headers.origin {
                case["client_origin"] = json!(origin);
            }
            if let Some(user_agent) = &headers.user_agent {
                case["user_agent"] = json!(user_agent);
            }
        }
    }
    case
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    #[test]
    fn a_flood_of_output_is_bounded_and_leaves_the_failures() {
        for (bytes, kept) in [(1, 1_000), (4_096, 512)] {
            let recent = Recent::default();
            recent.add_text(LogAction::Failed, "why".into());
            (0..3_000).for_each(|_| recent.add_text(LogAction::Output, "x".repeat(bytes)));
            let LogPage { totals, entries } = recent.read(LogSelection {
                only_failures: false,
                with_confidential: false,
                limit: usize::MAX,
            });
            assert_eq!(
                (entries.len(), entries[0].text.as_str(), totals["output"]),
                (kept + 1, "why", 3_000)
            );
        }
    }

    const FOR_OPERATOR: LogSelection =
        LogSelection { only_failures: false, with_confidential: true, limit: usize::MAX };
    const FOR_PAGE: LogSelection = LogSelection { with_confidential: false, ..FOR_OPERATOR };

    fn texts(recent: &Recent, selection: LogSelection) -> Vec<String> {
        recent.read(selection).entries.into_iter().map(|entry| entry.text).collect()
    }

    #[test]
    fn verdicts_about_messages_their_deletions_and_drafts_are_confidential() {
        let recent = Recent::default();
        let context = Context {
            direction: Direction::In,
            origin: &Origin::Import,
            topics: &[],
            received_at: 1,
        };
        for (kind, text) in [(1, "note"), (4, "message"), (5, "deletion"), (30_024, "draft")] {
            let event = Author::new(1).sign(1, kind, &[&["k", "4"]], "");
            recent.add(LogAction::Reject, text.into(), false, Some((&event, &context)));
        }
        assert_eq!(texts(&recent, FOR_PAGE), ["note"]);
        assert_eq!(texts(&recent, FOR_OPERATOR), ["note", "message", "deletion", "draft"]);
    }

    #[test]
    fn output_is_confidential_while_a_call_may_quote_a_message() {
        let recent = Recent::default();
        for (kind, time, text) in [
            (1, JOB_TIME, "during a note"),
            (4, Duration::ZERO, "after a message"),
            (4, JOB_TIME, "during a message"),
            (4, Duration::ZERO, "after a shorter call in between"),
        ] {
            recent.begin_call(&Author::new(1).sign(1, kind, &[], ""), time);
            recent.add_text(LogAction::Output, text.into());
        }
        assert_eq!(texts(&recent, FOR_PAGE), ["during a note", "after a message"]);
        assert_eq!(texts(&recent, FOR_OPERATOR).len(), 4);
    }

    #[test]
    fn actions_have_their_released_names_in_json_and_text() {
        for (action, name) in [
            (LogAction::Failed, "failed"),
            (LogAction::Hide, "hide"),
            (LogAction::Hold, "hold"),
            (LogAction::NarrowQuery, "narrow-query"),
            (LogAction::Output, "output"),
            (LogAction::Reject, "reject"),
            (LogAction::RejectQuery, "reject-query"),
            (LogAction::Release, "release"),
            (LogAction::Route, "route"),
            (LogAction::ShadowReject, "shadow-reject"),
        ] {
            assert_eq!(json!(action), name);
            assert_eq!(action.to_string(), name);
        }
    }
}
