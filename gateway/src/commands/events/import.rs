//! Imports events from a chunk of a JSONL file.

use std::{collections::BTreeMap, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::marks::Marks;
use crate::{
    app::GatewayCore,
    clock::unix_now,
    commands::{Audited, Command, CommandError, Context, Needs},
    pipeline::{
        Audience, Candidate, Ingest, Origin, Outcome, Target,
        refusals::{Cause, Grounds, Subject},
    },
    protocol::{Event, Prefix, Reason, TopicName, limits::MAX_EVENT_BYTES},
};

/// Maximum event JSON per command, in bytes, unless a single event is longer.
pub const IMPORT_PART: usize = 1 << 20;
/// Maximum length of an event, in bytes. Escapes can make it longer than its canonical form.
pub const IMPORT_LINE: usize = 2 * MAX_EVENT_BYTES;
/// Events in flight per chunk. As several chunks are imported at the same time, this keeps the ingest threads
/// busy, and still leaves capacity for clients that publish.
const MAX_IN_FLIGHT: usize = 2_048;
/// Refused events that are reported with line number and reason.
const MAX_REPORTED: usize = 10;

/// Imports events as if a client had published them: deletions, bans and plugins apply.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Import {
    /// One event per line.
    #[serde(default)]
    pub events: String,
    /// The line number of the first event, for messages.
    pub first: u64,
    /// Topics for the events, instead of those that routing assigns.
    pub topics: Option<Vec<TopicName>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Imported {
    /// New events, including ephemeral ones that were delivered.
    pub added: u64,
    /// Stored already, or replaced by a newer version.
    pub known: u64,
    pub expired: u64,
    /// New events of private topics that this gateway does not have.
    pub isolated: u64,
    pub refused: u64,
    /// Refused events that may be accepted later, because a plugin or the store failed.
    pub undecided: u64,
    /// Reasons for refusals, and how often each occurred.
    pub reasons: BTreeMap<String, u64>,
    /// The first refusals, with their line numbers.
    pub lines: Vec<(u64, String)>,
}

impl Command for Import {
    const NAME: &str = "import";
    const NEEDS: Needs = Needs::Pipeline;
    /// Plugins may need long for each event; the gateway itself gives up after the same time.
    const TIMEOUT: Duration = Duration::from_secs(3_600);
    type Reply = Imported;

    async fn run(&self, gateway: &Context) -> Result<Imported, CommandError> {
        self.topics.iter().flatten().try_for_each(|name| gateway.require_joined(name))?;
        Ok(import(self, gateway.core()?, &Marks::load(gateway).await?).await)
    }

    fn audit(&self, reply: Option<&Imported>) -> Audited {
        let mut details = json!({ "first_line": self.first, "topics": self.topics });
        if let Some(Imported { added, known, refused, .. }) = reply {
            [details["added"], details["known"], details["refused"]] =
                [added, known, refused].map(|n| json!(n));
        }
        Some((Self::NAME, details))
    }
}

async fn import(command: &Import, core: &GatewayCore, marks: &Marks) -> Imported {
    let (ingest, mut imported) = (&core.ingest, Imported::default());
    let target = command.topics.clone().map_or(Target::ROUTED, Target::Topics);
    let mut lines = (command.first..).zip(command.events.lines());
    let mut in_flight = FuturesUnordered::new();
    loop {
        // Lines are parsed on demand, so that the first events are verified before the last are parsed.
        while in_flight.len() < MAX_IN_FLIGHT
            && let Some((number, line)) = lines.next()
        {
            match Event::parse(line.trim()) {
                _ if line.trim().is_empty() => {}
                Ok(event) if event.is_expired(unix_now()) => {
                    imported.expired += 1;
                    let reason = Reason::invalid("the event has expired (NIP-40)");
                    let grounds = Grounds::unverified(Cause::Retention, reason);
                    ingest.refusals().record(Subject::of(&event, &Origin::Import), grounds);
                }
                Ok(event) => {
                    let target = marks.target(line, &event, &target, &core.private);
                    let is_isolated = matches!(&target, Target::Marked(marked) if marked.audience == Audience::Isolated);
                    let candidate = Candidate { event, origin: Origin::Import, target };
                    in_flight.push(submit(ingest, (number, is_isolated), candidate));
                }
                Err(error) => {
                    let grounds = Grounds::malformed(&format!("line {number}: {error}"));
                    ingest.refusals().record(Subject::unparsed(None, &Origin::Import), grounds);
                    imported.refuse(number, format!("invalid: {error}"));
                }
            }
        }
        let Some(((number, is_isolated), outcome)) = in_flight.next().await else {
            return imported;
        };
        imported.isolated += u64::from(is_isolated && matches!(outcome, Outcome::Stored(_)));
        match outcome {
            Outcome::Stored(_) | Outcome::Ephemeral => imported.added += 1,
            Outcome::AddedToTopic(_) | Outcome::Duplicate => imported.known += 1,
            Outcome::Refused(reason) if reason.prefix == Prefix::Replaced => imported.known += 1,
            Outcome::Shadowed => {
                imported.refuse(number, "blocked: rejected by a plugin".to_owned());
            }
            Outcome::Refused(ref reason) | Outcome::Forged(ref reason) => {
                imported.undecided += u64::from(!outcome.is_settled());
                imported.refuse(number, reason.to_string());
            }
        }
    }
}

async fn submit<T>(ingest: &Ingest, label: T, candidate: Candidate) -> (T, Outcome) {
    (label, ingest.submit(candidate).await)
}

impl Imported {
    fn refuse(&mut self, line: u64, reason: String) {
        self.refused += 1;
        if self.lines.len() < MAX_REPORTED {
            self.lines.push((line, reason.clone()));
        }
        self.count(reason, 1);
    }

    /// The number of different reasons is limited, because plugins can return any text.
    pub fn count(&mut self, reason: String, times: u64) {
        let reason = if self.reasons.len() < 100 || self.reasons.contains_key(&reason) {
            reason
        } else {
            "other reasons".to_owned()
        };
        *self.reasons.entry(reason).or_default() += times;
    }
}
