//! Synchronizes with a relay once, and reports the progress.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream};
use nostr_sdk::Keys;
use serde_json::json;
use url::Url;

use super::IngestAccess;
use crate::{
    admin::api::{CommandError, CommandErrorKind, Line},
    protocol::normal_url,
    store::Store,
    tasks,
    upstream::one_time_sync::{self, RelaySyncError, SharedSyncCounts, SyncRequest, SyncServices},
};

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// Parses a relay's URL.
///
/// # Errors
/// When it is not a relay's URL.
pub(super) fn address(url: &str) -> Result<Url, CommandError> {
    let invalid = || {
        // The text is not repeated: it may contain a password.
        let why =
            "not a relay URL; write it like wss://relay.example.org, without user and password";
        CommandError::new(CommandErrorKind::InvalidArgument, why)
    };
    normal_url(url).and_then(|url| Url::parse(&url).ok()).ok_or_else(invalid)
}

/// Starts the synchronization and streams its progress. The last line has the result. If it fails, the line
/// before the error has the counts so far.
///
/// # Errors
/// When the filter cannot be used for this.
pub(super) fn sync(
    ingest_access: &IngestAccess,
    key: Option<Arc<Keys>>,
    store: Arc<Store>,
    wanted: SyncRequest,
) -> Result<stream::BoxStream<'static, Line>, CommandError> {
    if wanted.filter.words().is_some() || wanted.filter.limit.is_some() {
        let why = "`search` and `limit` cannot be used in a sync filter";
        return Err(CommandError::new(CommandErrorKind::InvalidArgument, why));
    }
    let mut options = ingest_access.client_options.clone();
    options.auth = key;
    let counts = SharedSyncCounts::default();
    let parts = SyncServices {
        ingest: ingest_access.ingest.clone(),
        reader: store,
        private: ingest_access.private.clone(),
        options,
        egress: ingest_access.egress.clone(),
    };
    // A separate task, so that the transfer continues while a line is written. It ends when this stream is
    // dropped.
    let running = tasks::spawn_owned("sync", one_time_sync::run(parts, wanted, counts.clone()));
    let tick = tokio::time::interval(PROGRESS_INTERVAL);
    let state = Some((running, tick, counts, None));
    Ok(stream::unfold(state, |state| async move {
        let (mut running, mut tick, counts, last) = state?;
        if let Some(last) = last {
            return Some((last, None));
        }
        tokio::select! {
            biased;
            result = &mut running => {
                let stats = Line::Progress(json!(counts.stats()));
                let last = match result {
                    Some(Ok(())) => return Some((Line::Done(json!(counts.stats())), None)),
                    Some(Err(error)) => Line::Refused(CommandError::new(cause(&error), error)),
                    None => Line::Refused(CommandError::new(CommandErrorKind::Failed, "the task stopped \
                                                                       unexpectedly")),
                };
                Some((stats, Some((running, tick, counts, Some(last)))))
            }
            _ = tick.tick() => {
                let line = Line::Progress(json!(counts.stats()));
                Some((line, Some((running, tick, counts, None))))
            }
        }
    })
    .boxed())
}

const fn cause(error: &RelaySyncError) -> CommandErrorKind {
    match error {
        RelaySyncError::TooMany => CommandErrorKind::Refused,
        _ => CommandErrorKind::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_are_not_repeated() {
        assert!(address("wss://relay.example.org").is_ok());
        for wrong in ["wss://me:hidden@relay.example.org", "https://hidden", "hidden"] {
            let refusal = address(wrong).unwrap_err();
            assert!(!refusal.error.contains("hidden"), "{}", refusal.error);
        }
    }
}
