//! Runs a file copy for a command in the background and streams its progress.

use std::ops::ControlFlow;

use futures_util::{
    FutureExt, StreamExt,
    stream::{self, BoxStream},
};
use serde_json::json;
use tokio::sync::mpsc;

use crate::{
    admin::api::{CommandError, CommandErrorKind, Line},
    tasks,
};

/// Callback with the copied and the total bytes. It returns whether to continue.
pub(super) type Progress<'a> = &'a mut dyn FnMut(u64, u64) -> ControlFlow<()>;

/// Runs a blocking copy in the background and streams its progress; `last` turns the result into the last
/// line. The copy is cancelled when the client has disconnected.
pub(super) fn run_copy<T: Send + 'static>(
    copy: impl FnOnce(Progress<'_>) -> T + Send + 'static,
    last: impl FnOnce(T) -> Line + Send + 'static,
) -> BoxStream<'static, Line> {
    let (sender, receiver) = mpsc::channel(16);
    let job = tasks::blocking(move || {
        copy(&mut |done, of| {
            let step = json!({ "bytes": done, "of": of });
            // A slow client misses progress lines. A client that has disconnected ends the copy.
            match sender.try_send(Line::Progress(step)) {
                Err(mpsc::error::TrySendError::Closed(_)) => ControlFlow::Break(()),
                _ => ControlFlow::Continue(()),
            }
        })
    });
    let state = Some((receiver, job.boxed(), last));
    stream::unfold(state, |state| async move {
        let (mut receiver, mut job, last) = state?;
        tokio::select! {
            biased;
            Some(line) = receiver.recv() => Some((line, Some((receiver, job, last)))),
            copied = &mut job => Some((match copied {
                Ok(copied) => last(copied),
                Err(error) => Line::Refused(CommandError::new(CommandErrorKind::Failed, error)),
            }, None)),
        }
    })
    .boxed()
}
