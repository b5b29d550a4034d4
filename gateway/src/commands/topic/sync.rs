//! The command `topic sync`: retries refused events, reconciles with all neighbors, and compares the result.

use std::time::Duration;

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::{
    agreement::{Agreement, Compared, neighbors},
    differences::Why,
    files::{ComparedFiles, SyncStep},
    name, status,
    text::left_out,
};
use crate::{
    commands::{Audited, Command, CommandError, Context, LongCommand},
    gossip::SyncProgress,
    page::Role,
    plural::pluralize,
    protocol::TopicName,
};

/// How long the command waits for members to deliver events of followed authors. The fetching continues afterwards.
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
        let comparison = self.agreement.comparison.as_ref();
        if over_budget > 0 && !comparison.is_some_and(|last| last.in_sync) {
            problems.push(format!(
                "events were left out with {}, because one side is over its budget or its disk is nearly \
                 full; see `nostr-gateway status`, budget.strangers_bytes and [[topic_budget]]",
                neighbors(over_budget)
            ));
        }
        // A comparison shows whether another copy of a failed event was accepted.
        if let Some(last) = comparison
            && (last.differences.has(Why::Failed) || (last.not_compared > 0 && failed_events > 0))
        {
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
        let gossip = gateway.gossip()?;
        let name = status(gateway, &self.name)?.name;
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
        let transient = [Why::MissingThere, Why::Obsolete, Why::Pending];
        if result.fetched + result.offered > 0
            && result.failed + result.over_budget == 0
            && transient.into_iter().any(|why| compared.differences.has(why))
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
        let gossip_only = if result.gossip_only > 0 {
            let neighbors = pluralize(
                result.gossip_only as u64,
                "neighbor only gossips",
                "neighbors only gossip",
            );
            Some(neighbors + " and cannot be synchronized")
        } else {
            None
        };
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
        let mut parts = vec![verdict];
        parts.extend(not_compared);
        // Without a comparison, what this gateway has left out is the only sign of a difference.
        if last.not_compared > 0 && last.differences.0.is_empty() {
            parts.extend(agreement.left_out_text());
        }
        parts.extend(last.files.elsewhere_text());
        parts.extend(result.since.map(left_out));
        parts.extend(agreement.follows_text());
        parts.extend(gossip_only);
        format!("{name} {}\n", parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::clock::unix_now;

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
