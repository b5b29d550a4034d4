//! Waits for the full-text index, which is updated after the event log. Without a running gateway, indexing
//! has only just started when a command begins.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{StreamExt, stream};
use serde_json::json;

use crate::{
    admin::api::{CommandError, CommandErrorKind, Line},
    pipeline::{EventReader, Seq},
    store::Store,
};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Without progress for this long, indexing has failed.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Ends when all events that are stored now are indexed, and streams the progress until then. Empty if the
/// filter has no `search`.
///
/// # Errors
/// When full-text search is disabled.
pub(super) fn wait_until_indexed(
    store: Arc<Store>,
    is_search: bool,
) -> Result<stream::BoxStream<'static, Line>, CommandError> {
    if !is_search {
        return Ok(stream::empty().boxed());
    }
    let until = *store.head().borrow();
    let Some(first) = store.indexed() else {
        let why = "search is disabled (storage.search)";
        return Err(CommandError::new(CommandErrorKind::Refused, why));
    };
    let waiting =
        Waiting { store, until, at: first, moved: Instant::now(), reported_at: Instant::now() };
    Ok(stream::unfold(Some(waiting), |waiting| async move {
        let mut waiting = waiting?;
        let line = waiting.next().await?;
        let goes_on = !matches!(line, Line::Refused(_));
        Some((line, goes_on.then_some(waiting)))
    })
    .boxed())
}

struct Waiting {
    store: Arc<Store>,
    until: Seq,
    at: Seq,
    /// When `at` last changed.
    moved: Instant,
    reported_at: Instant,
}

impl Waiting {
    async fn next(&mut self) -> Option<Line> {
        loop {
            let now = self.store.indexed().unwrap_or_default();
            if now >= self.until {
                return None;
            }
            if now != self.at {
                (self.at, self.moved) = (now, Instant::now());
            }
            if self.moved.elapsed() >= STALL_TIMEOUT {
                let why = "the search index makes no progress; see the gateway's log";
                return Some(Line::Refused(CommandError::new(CommandErrorKind::Failed, why)));
            }
            if self.reported_at.elapsed() >= PROGRESS_INTERVAL {
                self.reported_at = Instant::now();
                return Some(Line::Progress(json!({ "indexed": now, "of": self.until })));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
