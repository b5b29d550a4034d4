//! Compares the events of a topic with those of its neighbors, and says whether they agree.
//!
//! A comparison is costly, so only `topic sync` makes one. `topic show` repeats the last one, but says "in sync"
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
    /// The last one, since the start.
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
    /// Numbers of neighbors.
    pub(super) not_compared: usize,
    /// The [`State`] has changed since.
    outdated: bool,
    #[serde(skip)]
    state: State,
}

/// The last comparison of each joined topic.
pub type Comparisons = Mutex<HashMap<TopicName, Compared>>;

/// The topic's [version](EventReader::version), refused deliveries and neighbors.
type State = (u64, u64, BTreeSet<String>);

fn state(gateway: &Context, topic: &TopicName) -> State {
    let neighbors = status(gateway, topic).into_iter().flat_map(|topic| topic.neighbors);
    let deliveries = gateway.store.budgets().deliveries().into_iter();
    let refused = deliveries.filter(|((name, _), _)| name == topic).map(|(_, all)| all.refused);
    (gateway.store.version(topic), refused.sum(), neighbors.map(|neighbor| neighbor.id).collect())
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
        let (mut tally, others) = gateway.store.explain_missing(topic.clone(), missing).await?;
        let unsent = others.iter().filter(|id| found.unsent.contains(id)).count();
        *tally.entry((DiscardReason::Refused, None)).or_default() += unsent;
        // Followed authors have no window, so a recorded rule is the better reason.
        let mut outside = found.outside_window.len();
        let old =
            gateway.store.explain_missing(topic.clone(), Vec::from_iter(found.outside_window));
        for (cause, events) in old.await?.0 {
            if cause.0 != DiscardReason::EvictedStranger {
                *tally.entry(cause).or_default() += events;
                outside -= events;
            }
        }
        let mut differences = Differences::of(tally);
        let of_others = match progress {
            SyncProgress { over_budget: 1.., .. } => Why::OverBudget,
            SyncProgress { failed_events: 1.., .. } => Why::Failed,
            _ => Why::Pending,
        };
        differences.add(of_others, others.len() - unsent);
        differences.add(Why::MissingThere, found.missing_there.len());
        differences.add(Why::OutsideWindow, outside);
        let (approximate, not_compared) = (found.is_cut, found.not_compared);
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

    pub(super) fn differences_text(&self) -> Option<String> {
        let at_least = if self.approximate { "at least " } else { "" };
        let events = self.differences.text("event differs", "events differ");
        let mut texts = Vec::from_iter(events.map(|text| format!("{at_least}{text}")));
        texts.extend(self.files.differences());
        if texts.is_empty() { None } else { Some(texts.join("; ")) }
    }

    pub(super) fn not_compared_text(&self) -> Option<String> {
        let neighbors = neighbors(Some(self.not_compared).filter(|count| *count > 0)?);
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
        let last = comparison.as_ref().and_then(|last| {
            let is_equal = last.in_sync && !last.outdated;
            let parts = [
                is_equal.then(|| "in sync".to_owned()),
                last.differences_text(),
                last.not_compared_text(),
            ];
            let parts = Vec::from_iter(parts.into_iter().flatten());
            (!parts.is_empty()).then(|| format!("{} ({})", parts.join("; "), ago(Some(last.at))))
        });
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
