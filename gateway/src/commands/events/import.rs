//! Imports events from a chunk of a JSONL file.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::marks::{Destination, KEPT_BACK, Marks};
use crate::{
    app::GatewayCore,
    clock::unix_now,
    commands::{
        Audited, Command, CommandError, Context, Needs,
        preview::{Counter, EventCount},
    },
    pipeline::{
        Audience, Candidate, Origin, Outcome, Target,
        event::refusals::{Cause, Grounds, Subject},
    },
    protocol::{Event, Prefix, PublicKey, Reason, TopicName, kinds, limits::MAX_EVENT_BYTES},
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
/// Topics that are reported as not joined; a file can name any number.
const MAX_NOT_JOINED: usize = 100;

/// Imports events as if a client had published them: deletions, bans and plugins apply.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Import {
    /// One event per line.
    #[serde(default)]
    pub events: String,
    /// The line number of the first event, for messages.
    pub first: u64,
    /// Topics for the events, instead of the public ones of their marks or of routing.
    pub topics: Option<Vec<TopicName>>,
    /// New events count for the budgets. A gateway of an earlier version refuses the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub budget: bool,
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
    /// Events that were hidden where they were exported, and that no relay gets.
    pub kept_back: u64,
    pub not_joined: NotJoined,
    pub refused: u64,
    /// Refused events that may be accepted later, because a plugin or the store failed.
    pub undecided: u64,
    /// Reasons for refusals, and how often each occurred.
    pub reasons: BTreeMap<String, u64>,
    /// The first refusals, with their line numbers.
    pub lines: Vec<(u64, String)>,
    /// The events that are new here, or in a topic.
    pub touched: EventCount,
}

/// Public events that were in topics that this gateway does not have.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct NotJoined {
    pub events: u64,
    pub topics: BTreeMap<String, u64>,
}

impl NotJoined {
    pub fn add(&mut self, events: u64, topics: impl IntoIterator<Item = (String, u64)>) {
        self.events += events;
        for (name, count) in topics {
            if self.topics.len() < MAX_NOT_JOINED || self.topics.contains_key(&name) {
                *self.topics.entry(name).or_default() += count;
            }
        }
    }
}

impl Import {
    /// Saves which events no relay may get, before a stream can see them. Returns their number.
    async fn keep_back(&self, core: &GatewayCore, marks: &Marks) -> Result<u64, CommandError> {
        let mut marked = Vec::new();
        for line in self.events.lines().filter(|line| line.contains(KEPT_BACK)).map(str::trim) {
            if let Ok(event) = Event::parse(line)
                && let Ok(mut to) = marks.read(line, &event, self.topics.as_deref(), &core.routing)
                && !to.kept_back.is_empty()
            {
                // An owner's events are never hidden from clients.
                if core.store.owners().contains(&event.pubkey) {
                    to.kept_back.iter_mut().for_each(|mark| mark.hidden = false);
                }
                marked.push((event.id, to.kept_back));
            }
        }
        Ok(if marked.is_empty() { 0 } else { core.store.keep_back_imported(marked).await? })
    }

    /// Counts the lines that are events, without verifying them.
    pub async fn count(&self, counter: &Counter<'_>) -> Result<EventCount, CommandError> {
        let routing = &counter.core()?.routing;
        let marks = Marks::load(counter, None).await?;
        let mut all = EventCount::default();
        for line in self.events.lines().map(str::trim) {
            if let Ok(event) = Event::parse(line)
                && let Ok(to) = marks.read(line, &event, self.topics.as_deref(), routing)
            {
                all.add(count_one(&event, &to.target, &counter.owners));
            }
        }
        Ok(all)
    }
}

fn count_one(event: &Event, target: &Target, owners: &BTreeSet<PublicKey>) -> EventCount {
    let is_marked = matches!(target, Target::Marked(marked) if marked.audience.is_private());
    EventCount::one(event, owners, is_marked || kinds::is_for_parties_only(event.kind))
}

impl Command for Import {
    const NAME: &str = "import";
    const NEEDS: Needs = Needs::Pipeline;
    /// Plugins may need long for each event; the gateway itself gives up after the same time.
    const TIMEOUT: Duration = Duration::from_secs(3_600);
    type Reply = Imported;

    async fn run(&self, gateway: &Context) -> Result<Imported, CommandError> {
        self.topics.iter().flatten().try_for_each(|name| gateway.require_joined(name))?;
        let marks = Marks::load(gateway, None).await?;
        let owners = gateway.owners().await?;
        let kept_back = self.keep_back(gateway.core()?, &marks).await?;
        Ok(Imported { kept_back, ..import(self, gateway.core()?, &marks, &owners).await })
    }

    fn audit(&self, reply: Option<&Imported>) -> Audited {
        let mut details = json!({ "first_line": self.first, "topics": self.topics });
        if self.budget {
            details["budget"] = true.into();
        }
        if let Some(Imported { added, known, refused, .. }) = reply {
            [details["added"], details["known"], details["refused"]] =
                [added, known, refused].map(|n| json!(n));
        }
        Some((Self::NAME, details))
    }
}

