//! Adds a stored event to a topic, which widens its audience.

use std::sync::Arc;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::event_id;
use crate::{
    clock::unix_now,
    commands::{Audited, Command, CommandError, Context, Needs, topic},
    pipeline::{Candidate, Origin, Outcome, Target},
    protocol::{EventId, TopicName},
};

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Share {
    /// The event: 64 hex digits, note1… or nevent1…
    pub id: String,
    /// A joined topic
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    pub topic: TopicName,
}

#[derive(Serialize, Deserialize)]
pub struct Shared {
    id: EventId,
    topic: TopicName,
    audience: String,
    already: bool,
}

impl Command for Share {
    const NAME: &str = "share";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Shared;

    async fn run(&self, gateway: &Context) -> Result<Shared, CommandError> {
        let (core, id, topic) = (gateway.core()?, event_id(&self.id)?, self.topic.clone());
        gateway.require_joined(&topic)?;
        let unknown = || CommandError::unknown(format!("the event {id} is not stored here"));
        let refused = |why: &str| CommandError::refused(format!("{id} was not shared: {why}"));
        let event =
            Arc::unwrap_or_clone(gateway.store.locate(id).await?.ok_or_else(unknown)?.event);
        if event.is_protected() {
            return Err(refused("only its author may send a protected event elsewhere (NIP-70)"));
        }
        if let Some(why) = core.private.way_out(&topic).bars(&event, unix_now()) {
            return Err(refused(why));
        }
        let (origin, target) =
            (Origin::of_log_name("client").by_operator(), Target::Shared(topic.clone()));
        let outcome = core.ingest.submit(Candidate { event, origin, target }).await;
        if let Some(reason) = outcome.refusal() {
            return Err(refused(&reason.to_string()));
        }
        let placement = gateway.store.locate(id).await?.ok_or_else(unknown)?.placement;
        if !placement.topics.contains(&topic) {
            return Err(refused(
                "a plugin withholds it, or it deletes events that are not in this topic",
            ));
        }
        let (audience, already) =
            (placement.audience.name().to_owned(), outcome == Outcome::Duplicate);
        Ok(Shared { id, topic, audience, already })
    }

    fn audit(&self, reply: Option<&Shared>) -> Audited {
        let details = json!({ "topic": self.topic, "id": reply.map(|reply| reply.id) });
        reply.is_none_or(|reply| !reply.already).then_some((Self::NAME, details))
    }

    fn text(&self, Shared { topic, audience, already, .. }: &Shared) -> String {
        format!(
            "the event is {} in {topic}; it is {audience}\n",
            if *already { "already" } else { "now" }
        )
    }
}
