//! Says how many events of a topic differ from those of its neighbors, and why.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{pipeline::DiscardReason, plural::pluralize, store::Tally};

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Why {
    Failed,
    Refused,
    OverBudget,
    Removed,
    /// Deleted or replaced here.
    Obsolete,
    /// New, or not fetched for another temporary reason.
    Pending,
    /// Stored here, but not by a neighbor. Neighbors do not tell why.
    MissingThere,
    OutsideWindow,
}

/// What has refused an event. The command `refused` prints the same names.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
enum RefusingRule {
    Ban,
    Limit,
    Plugin,
    Review,
}

/// The events that differ for one cause.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    pub why: Why,
    /// Only for refused and failed events.
    rule: Option<RefusingRule>,
    plugin: Option<String>,
    events: usize,
}

/// Sorted, with each cause once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Differences(pub Vec<Difference>);

impl Differences {
    pub fn of(tally: Tally) -> Self {
        let mut all = Self::default();
        for ((reason, plugin), events) in tally {
            use DiscardReason::*;
            let (why, rule) = match reason {
                Failed => (Why::Failed, Some(RefusingRule::Plugin)),
                Rejected | RateLimited => (Why::Refused, Some(RefusingRule::Plugin)),
                Held => (Why::Refused, Some(RefusingRule::Review)),
                Banned => (Why::Refused, Some(RefusingRule::Ban)),
                // The gateway's own checks refuse, whereas plugins reject.
                Refused => (Why::Refused, Some(RefusingRule::Limit)),
                Evicted | EvictedStranger => (Why::OverBudget, None),
                Removed => (Why::Removed, None),
                Superseded | Deleted | Vanished => (Why::Obsolete, None),
            };
            all.insert(Difference { why, rule, plugin, events });
        }
        all
    }

    pub fn add(&mut self, why: Why, events: usize) {
        self.insert(Difference { why, rule: None, plugin: None, events });
    }

    fn insert(&mut self, new: Difference) {
        let key = |one: &Difference| (one.why, one.rule, one.plugin.clone());
        match self.0.binary_search_by_key(&key(&new), key) {
            Ok(at) => self.0[at].events += new.events,
            Err(at) if new.events > 0 => self.0.insert(at, new),
            Err(_) => {}
        }
    }

    pub fn has(&self, why: Why) -> bool {
        self.0.iter().any(|one| one.why == why)
    }

    /// Like `3 events differ: 2 refused by a ban, 1 outside the window`; `None` without any.
    pub fn text(&self, singular: &str, plural: &str) -> Option<String> {
        let total = self.0.iter().map(|one| one.events as u64).sum();
        if total == 0 {
            return None;
        }
        let causes = Vec::from_iter(self.0.iter().map(Difference::text)).join(", ");
        Some(format!("{}: {causes}", pluralize(total, singular, plural)))
    }
}

impl Difference {
    fn text(&self) -> String {
        let plugin = self.plugin.as_ref().map_or("a plugin".into(), |id| format!("plugin {id}"));
        let why = match (self.why, self.rule) {
            (Why::Failed, Some(_)) => &format!("failed in {plugin}"),
            (Why::Failed, None) => "failed",
            (Why::Refused, Some(RefusingRule::Plugin)) => &format!("refused by {plugin}"),
            (Why::Refused, Some(RefusingRule::Review)) => {
                &format!("held by {plugin} or refused in review")
            }
            (Why::Refused, Some(RefusingRule::Ban)) => "refused by a ban",
            (Why::Refused, Some(RefusingRule::Limit)) => "refused by a limit or a setting",
            (Why::Refused, None) => "refused by a rule",
            (Why::OverBudget, _) => "expired, evicted or over budget",
            (Why::Removed, _) => "removed by the operator",
            (Why::Obsolete, _) => "deleted or replaced only here",
            (Why::Pending, _) => "not fetched yet",
            (Why::MissingThere, _) => "not stored by a neighbor",
            (Why::OutsideWindow, _) => "outside the window of either side",
        };
        format!("{} {why}", self.events)
    }
}