async fn import(
    command: &Import,
    core: &GatewayCore,
    marks: &Marks,
    owners: &BTreeSet<PublicKey>,
) -> Imported {
    let (ingest, mut imported) = (&core.ingest, Imported::default());
    let mut lines = (command.first..).zip(command.events.lines());
    let mut in_flight = FuturesUnordered::new();
    let mut repeats = Repeats::default();
    loop {
        // Lines are parsed on demand, so that the first events are verified before the last are parsed.
        while in_flight.len() < MAX_IN_FLIGHT
            && let Some((number, line)) = lines.next()
        {
            let parsed =
                Event::parse(line.trim()).map_err(|error| error.to_string()).and_then(|event| {
                    let to = marks.read(
                        line.trim(),
                        &event,
                        command.topics.as_deref(),
                        &core.routing,
                    )?;
                    Ok((event, to))
                });
            match parsed {
                _ if line.trim().is_empty() => {}
                Ok((event, _)) if event.is_expired(unix_now()) => {
                    imported.expired += 1;
                    let reason = Reason::invalid("the event has expired (NIP-40)");
                    let grounds = Grounds::unverified(Cause::Retention, reason);
                    ingest.refusals().record(Subject::of(&event, &Origin::Import), grounds);
                }
                Ok((event, Destination { target, former_pool, not_joined, .. })) => {
                    if repeats.is_repeat(number, &event, &target) {
                        continue;
                    }
                    let is_isolated = matches!(&target, Target::Marked(marked) if marked.audience == Audience::Isolated);
                    let count = count_one(&event, &target, owners);
                    let candidate = Candidate { event, origin: Origin::Import, target };
                    in_flight.push(async move {
                        let outcome = if command.budget {
                            ingest.submit_under_budget(candidate, former_pool).await
                        } else {
                            ingest.submit(candidate).await
                        };
                        (number, is_isolated, not_joined, count, outcome)
                    });
                }
                Err(error) => {
                    let grounds = Grounds::malformed(&format!("line {number}: {error}"));
                    ingest.refusals().record(Subject::unparsed(None, &Origin::Import), grounds);
                    imported.refuse(number, format!("invalid: {error}"));
                }
            }
        }
        let Some((number, is_isolated, not_joined, count, outcome)) = in_flight.next().await else {
            break;
        };
        imported.isolated += u64::from(is_isolated && matches!(outcome, Outcome::Stored(_)));
        if !not_joined.is_empty() && outcome.refusal().is_none() {
            imported.not_joined.add(1, not_joined.iter().map(|name| (name.to_string(), 1)));
        }
        if matches!(outcome, Outcome::Stored(_) | Outcome::AddedToTopic(_)) {
            imported.touched.add(count);
        }
        imported.record(number, &outcome);
        repeats.outcomes.insert(number, outcome);
    }
    for (number, first) in &repeats.lines {
        match repeats.outcomes.get(first) {
            Some(Outcome::Stored(_) | Outcome::Ephemeral) | None => imported.known += 1,
            Some(outcome) => imported.record(*number, outcome),
        }
    }
    imported
}

/// Finds the lines that repeat an earlier one. They share its outcome, because the pipeline would process
/// the copies of an event one by one, each with a commit of its own.
#[derive(Default)]
struct Repeats {
    /// The first line with each target, by canonical JSON: a forged copy has the id of the real event.
    first_lines: HashMap<Arc<str>, Vec<(Target, u64)>>,
    /// The outcomes of those lines.
    outcomes: HashMap<u64, Outcome>,
    /// Each repeat, and the line that it repeats.
    lines: Vec<(u64, u64)>,
}

impl Repeats {
    fn is_repeat(&mut self, number: u64, event: &Event, target: &Target) -> bool {
        let earlier = self.first_lines.entry(event.json().clone()).or_default();
        let first = earlier.iter().find(|(other, _)| other == target).map(|(_, line)| *line);
        match first {
            Some(first) => self.lines.push((number, first)),
            None => earlier.push((target.clone(), number)),
        }
        first.is_some()
    }
}

impl Imported {
    fn record(&mut self, line: u64, outcome: &Outcome) {
        match outcome {
            Outcome::Stored(_) | Outcome::Ephemeral => self.added += 1,
            Outcome::AddedToTopic(_) | Outcome::Duplicate => self.known += 1,
            Outcome::Refused(_, reason) if reason.prefix == Prefix::Replaced => self.known += 1,
            Outcome::Shadowed => self.refuse(line, "blocked: rejected by a plugin".to_owned()),
            Outcome::Refused(_, reason) | Outcome::Forged(reason) => {
                self.undecided += u64::from(!outcome.is_settled());
                self.refuse(line, reason.to_string());
            }
        }
    }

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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::test_events::Author;

    #[test]
    fn only_the_same_event_with_the_same_target_is_a_repeat() {
        let event = Author::new(1).sign(1, 1, &[], "true");
        let spaced = Event::parse(&event.json().replace(',', ", ")).unwrap();
        let forged = Event::parse(&event.json().replace("true", "told")).unwrap();
        let mut repeats = Repeats::default();
        assert!(!repeats.is_repeat(1, &forged, &Target::ROUTED));
        assert!(!repeats.is_repeat(2, &event, &Target::ROUTED));
        assert!(!repeats.is_repeat(3, &event, &Target::FETCHED));
        assert!(repeats.is_repeat(4, &spaced, &Target::ROUTED));
        assert_eq!(repeats.lines, [(4, 2)]);
    }
}
