//! Adds a stored event to a topic, which widens its audience.

use std::sync::Arc;

use serde_json::{Value, json};

use super::IngestAccess;
use crate::{
    admin::api::{CommandError, CommandErrorKind},
    clock::unix_now,
    pipeline::{Candidate, Origin, Outcome, Target},
    protocol::{EventId, TopicName},
    store::Store,
};

pub(super) async fn share(
    store: &Store,
    access: &IngestAccess,
    id: EventId,
    topic: TopicName,
) -> Result<Value, CommandError> {
    access.check(&topic)?;
    let locate = async || {
        let found = store
            .locate(id)
            .await
            .map_err(|error| CommandError::new(CommandErrorKind::Failed, error))?;
        let why = format!("the event {id} is not stored here");
        found.ok_or_else(|| CommandError::new(CommandErrorKind::Unknown, why))
    };
    let refused = |why: &str| {
        CommandError::new(CommandErrorKind::Refused, format!("{id} was not shared: {why}"))
    };
    let event = Arc::unwrap_or_clone(locate().await?.event);
    if event.is_protected() {
        return Err(refused("only its author may send a protected event elsewhere (NIP-70)"));
    }
    if let Some(why) = access.private.way_out(&topic).bars(&event, unix_now()) {
        return Err(refused(why));
    }
    let origin = Origin::of_log_name("client").by_operator();
    let outcome = access
        .ingest
        .submit(Candidate { event, origin, target: Target::Shared(topic.clone()) })
        .await;
    if let Some(reason) = outcome.refusal() {
        return Err(refused(&reason.to_string()));
    }
    let placement = locate().await?.placement;
    if !placement.topics.contains(&topic) {
        return Err(refused(
            "a plugin withholds it, or it deletes events that are not in this topic",
        ));
    }
    let (audience, already) = (placement.audience.name(), outcome == Outcome::Duplicate);
    Ok(json!({ "id": id.to_string(), "topic": topic, "audience": audience, "already": already }))
}
