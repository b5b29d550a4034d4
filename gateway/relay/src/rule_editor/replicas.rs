//! Shares changes of rights and rules with the other replicas, and applies theirs.

use nostr_gateway_pipeline::{
    PeerId, StoreError,
    audit::Actor,
    replicas::{DecisionList, ListChange, OperatorDecision},
    rights::{
        Ban, Right, RightsChange, RightsError,
        moderation::{Change, ChangeError, RuleList},
    },
};
use nostr_gateway_protocol::{EventId, Network, PublicKey};
use serde_json::json;

use super::{Request, RuleChangeError, RuleEditor, RuleTarget};

impl Request {
    /// What it says about each list that replicas share.
    pub(super) fn list_changes(&self) -> Vec<ListChange> {
        use DecisionList::{AllowedKeys, BannedAddresses, BannedKeys, Rules};

        let put = |list, item: &dyn ToString, text: &String| ListChange {
            list,
            item: item.to_string(),
            text: Some(text.clone()),
        };
        let take =
            |list, item: &dyn ToString| ListChange { list, item: item.to_string(), text: None };

        match self {
            Self::Rules(change) => {
                let taken = change.take.iter().map(|(list, item)| take(Rules(*list), item));
                let added =
                    change.put.iter().map(|(list, item, text)| put(Rules(*list), item, text));
                taken.chain(added).collect()
            }
            Self::Rights(change) => match change {
                RightsChange::Ban(Ban::Key(key), reason) => {
                    vec![put(BannedKeys, key, reason), take(AllowedKeys, key)]
                }
                RightsChange::Grant(Right::Listed(key), reason) => {
                    vec![put(AllowedKeys, key, reason), take(BannedKeys, key)]
                }
                RightsChange::Ban(Ban::Address(network), reason) => {
                    vec![put(BannedAddresses, network, reason)]
                }
                RightsChange::Unban(Ban::Key(key)) => vec![take(BannedKeys, key)],
                RightsChange::Unban(Ban::Address(network)) => vec![take(BannedAddresses, network)],
                RightsChange::Revoke(Right::Listed(key)) => vec![take(AllowedKeys, key)],
                _ => Vec::new(),
            },
        }
    }
}

/// The list of a decision that has a command of its own.
enum TargetList {
    Banned(RuleTarget),
    Allowed(RuleTarget),
}

fn target_list(list: DecisionList, item: &str) -> Option<TargetList> {
    let key = || PublicKey::parse(item).map(RuleTarget::Key);
    let event = || EventId::parse(item).map(RuleTarget::Event);
    match list {
        DecisionList::BannedKeys => key().map(TargetList::Banned),
        DecisionList::AllowedKeys => key().map(TargetList::Allowed),
        DecisionList::BannedAddresses => {
            Network::parse(item).map(RuleTarget::Address).map(TargetList::Banned)
        }
        DecisionList::Rules(RuleList::BannedEvents) => event().map(TargetList::Banned),
        DecisionList::Rules(RuleList::AllowedEvents) => event().map(TargetList::Allowed),
        DecisionList::Rules(RuleList::BannedPeers) => {
            PeerId::parse(item).map(RuleTarget::Peer).map(TargetList::Banned)
        }
        _ => None,
    }
}

impl RuleEditor {
    /// Applies a replica's decision about rights or rules, with the guards of a command, unless a later one is known.
    ///
    /// # Errors
    /// When the store fails, so that it must be tried again.
    pub async fn obey(&self, peer: PeerId, decision: OperatorDecision) -> Result<(), StoreError> {
        let _turn = self.turn.lock().await;
        if !self.decisions.is_news(decision.clone()).await? {
            return Ok(());
        }

        let is_refused = match self.apply_decision(Actor::Replica(peer), &decision).await {
            Ok(()) | Err(RuleChangeError::NotApproved(_)) => false,
            Err(
                error @ (RuleChangeError::Rights(RightsError::Refused(_))
                | RuleChangeError::Change(ChangeError::Full | ChangeError::Malformed(..))),
            ) => {
                let list = &decision.list;
                tracing::warn!(list, replica = %peer, "refused the decision of a replica: {error}");
                true
            }
            Err(error) => return Err(StoreError::Other(error.to_string())),
        };
        self.decisions.save(decision, is_refused).await
    }

    async fn apply_decision(
        &self,
        actor: Actor,
        decision: &OperatorDecision,
    ) -> Result<(), RuleChangeError> {
        // That of a later release is only passed on.
        let Some(list) = DecisionList::named(&decision.list) else { return Ok(()) };
        let OperatorDecision { item, text, removes, .. } = decision.clone();

        match (target_list(list, &item), text, list) {
            (Some(TargetList::Banned(target)), Some(reason), _) => {
                self.ban_here(actor, target, reason, removes).await.map(drop)
            }
            (Some(TargetList::Allowed(target)), Some(reason), _) => {
                self.allow_here(actor, target, reason).await
            }
            (Some(TargetList::Banned(target)), None, _) if target.is_banned(&self.moderation) => {
                self.unban_here(actor, target).await
            }
            (Some(TargetList::Allowed(target)), None, _) if target.is_allowed(&self.moderation) => {
                self.unallow_here(actor, target).await
            }
            (None, text, DecisionList::Rules(list)) => {
                let details = json!({ "list": list.name(), "item": item, "text": text });
                let change = match text {
                    Some(text) => Change::moving(item, None, list, &text),
                    None => Change::taking(item, &[list]),
                };
                self.change_here(actor, "rule_change", details, change).await
            }
            _ => Ok(()),
        }
    }

    /// Makes a change of this gateway's operator, and saves it for the replicas if it has taken effect.
    ///
    /// That comes last, so that they learn which events a ban has removed before they apply the ban itself.
    pub(super) async fn shared<T>(
        &self,
        request: Request,
        change: impl Future<Output = Result<T, RuleChangeError>>,
    ) -> Result<T, RuleChangeError> {
        let _turn = self.turn.lock().await;
        let result = change.await;

        if matches!(
            result,
            Ok(_) | Err(RuleChangeError::NotApproved(_) | RuleChangeError::NotRemoved(_))
        ) {
            let recorded = self.decisions.record(request.list_changes()).await;

            // A failure of the change itself says more, and also asks for a repeat.
            if !matches!(result, Err(RuleChangeError::NotRemoved(_))) {
                recorded.map_err(RuleChangeError::NotShared)?;
            }
        }
        result
    }
}
