//! Imports events from a chunk of a JSONL file.

use futures_util::{StreamExt, stream::FuturesUnordered};

use super::{IngestAccess, Marks};
use crate::{
    admin::api::Imported,
    clock::unix_now,
    pipeline::{
        Audience, Candidate, Ingest, Origin, Outcome, Target,
        refusals::{Cause, Grounds, Subject},
    },
    protocol::{Event, Prefix, Reason, TopicName},
};

/// Events in flight per chunk. As several chunks are imported at the same time, this keeps the ingest threads
/// busy, and still leaves capacity for clients that publish.
const MAX_IN_FLIGHT: usize = 2_048;
/// Refused events that are reported with line number and reason.
const MAX_REPORTED: usize = 10;

/// Imports events, one per line, as if a client had published them: deletions, bans and plugins apply.
/// Without `topics`, the routes choose the topics.
pub(super) async fn import(
    access: &IngestAccess,
    marks: &Marks,
    lines: &str,
    first: u64,
    topics: Option<Vec<TopicName>>,
) -> Imported {
    let (ingest, mut imported) = (&access.ingest, Imported::default());
    let target = topics.map_or(Target::ROUTED, Target::Topics);
    let mut lines = (first..).zip(lines.lines());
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
                    let target = marks.target(line, &event, &target, &access.private);
                    let is_isolated = matches!(&target, Target::Marked(marked) if marked.audience == Audience::Isolated);
                    let candidate = Candidate { event, origin: Origin::Import, target };
                    in_flight.push(submit(ingest, (number, is_isolated), candidate));
                }
                Err(error) => {
                    let grounds = Grounds::malformed(&format!("line {number}: {error}"));
                    ingest.refusals().record(Subject::unparsed(None, &Origin::Import), grounds);
                    imported.refuse(number, format!("invalid: {error}"), MAX_REPORTED);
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
                imported.refuse(number, "blocked: rejected by a plugin".to_owned(), MAX_REPORTED);
            }
            Outcome::Refused(ref reason) | Outcome::Forged(ref reason) => {
                imported.undecided += u64::from(!outcome.is_settled());
                imported.refuse(number, reason.to_string(), MAX_REPORTED);
            }
        }
    }
}

async fn submit<T>(ingest: &Ingest, label: T, candidate: Candidate) -> (T, Outcome) {
    (label, ingest.submit(candidate).await)
}

impl Imported {
    fn refuse(&mut self, line: u64, reason: String, max_lines: usize) {
        self.refused += 1;
        if self.lines.len() < max_lines {
            self.lines.push((line, reason.clone()));
        }
        // The number of different reasons is limited, because plugins can return any text.
        let reason = if self.reasons.len() < 100 || self.reasons.contains_key(&reason) {
            reason
        } else {
            "other reasons".to_owned()
        };
        *self.reasons.entry(reason).or_default() += 1;
    }
}
