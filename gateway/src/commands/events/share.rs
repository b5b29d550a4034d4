//! Adds a stored event to a topic, which widens its audience, or shares an answer that waits.

use std::sync::Arc;

use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::event_id;
use crate::{
    clock::unix_now,
    commands::{Audited, Command, CommandError, Context, Needs, topic},
    pipeline::{Candidate, DeferredSharing, Origin, Outcome, Target, WayOut},
    protocol::{Event, EventId, TopicName},
};

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Share {
    /// The event: 64 hex digits, note1… or nevent1…
    pub id: String,
    /// A joined topic. Leave it out for a reply or reaction that waits for the event it refers to: the reply or
    /// reaction then becomes public, as its client intended
    #[arg(long, value_name = "NAME", value_parser = topic::name)]
    #[serde(default)]
    pub topic: Option<TopicName>,
}

#[derive(Serialize, Deserialize)]
pub struct Shared {
    id: EventId,
    topic: Option<TopicName>,
    audience: String,
    already: bool,
}

fn not_shared(id: EventId, why: &str) -> CommandError {
    CommandError::refused(format!("{id} was not shared: {why}"))
}

impl Share {
    /// Refuses an event that may not go this way.
    pub fn check_event(event: &Event, way_out: WayOut) -> Result<(), CommandError> {
        if event.is_protected() {
            return Err(not_shared(
                event.id,
                "only its author may send a protected event elsewhere (NIP-70)",
            ));
        }
        way_out.bars(event, unix_now()).map_or(Ok(()), |why| Err(not_shared(event.id, why)))
    }

    /// The sharing that a command without a topic releases.
    pub async fn waiting_answer(
        gateway: &Context,
        id: EventId,
    ) -> Result<DeferredSharing, CommandError> {
        let answer = gateway.store.waiting_answers(Some(id)).await?.pop();
        let why = format!("{id} is no answer that waits, so --topic NAME is required");
        Ok(answer.ok_or_else(|| CommandError::invalid(why))?.sharing)
    }
}

impl Command for Share {
    const NAME: &str = "share";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = Shared;

    async fn run(&self, gateway: &Context) -> Result<Shared, CommandError> {
        let core = gateway.core()?;
        let id = event_id(&self.id)?;
        let unknown = || CommandError::unknown(format!("the event {id} is not stored here"));
        let (target, way_out) = match &self.topic {
            Some(topic) => {
                gateway.require_joined(topic)?;
                (Target::Shared(topic.clone()), core.private.way_out(topic))
            }
            None => {
                let DeferredSharing { topics, is_trusted, .. } =
                    Self::waiting_answer(gateway, id).await?;
                (Target::Released { topics, is_trusted }, WayOut::PublicTopic)
            }
        };
        let event =
            Arc::unwrap_or_clone(gateway.store.locate(id).await?.ok_or_else(unknown)?.event);
        Self::check_event(&event, way_out)?;

        let origin = Origin::unknown_client().by_operator();
        let outcome = core.ingest.submit(Candidate { event, origin, target }).await;
        if let Some(reason) = outcome.refusal() {
            return Err(not_shared(id, &reason.to_string()));
        }
        let placement = gateway.store.locate(id).await?.ok_or_else(unknown)?.placement;
        if self.topic.as_ref().is_some_and(|topic| !placement.topics.contains(topic)) {
            return Err(not_shared(
                id,
                "a plugin withholds it, or it deletes events that are not in this topic",
            ));
        }
        Ok(Shared {
            id,
            topic: self.topic.clone(),
            audience: placement.audience.name().to_owned(),
            already: outcome == Outcome::Duplicate,
        })
    }

    fn audit(&self, reply: Option<&Shared>) -> Audited {
        let details = json!({ "topic": self.topic, "id": reply.map(|reply| reply.id) });
        reply.is_none_or(|reply| !reply.already).then_some((Self::NAME, details))
    }

    fn text(&self, Shared { topic, audience, already, .. }: &Shared) -> String {
        let Some(topic) = topic else { return format!("the event is {audience}\n") };
        format!(
            "the event is {} in {topic}; it is {audience}\n",
            if *already { "already" } else { "now" }
        )
    }
}
