//! The operator's decisions, as replicas exchange them: each sets one entry of a list, and the later one wins.

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::{StoreError, rights::moderation::RuleList};

/// The lists that replicas share. The names are saved and sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecisionList {
    BannedKeys,
    AllowedKeys,
    BannedAddresses,
    Rules(RuleList),
    /// The item is an id, and then a space and the topic if the event is hidden only there.
    Hidden,
    /// The events of the command `delete`. If a request that replicas may not get has deleted one, the text is its author's key.
    Deleted,
    /// Events that have left the relay for another reason, such as a ban. Unlike deleted ones, they may return.
    Withdrawn,
    /// Versions that are gone. A replica that never got one still has the older ones that it has replaced.
    RemovedVersions,
    /// The keys whose request to vanish is gone, each with its time.
    Vanished,
    /// The digests of the ids, addresses and rooms of other private topics. What names one of them must not be public.
    Private,
}

impl DecisionList {
    const OWN: [Self; 9] = [
        Self::BannedKeys,
        Self::AllowedKeys,
        Self::BannedAddresses,
        Self::Hidden,
        Self::Deleted,
        Self::Withdrawn,
        Self::RemovedVersions,
        Self::Vanished,
        Self::Private,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::BannedKeys => "banned_pubkeys",
            Self::AllowedKeys => "allowed_pubkeys",
            Self::BannedAddresses => "blocked_ips",
            Self::Rules(list) => list.name(),
            Self::Hidden => "hidden",
            Self::Deleted => "deleted",
            Self::Withdrawn => "withdrawn",
            Self::RemovedVersions => "removed_versions",
            Self::Vanished => "vanished",
            Self::Private => "private",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        let own = Self::OWN.into_iter().find(|list| list.name() == name);
        own.or_else(|| RuleList::named(name).map(Self::Rules))
    }
}

/// What the operator has said about one item, before it has a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListChange {
    pub list: DecisionList,
    pub item: String,
    /// The reason, or the value of a field. `None` takes the item off the list.
    pub text: Option<String>,
}

/// A [`ListChange`] with its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorDecision {
    /// The name of a [`DecisionList`], perhaps of a later release.
    pub list: String,
    pub item: String,
    pub text: Option<String>,
    /// Unix microseconds, but later than the decision about this item that it has replaced.
    pub time: u64,
    /// False if its gateway had no replicas then. No preview has named their events, so it removes none.
    pub removes: bool,
}

/// Decisions in the order in which one gateway has saved them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DecisionPage {
    pub decisions: Vec<OperatorDecision>,
    /// The number of the last one at that gateway.
    pub end: u64,
    pub has_more: bool,
}

/// Saves the decisions about rights and rules. The store saves those about stored events in their own commit.
pub trait DecisionLog: Send + Sync + 'static {
    /// Saves what this gateway's operator has decided now.
    fn record(&self, changes: Vec<ListChange>) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Whether a replica's decision is later than the saved one about its item.
    fn is_news(&self, decision: OperatorDecision) -> BoxFuture<'_, Result<bool, StoreError>>;

    /// Saves a replica's decision, also one that a guard has refused here, so that further replicas get it.
    fn save(
        &self,
        decision: OperatorDecision,
        is_refused: bool,
    ) -> BoxFuture<'_, Result<(), StoreError>>;
}
