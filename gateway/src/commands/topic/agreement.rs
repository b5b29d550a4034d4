//! Compares the events of a topic with those of its neighbors, and says whether they agree.
//!
//! A comparison is costly, so only `topic sync` makes one. `topic show` prints the last result, but says "in sync"
//! only while nothing has changed since.

use std::collections::{BTreeSet, HashMap};

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    differences::{Differences, Why},
    files::ComparedFiles,
    status,
};
use crate::{
    clock::unix_now,
    commands::{CommandError, Context, format::ago},
    gossip::{FollowCoverage, SyncProgress},
    pipeline::{DiscardReason, EventReader, EventWriter},
    plural::pluralize,
    protocol::TopicName,
};

/// What is known of the differences between this gateway and its neighbors in a topic.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Agreement {
    /// The last comparison since the gateway's start.
    pub(super) comparison: Option<Compared>,
    /// What this gateway has seen and does not store, whether or not a neighbor still has it.
    left_out: Differences,
    follows: Option<FollowCoverage>,
    /// All of this in sentences, which the page shows too.
    pub summary: Vec<String>,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Compared {
    /// Unix seconds.
    at: u64,
    /// The stored events were equal to those of each neighbor, and no file was missing.
    pub(super) in_sync: bool,
    pub(super) differences: Differences,
    pub(super) files: ComparedFiles,
    /// Counting stopped at a limit.
    approximate: bool,
    /// The number of neighbors that could not be compared.
    pub(super) not_compared: usize,
    /// The [`State`] has changed since.
    outdated: bool,
    #[serde(skip)]
    state: State,
}

/// The last comparison of each joined topic.
pub type Comparisons = Mutex<HashMap<TopicName, Compared>>;

/// A comparison holds as long as none of this changes.
#[derive(Clone, Default, PartialEq, Eq)]
struct State {
    /// See [`EventReader::version`].
    version: u64,
    refused_deliveries: u64,
    neighbors: BTreeSet<String>,
}

fn state(gateway: &Context, topic: &TopicName) -> State {
    let neighbors = status(gateway, topic).into_iter().flat_map(|topic| topic.neighbors);
    let deliveries = gateway.store.budgets().deliveries().into_iter();
    let refused = deliveries.filter(|((name, _), _)| name == topic).map(|(_, all)| all.refused);
    State {
        version: gateway.store.version(topic),
        refused_deliveries: refused.sum(),
        neighbors: neighbors.map(|neighbor| neighbor.id).collect(),
    }
}

pub(super) fn neighbors(count: usize) -> String {
    pluralize(count as u64, "neighbor", "neighbors")
}

impl Compared {
    pub(super) async fn run(
        gateway: &Context,
        topic: &TopicName,
        progress: &SyncProgress,
    ) -> Result<Self, CommandError> {
        let state = state(gateway, topic);
        let found = gateway.gossip()?.membership().compare(topic).await;
        let missing = Vec::from_iter(found.missing_here);
        let (mut tally, unexplained) =
            gateway.store.explain_missing(topic.clone(), missing).await?;
        let unsent = unexplained.iter().filter(|id| found.unsent.contains(id)).count();
        *tally.entry((DiscardReason::Refused, None)).or_default() += unsent;
        // The events of followed authors are fetched at any age. So if an old event is missing for a recorded cause,
        // that cause is reported instead of the event being outside the sync window.
        let old = Vec::from_iter(found.outside_window);
        let mut outside = old.len();
        let (causes, _) = gateway.store.explain_missing(topic.clone(), old).await?;
        for ((reason, plugin), events) in causes {
            if reason != DiscardReason::EvictedStranger {
                *tally.entry((reason, plugin)).or_default() += events;
                outside -= events;
            }
        }
        let mut differences = Differences::of(tally);
        let likely_cause = match progress {
            SyncProgress { over_budget: 1.., .. } => Why::OverBudget,
            SyncProgress { failed_events: 1.., .. } => Why::Failed,
            _ => Why::Pending,
        };
        differences.add(likely_cause, unexplained.len() - unsent);
        differences.add(Why::MissingThere, found.missing_there.len());
        differences.add(Why::OutsideWindow, outside);
        let approximate = found.is_cut;
        let not_compared = found.not_compared;
        let in_sync = differences.0.is_empty() && found.compared > 0 && not_compared == 0;
        Ok(Self {
            at: unix_now(),
            in_sync,
            differences,
            files: ComparedFiles::default(),
            approximate,
            not_compared,
            outdated: false,
            state,
        })
    }

    /// The result and its age in one line; `None` if it says nothing about the present.
    fn summary(&self) -> Option<String> {
        let mut parts = Vec::new();
        if self.in_sync && !self.outdated {
            parts.push("in sync".to_owned());
        }
        parts.extend(self.differences_text());
        parts.extend(self.not_compared_text());
        if parts.is_empty() {
            return None;
        }
        Some(format!("{} ({})", parts.join("; "), ago(Some(self.at))))
    }

    pub(super) fn differences_text(&self) -> Option<String> {
        let at_least = if self.approximate { "at least " } else { "" };
        let events = self.differences.text("event differs", "events differ");
        let mut texts = Vec::from_iter(events.map(|text| format!("{at_least}{text}")));
        texts.extend(self.files.differences());
        if texts.is_empty() { None } else { Some(texts.join("; ")) }
    }

    pub(super) fn not_compared_text(&self) -> Option<String> {
        if self.not_compared == 0 {
            return None;
        }
        let neighbors = neighbors(self.not_compared);
        Some(format!("not compared with {neighbors} (an older version, or no answer)"))
    }
}

impl Agreement {
    pub async fn of(gateway: &Context, topic: &TopicName) -> Result<Self, CommandError> {
        let comparison = gateway.running()?.comparisons.lock().get(topic).cloned();
        let files = &gateway.running()?.files;
        let comparison = comparison.map(|last| {
            let has_other_files = last.files.here.present != files.in_topic(topic).present;
            Compared { outdated: last.state != state(gateway, topic) || has_other_files, ..last }
        });
        let mut left_out = Differences::of(gateway.store.tally_discarded(topic).await?);
        left_out.0.retain(|one| one.why != Why::Obsolete);
        let last = comparison.as_ref().and_then(Compared::summary);
        let follows = gateway.gossip()?.follow_coverage(topic);
        let mut this = Self { comparison, left_out, follows, summary: Vec::new() };
        let last = last.unwrap_or_else(|| "not compared".to_owned());
        let lines = [Some(last), this.left_out_text(), this.follows_text()];
        this.summary = lines.into_iter().flatten().collect();
        Ok(this)
    }

    pub(super) fn left_out_text(&self) -> Option<String> {
        self.left_out.text("event was left out here", "events were left out here")
    }

    pub(super) fn follows_text(&self) -> Option<String> {
        let coverage = self.follows.as_ref().filter(|coverage| !coverage.is_complete())?;
        let counts = [
            (coverage.answered, "answered"),
            (coverage.pending, "pending"),
            (coverage.failed, "could not be asked"),
            (coverage.over_limit, "beyond the limit"),
            (coverage.neighbors_unknown, "named no further members"),
        ];
        let counts = counts.into_iter().filter(|(count, _)| *count > 0);
        let counts = Vec::from_iter(counts.map(|(count, what)| format!("{count} {what}")));
        let why = match counts.as_slice() {
            _ if coverage.is_off => "sync.ask_neighbors is off",
            [] => "no member was asked",
            _ => &format!("members: {}", counts.join(", ")),
        };
        Some(format!("the history of followed authors may be incomplete ({why})"))
    }
}
