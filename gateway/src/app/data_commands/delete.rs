//! Permanently deletes stored events.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream};
use serde_json::json;

use super::matches::MatchPager;
use crate::{
    admin::api::{CommandError, CommandErrorKind, Line, NO_WORDS},
    pipeline::{EventWriter, Removal, StoreError},
    plural::pluralize,
    store::Store,
    tasks,
};

/// Events deleted per commit. Other writes wait a few milliseconds for it.
const CHUNK: usize = 250;

/// Deletes matching events, newest first, and streams the progress after each commit. Between commits it
/// pauses for as long as the last one took, so that other writes get their turn. When it is interrupted,
/// events deleted so far stay deleted.
///
/// # Errors
/// When the filter has `search`, which returns only the best matches and not all.
pub(super) fn delete(
    store: Arc<Store>,
    matches: MatchPager,
) -> Result<stream::BoxStream<'static, Line>, CommandError> {
    if matches.is_search() {
        return Err(CommandError::new(CommandErrorKind::InvalidArgument, NO_WORDS));
    }
    let deleting = Deleting { store, matches, waiting: Vec::new(), deleted: 0, over: false };
    Ok(stream::unfold(deleting, |mut deleting| async move {
        let line = deleting.next().await?;
        Some((line, deleting))
    })
    .boxed())
}

struct Deleting {
    store: Arc<Store>,
    matches: MatchPager,
    /// Found, but not yet deleted.
    waiting: Vec<crate::protocol::EventId>,
    deleted: u64,
    over: bool,
}

/// Logs the result, also of an interrupted command.
impl Drop for Deleting {
    fn drop(&mut self) {
        tracing::info!(count = self.deleted, "deleted events by command");
    }
}

impl Deleting {
    async fn next(&mut self) -> Option<Line> {
        if self.over {
            return None;
        }
        match self.step().await {
            Ok(true) => Some(Line::Progress(json!({ "deleted": self.deleted }))),
            Ok(false) => {
                self.over = true;
                Some(Line::Done(json!({ "deleted": self.deleted })))
            }
            Err(error) => {
                self.over = true;
                let deleted = pluralize(self.deleted, "event was", "events were");
                let why = format!("{error}; {deleted} deleted before");
                Some(Line::Refused(CommandError::new(CommandErrorKind::Failed, why)))
            }
        }
    }

    /// Deletes the next events. Returns `false` if there are none.
    async fn step(&mut self) -> Result<bool, StoreError> {
        if self.waiting.is_empty() {
            self.waiting = self.matches.next().await?.iter().map(|event| event.id).collect();
        }
        let chunk: Vec<_> = self.waiting.drain(..self.waiting.len().min(CHUNK)).collect();
        if chunk.is_empty() {
            return Ok(false);
        }
        let (store, begun) = (self.store.clone(), Instant::now());
        let removed = tasks::blocking(move || store.remove(Removal::Events(chunk))).await;
        self.deleted += removed.map_err(|error| StoreError(error.to_string()))??;
        // The busier the writer, the longer the commit and therefore this pause.
        tokio::time::sleep(begun.elapsed().min(Duration::from_secs(1))).await;
        Ok(true)
    }
}
