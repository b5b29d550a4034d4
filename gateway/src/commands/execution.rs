//! Runs a command: passes its progress on, and writes its line in the audit file.

use std::{
    future::ready,
    marker::PhantomData,
    ops::{ControlFlow, Deref},
    sync::Arc,
};

use futures_util::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc::{self, error::TrySendError};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Audited, Command, CommandError, CommandErrorKind, Gateway, LongCommand, proxy};
use crate::audit::{Actor, AuditEntry, Ending};

/// The reply to a command.
pub enum Reply {
    Done(Value),
    Refused(CommandError),
    /// Progress, with up to minutes in between, and then the result. Dropping it cancels the command.
    Lines(BoxStream<'static, Line>),
}

impl Reply {
    /// Waits for the result, and passes the progress to a function.
    ///
    /// # Errors
    /// Those of the command.
    pub async fn finish(self, mut progress: impl FnMut(Value)) -> Result<Value, CommandError> {
        let mut lines = match self {
            Self::Done(done) => return Ok(done),
            Self::Refused(error) => return Err(error),
            Self::Lines(lines) => lines,
        };
        while let Some(line) = lines.next().await {
            match line {
                Line::Progress(step) => progress(step),
                Line::Done(done) => return Ok(done),
                Line::Refused(error) => return Err(error),
            }
        }
        Err(CommandError::failed("the gateway is stopping"))
    }
}

/// A line of a reply with progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    Progress(Value),
    Done(Value),
    Refused(CommandError),
}

/// The gateway, as one command in flight sees it.
pub struct Context {
    gateway: Arc<Gateway>,
    pub actor: Actor,
    /// Cancelled when the client has received the reply or disconnected.
    pub replied: CancellationToken,
    /// `None` announces that the reply consists of lines.
    lines: mpsc::Sender<Option<Line>>,
    state: Mutex<State>,
}

struct State {
    has_begun: bool,
    entry: Option<AuditEntry>,
}

impl Deref for Context {
    type Target = Gateway;

    fn deref(&self) -> &Gateway {
        &self.gateway
    }
}

impl Context {
    /// Ends the checks of a command. From here on it may take any time, and an error may follow changes.
    pub fn begin<C: LongCommand>(&self, _: &C) -> Steps<C::Step> {
        self.state.lock().has_begun = true;
        // The channel is still empty.
        let _ = self.lines.try_send(None);
        Steps(self.lines.clone(), PhantomData)
    }

    /// Updates what the audit file gets if the command ends now.
    pub fn record(&self, audited: Audited) {
        if let (Some(entry), Some((_, details))) = (&mut self.state.lock().entry, audited) {
            entry.details = details;
        }
    }
}

/// Reports the progress of a command.
pub struct Steps<S>(mpsc::Sender<Option<Line>>, PhantomData<fn(S)>);

impl<S: Serialize> Steps<S> {
    /// Waits for a slow client.
    pub async fn send(&self, step: S) {
        let line = Line::Progress(json!(step));
        // Without a client, the command is dropped.
        let _ = self.0.send(Some(line)).await;
    }

    /// For other threads: a slow client misses the step, and one that has disconnected ends the work.
    pub fn offer(&self, step: S) -> ControlFlow<()> {
        match self.0.try_send(Some(Line::Progress(json!(step)))) {
            Err(TrySendError::Closed(_)) => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        }
    }
}

pub(super) async fn execute<C: Command>(command: C, gateway: Arc<Gateway>, actor: Actor) -> Reply {
    let (lines, receiver) = mpsc::channel(1);
    let replied = CancellationToken::new();
    let reply_guard = replied.clone().drop_guard();
    let entry =
        command.audit(None).map(|(action, details)| gateway.audit.begin(actor, action, details));
    let state = Mutex::new(State { has_begun: false, entry });
    let context = Context { gateway, actor, replied, lines, state };
    let work = async move {
        let result = match proxy::check_command(&context, &command.new_relays()) {
            Ok(()) => command.run(&context).await,
            Err(error) => Err(error),
        };
        let ending = match &result {
            Ok(reply) => {
                let audited = command.audit(Some(reply));
                let ending = audited.is_some().then_some(Ending::Done);
                context.record(audited);
                ending
            }
            Err(error) => (error.cause == CommandErrorKind::Failed
                || context.state.lock().has_begun)
                .then_some(Ending::Failed),
        };
        let entry = context.state.lock().entry.take();
        match (entry, ending) {
            (Some(entry), Some(ending)) => entry.finish(ending).await,
            (Some(entry), None) => entry.discard(),
            (None, _) => {}
        }
        let last = result.map_or_else(Line::Refused, |reply| Line::Done(json!(reply)));
        let _ = context.lines.send(Some(last)).await;
    };
    reply(work.boxed(), receiver, reply_guard).await
}

/// Drives the work until its first line. Not generic, so that it is compiled once for all commands.
async fn reply(
    work: BoxFuture<'static, ()>,
    mut receiver: mpsc::Receiver<Option<Line>>,
    reply_guard: DropGuard,
) -> Reply {
    let received = stream::poll_fn(move |task| {
        // Keeps the guard as long as the reply.
        let _ = &reply_guard;
        receiver.poll_recv(task)
    });
    let work = work.into_stream().filter_map(|()| ready(None));
    let mut lines = stream::select(received, work).boxed();
    match lines.next().await.flatten() {
        Some(Line::Done(reply)) => Reply::Done(reply),
        Some(Line::Refused(error)) => Reply::Refused(error),
        _ => Reply::Lines(lines.filter_map(ready).boxed()),
    }
}
