//! The command `topic sync`: retries refused events, reconciles with all neighbors, and compares the result.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use clap::Args;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    differences::{Differences, Why},
    files::{ComparedFiles, SyncStep},
    name, status,
    text::left_out,
};
use crate::{
    clock::unix_now,
    commands::{Audited, Command, CommandError, Context, LongCommand, format::ago},
    gossip::{FollowCoverage, SyncProgress},
    page::Role,
    pipeline::{DiscardReason, EventReader, EventWriter},
    plural::pluralize,
    protocol::TopicName,
};

/// How long members may take to answer for followed authors. They go on afterwards.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TopicSync {
    /// The topic's name
    #[arg(value_parser = name)]
    name: TopicName,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Synchronized {
    name: TopicName,
    result: SyncProgress,
    #[serde(default)]
    agreement: Agreement,
}

/// What is known of the differences between this gateway and its neighbors in a topic.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Agreement {
    /// The last one, since the start.
    comparison: Option<Compared>,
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
    in_sync: bool,
    differences: Differences,
    files: ComparedFiles,
    /// Counting stopped at a limit.
    approximate: bool,
    /// Numbers of neighbors.
    not_compared: usize,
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

fn neighbors(count: usize) -> String {
    pluralize(count as u64, "neighbor", "neighbors")
}

