//! Connects the exchange between replicas with this gateway's moderation and settings.

mod settings;

use std::sync::Arc;

use futures_util::{FutureExt, future::BoxFuture};
use serde_json::json;

pub use settings::Settings;

use crate::{
    audit::{Actor, Audit},
    pipeline::{
        PeerId, StoreError,
        problems::{Problem, ProblemCode, ProblemSource},
        replicas::{DecisionList, DecisionPage, OperatorDecision, ReplicaRules, SharedSettings},
    },
    plural::pluralize,
    relay::RuleEditor,
    store::Store,
    tasks,
};

/// Applies the decisions of other replicas.
pub struct Obedience {
    pub store: Arc<Store>,
    pub rule_editor: Arc<RuleEditor>,
    pub settings: Settings,
}

fn is_about_stored_event(decision: &OperatorDecision) -> bool {
    use DecisionList::{Deleted, Hidden, Private, RemovedVersions, Vanished, Withdrawn};
    matches!(
        DecisionList::named(&decision.list),
        Some(Hidden | Deleted | Withdrawn | RemovedVersions | Vanished | Private)
    )
}

impl Obedience {
    async fn obey_page(&self, peer: PeerId, page: DecisionPage) -> Result<(), StoreError> {
        // In their order, but many about events share one commit.
        for run in
            page.decisions.chunk_by(|a, b| is_about_stored_event(a) == is_about_stored_event(b))
        {
            if run.iter().all(is_about_stored_event) {
                self.obey_about_events(peer, run.to_vec()).await?;
                continue;
            }
            for decision in run {
                self.rule_editor.obey(peer, decision.clone()).await?;
            }
        }
        self.store.set_decision_cursor(peer, page.end).await
    }

    async fn obey_about_events(
        &self,
        peer: PeerId,
        decisions: Vec<OperatorDecision>,
    ) -> Result<(), StoreError> {
        let (store, audit) = (self.store.clone(), self.rule_editor.audit.clone());
        let obeying = tasks::blocking(move || {
            let applied = store.obey_about_events(decisions)?;
            record(&audit, Actor::Replica(peer), &applied);
            Ok(())
        });
        obeying.await.map_err(|_| StoreError::Closed)?
    }
}

/// Writes the lines that the commands have written at the other replica. Blocks.
fn record(audit: &Audit, actor: Actor, applied: &[OperatorDecision]) {
    let mut deleted = 0;
    for OperatorDecision { list, item, text, .. } in applied {
        let (id, topic) =
            item.split_once(' ').map_or((&**item, None), |(id, topic)| (id, Some(topic)));
        match (DecisionList::named(list), text) {
            (Some(DecisionList::Hidden), Some(reason)) => {
                audit.record(actor, "hide", json!({ "id": id, "topic": topic, "reason": reason }));
            }
            (Some(DecisionList::Hidden), None) => {
                audit.record(actor, "unhide", json!({ "id": id }))
            }
            (Some(DecisionList::Deleted | DecisionList::Withdrawn), Some(_)) => deleted += 1,
            _ => {}
        }
    }

    if deleted > 0 {
        audit.record(actor, "delete", json!({ "deleted": deleted }));
    }
}

impl ReplicaRules for Obedience {
    fn obey(&self, peer: PeerId, page: DecisionPage) -> BoxFuture<'_, Result<(), StoreError>> {
        self.obey_page(peer, page).boxed()
    }

    fn settings(&self) -> SharedSettings {
        self.settings.hashes()
    }

    fn record_rooms(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        self.store.record_rooms().boxed()
    }

    fn is_new(&self) -> BoxFuture<'_, Result<bool, StoreError>> {
        self.store.is_new_replica().boxed()
    }

    fn record_caught_up(&self) -> BoxFuture<'_, Result<(), StoreError>> {
        self.store.record_caught_up().boxed()
    }
}

impl ProblemSource for Obedience {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        async {
            let refused = if self.store.is_replica() { self.store.refused_decisions().await? } else { 0 };
            if refused == 0 {
                return Ok(Vec::new());
            }

            let count = pluralize(refused, "decision", "decisions");
            let effect = format!(
                "this gateway has refused {count} of another replica, such as the ban of an owner; the log says why"
            );
            let remedy = "undo it, or remove the cause and repeat it; to see the rules here";
            Ok(vec![Problem::new(ProblemCode::ReplicasDiffer, "", effect).remedy(remedy, "banned")])
        }
        .boxed()
    }
}
