//! Runs `refused`: searches the refusal log.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::{
    admin::api::{CommandError, CommandErrorKind, RefusalQuery},
    store::refusals::{RefusalFilter, RefusalLog, SavedRefusal},
    tasks,
};

const DEFAULT_LIMIT: u64 = 50;
/// Refusals per reply, which is built in memory. `next` leads to the others.
const MAX_LIMIT: u64 = 5_000;

pub(super) async fn find(log: Arc<RefusalLog>, query: RefusalQuery) -> Result<Value, CommandError> {
    let RefusalQuery { since, author, id, cause, limit, before } = query;
    let id = id.as_deref().map(super::event_id).transpose()?;
    let limit = limit.unwrap_or(DEFAULT_LIMIT).min(MAX_LIMIT) as usize;
    let filter = RefusalFilter { since, author, id, cause, before, limit };
    let failed = |error: String| CommandError::new(CommandErrorKind::Failed, error);
    let found = tasks::blocking(move || {
        let page = log.find(&filter).map_err(|error| error.0)?;
        let mut reply = json!({
            "next": page.next,
            "max_refusals": log.max(),
            "dropped": page.dropped.count,
            "last_dropped_at": page.dropped.last_at,
        });
        reply["refusals"] = page.refusals.into_iter().map(entry).collect();
        Ok(reply)
    });
    found.await.map_err(|error| failed(error.to_string()))?.map_err(failed)
}

fn entry(refusal: SavedRefusal) -> Value {
    json!({
        "at": refusal.at,
        "id": refusal.id.map(|id| id.to_string()),
        "author": refusal.author,
        "kind": refusal.kind,
        "verified": refusal.verified,
        "source": refusal.source,
        "cause": refusal.cause,
        "plugin": refusal.plugin,
        "reason": refusal.reason,
    })
}
