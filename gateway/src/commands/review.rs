//! Commands that list, approve and reject the events that plugins hold for review.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    Audited, Command, CommandError, Context, Entry, LongCommand, Needs, entry, events::event_id,
};
use crate::{
    page::Role,
    pipeline::{PendingReview, ReviewQueue},
    protocol::{EventId, TopicName},
};

pub const ALL: &[Entry] =
    &[entry::<ReviewList>(""), entry::<ReviewDecide>("`id`, `approve`: true or false")];

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct ReviewList {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct HeldEvent {
    pub event: Value,
    pub reason: String,
    pub topics: Vec<TopicName>,
    received_at: u64,
}

impl LongCommand for ReviewList {
    type Step = HeldEvent;
}

impl Command for ReviewList {
    const NAME: &str = "review_list";
    const NEEDS: Needs = Needs::Store;
    type Reply = Self;

    async fn run(&self, gateway: &Context) -> Result<Self, CommandError> {
        let pending = gateway.store.pending(None).await?;
        let steps = gateway.begin(self);
        for PendingReview { event, reason, placement, received_at, .. } in pending {
            let event = serde_json::from_str(event.json()).unwrap_or_default();
            steps.send(HeldEvent { event, reason, topics: placement.topics, received_at }).await;
        }
        Ok(Self {})
    }

    fn audit(&self, _: Option<&Self>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReviewDecide {
    pub id: String,
    pub approve: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Decided {
    id: EventId,
    approved: bool,
}

impl Command for ReviewDecide {
    const NAME: &str = "review_decide";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Decided;

    async fn run(&self, gateway: &Context) -> Result<Decided, CommandError> {
        let (ingest, store, id) = (&gateway.core()?.ingest, &*gateway.store, event_id(&self.id)?);
        let unknown = || CommandError::unknown(format!("{id} is not waiting for review"));
        if self.approve {
            if let Some(reason) = ingest.approve(store, id).await?.ok_or_else(unknown)?.refusal() {
                return Err(CommandError::refused(format!("{id} was not stored: {reason}")));
            }
        } else if !ingest.reject(store, id).await? {
            return Err(unknown());
        }
        Ok(Decided { id, approved: self.approve })
    }

    fn audit(&self, reply: Option<&Decided>) -> Audited {
        let action = if self.approve { "review_approve" } else { "review_reject" };
        Some((action, json!({ "id": reply.map(|reply| reply.id) })))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, Decided { id, approved }: &Decided) -> String {
        format!("{} {id}\n", if *approved { "approved" } else { "rejected" })
    }
}