impl Compared {
    async fn run(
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

    fn differences_text(&self) -> Option<String> {
        let at_least = if self.approximate { "at least " } else { "" };
        let events = self.differences.text("event differs", "events differ");
        let mut texts = Vec::from_iter(events.map(|text| format!("{at_least}{text}")));
        texts.extend(self.files.differences());
        if texts.is_empty() { None } else { Some(texts.join("; ")) }
    }

    fn not_compared_text(&self) -> Option<String> {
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

    fn left_out_text(&self) -> Option<String> {
        self.left_out.text("event was left out here", "events were left out here")
    }

    fn follows_text(&self) -> Option<String> {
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

impl Synchronized {
    /// Why the reconciliation did not complete.
    fn problems(&self) -> Vec<String> {
        let SyncProgress { finished, failed, over_budget, failed_events, .. } = self.result;
        if !finished {
            return vec!["it was interrupted".to_owned()];
        }
        let mut problems = Vec::new();
        if failed > 0 {
            problems.push(format!("it failed with {}; see the gateway's log", neighbors(failed)));
        }
        if over_budget > 0 && !self.agreement.comparison.as_ref().is_some_and(|last| last.in_sync) {
            problems.push(format!(
                "events were left out with {}, because one side is over its budget or its disk is nearly \
                 full; see `nostr-gateway status`, budget.strangers_bytes and [[topic_budget]]",
                neighbors(over_budget)
            ));
        }
        // A comparison shows whether another copy of a failed event was accepted.
        if self.agreement.comparison.as_ref().is_some_and(|last| {
            last.differences.has(Why::Failed) || last.not_compared > 0 && failed_events > 0
        }) {
            problems.push("`nostr-gateway refused` shows why events failed".to_owned());
        }
        problems
    }

    pub fn has_failed(&self) -> bool {
        !self.problems().is_empty()
            || self.agreement.comparison.as_ref().is_some_and(|last| last.files.has_failed())
    }
}

impl LongCommand for TopicSync {
    type Step = SyncStep;
}

impl Command for TopicSync {
    const NAME: &str = "topic_sync";
    type Reply = Synchronized;

    async fn run(&self, gateway: &Context) -> Result<Synchronized, CommandError> {
        let (gossip, name) = (gateway.gossip()?, status(gateway, &self.name)?.name);
        if let Err(error) = gateway.store.retry_refused(name.clone()).await {
            tracing::warn!(%error, "cannot retry refused events");
        }
        let mut progress = gossip.membership().sync(&name)?;
        gossip.ask_members_now(&name);
        let steps = gateway.begin(self);
        let result = loop {
            let result = progress.borrow_and_update().clone();
            steps.send(SyncStep { events: result.clone(), files_left: None }).await;
            if progress.changed().await.is_err() {
                break result;
            }
        };
        let deadline = Instant::now() + MEMBERS_TIMEOUT;
        while gossip.follow_coverage(&name).is_some_and(|members| members.pending > 0)
            && Instant::now() < deadline
        {
            sleep(POLL_INTERVAL).await;
        }
        let mut compared = Compared::run(gateway, &name, &result).await?;
        // What one neighbor has brought, or has made obsolete, may not have reached the others yet.
        let may_pass = [Why::MissingThere, Why::Obsolete, Why::Pending];
        if result.fetched + result.offered > 0
            && result.failed + result.over_budget == 0
            && may_pass.into_iter().any(|why| compared.differences.has(why))
        {
            let _ = gossip.membership().sync(&name)?.wait_for(|again| again.finished).await;
            compared = Compared::run(gateway, &name, &result).await?;
        }
        if gateway.private.contains(&name) {
            compared.files = ComparedFiles::run(gateway, &name, &result, &steps).await?;
            compared.in_sync &= compared.files.differences().is_empty();
        }
        let comparisons = &gateway.running()?.comparisons;
        comparisons.lock().retain(|topic, _| gossip.topic(topic).is_some());
        comparisons.lock().insert(name.clone(), compared);
        Ok(Synchronized { agreement: Agreement::of(gateway, &name).await?, name, result })
    }

    fn audit(&self, _: Option<&Synchronized>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, reply: &Synchronized) -> String {
        let Synchronized { name, result, agreement } = reply;
        let last = agreement.comparison.clone().unwrap_or_default();
        let gossip_only = (result.gossip_only > 0).then(|| {
            pluralize(result.gossip_only as u64, "neighbor only gossips", "neighbors only gossip")
                + " and cannot be synchronized"
        });
        let reasons = Vec::from_iter(last.differences_text().into_iter().chain(reply.problems()));
        let mut not_compared = last.not_compared_text();
        let verdict = if !reasons.is_empty() {
            format!("is not in sync: {}", reasons.join("; "))
        } else if result.compared == 0 {
            let why = gossip_only.map(|why| format!(": {why}")).unwrap_or_default();
            return format!("{name} has no neighbors to synchronize with{why}\n");
        } else if last.in_sync {
            "is in sync".to_owned()
        } else {
            format!(
                "was synchronized, but {}",
                not_compared.take().unwrap_or("not compared".into())
            )
        };
        let notes = [
            not_compared,
            agreement
                .left_out_text()
                .filter(|_| last.not_compared > 0 && last.differences.0.is_empty()),
            last.files.elsewhere_text(),
            result.since.map(left_out),
            agreement.follows_text(),
            gossip_only,
        ];
        let parts = Vec::from_iter([verdict].into_iter().chain(notes.into_iter().flatten()));
        format!("{name} {}\n", parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn verdict(mut result: Value, comparison: Value) -> (String, bool) {
        (result["finished"], result["compared"]) = (json!(true), json!(1));
        let reply =
            json!({ "name": "t", "result": result, "agreement": { "comparison": comparison } });
        let reply: Synchronized = serde_json::from_value(reply).unwrap();
        (TopicSync { name: reply.name.clone() }.text(&reply), reply.has_failed())
    }

    #[test]
    fn a_budget_fails_a_synchronization_and_the_window_does_not() {
        let equal = json!({ "in_sync": true });
        assert_eq!(verdict(json!({}), equal.clone()), ("t is in sync\n".into(), false));
        let (window, fails) = verdict(json!({ "since": unix_now() - 30 * 86_400 }), equal);
        assert!(
            !fails && window.contains("30 d 0 h are left out (budget.history_days"),
            "{window}"
        );
        let (budget, fails) = verdict(json!({ "over_budget": 1 }), json!({}));
        assert!(budget.starts_with("t is not in sync: events were left out with 1 neighbor"));
        assert!(fails && budget.contains("budget.strangers_bytes"), "{budget}");
    }

    #[test]
    fn an_older_neighbor_is_not_compared_and_its_failed_events_fail_the_command() {
        let text = "t was synchronized, but not compared with 1 neighbor (an older version, or no answer)\n";
        assert_eq!(verdict(json!({}), json!({ "not_compared": 1 })), (text.into(), false));
        assert!(verdict(json!({ "failed_events": 1 }), json!({ "not_compared": 1 })).1);
        assert!(!verdict(json!({ "failed_events": 1 }), json!({ "in_sync": true })).1);
    }
}
