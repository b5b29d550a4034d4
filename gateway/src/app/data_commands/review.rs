//! Lists, approves and rejects the events that plugins hold for review.

use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use crate::{
    admin::api::{CommandError, CommandErrorKind, Line, Reply},
    pipeline::{Ingest, PendingReview, ReviewQueue, StoreError},
    store::Store,
};

/// Replies with one progress line for each event.
pub(super) async fn list(store: &Store) -> Result<Reply, CommandError> {
    let line = |PendingReview { event, reason, placement, received_at, .. }| {
        let topics = placement.topics;
        let event: Value = serde_json::from_str(event.json()).unwrap_or_default();
        Line::Progress(
            json!({ "event": event, "reason": reason, "topics": topics, "received_at": received_at }),
        )
    };
    let lines = store.pending(None).await.map_err(failed)?.into_iter().map(line);
    Ok(Reply::Lines(stream::iter(lines.chain([Line::Done(json!({}))])).boxed()))
}

pub(super) async fn decide(
    store: &Store,
    ingest: &Ingest,
    id: &str,
    approve: bool,
) -> Result<Reply, CommandError> {
    let id = super::event_id(id)?;
    let unknown =
        || CommandError::new(CommandErrorKind::Unknown, format!("{id} is not waiting for review"));
    if approve {
        let outcome = ingest.approve(store, id).await.map_err(failed)?.ok_or_else(unknown)?;
        if let Some(reason) = outcome.refusal() {
            return Err(CommandError::new(
                CommandErrorKind::Refused,
                format!("{id} was not stored: {reason}"),
            ));
        }
    } else if !ingest.reject(store, id).await.map_err(failed)? {
        return Err(unknown());
    }
    Ok(Reply::Done(json!({ "id": id.to_string(), "approved": approve })))
}

fn failed(error: StoreError) -> CommandError {
    CommandError::new(CommandErrorKind::Failed, error)
}
