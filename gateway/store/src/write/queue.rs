//! The sending side of the writer's queue. Closing the store removes it.

use std::thread::JoinHandle;

use crossbeam_channel::Sender;
use nostr_gateway_pipeline::{Removal, StoreError, Write};
use nostr_gateway_sys::tasks;
use parking_lot::{Mutex, RwLock};
use rusqlite::Connection;
use tokio::sync::oneshot;

use super::backpressure::Backpressure;
use crate::memory::topic_versions::ChangeTracker;

/// A command for the writer. While the store is open, all changes of `gateway.db` go through its queue.
pub(crate) enum WriteCommand {
    /// Boxed, because the queue allocates space for all events in flight at the start.
    Write(Box<Write>),
    Remove(Removal, Answer),
    /// Events selected by retention or expiry; already removed ones are skipped.
    Evict(Vec<i64>, Answer),
    /// A small change of other tables, as part of the next commit.
    Run(Change, Answer),
}

impl WriteCommand {
    /// An empty command. It is answered when all earlier commits are on disk, also after a failed flush.
    pub fn flush(answer: Answer) -> Self {
        Self::Run(Box::new(|_, _| Ok(0)), answer)
    }
}

/// Returns the number of changed rows, and marks the topics whose discarded events it changed. It may run
/// again on a full disk or after damage. Any other error fails all commands of its group.
pub(crate) type Change = Box<dyn Fn(&Connection, &ChangeTracker) -> rusqlite::Result<u64> + Send>;

/// Called once, after the commit or on failure, with the number of removed events or changed rows.
pub(crate) type Answer = Box<dyn FnOnce(Result<u64, StoreError>) + Send>;

pub(crate) struct WriteQueue {
    pub backpressure: Backpressure,
    queue: RwLock<Option<Sender<WriteCommand>>>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl WriteQueue {
    pub fn new(queue: Sender<WriteCommand>, thread: JoinHandle<()>) -> Self {
        Self {
            backpressure: Backpressure::new(),
            queue: RwLock::new(Some(queue)),
            thread: Mutex::new(Some(thread)),
        }
    }

    /// Queues a command; blocks while the queue is full.
    pub fn send(&self, command: WriteCommand) -> Result<(), StoreError> {
        let queue = self.queue.read().clone();
        queue.ok_or(StoreError::Closed)?.send(command).map_err(|_| StoreError::Closed)
    }

    /// Queues a command unless the queue is full.
    pub fn try_send(&self, command: WriteCommand) -> bool {
        let queue = self.queue.read();
        queue.as_ref().is_some_and(|queue| queue.try_send(command).is_ok())
    }

    /// Queues a command and waits for its result. Must not run on an async worker thread.
    pub fn send_and_wait(
        &self,
        command: impl FnOnce(Answer) -> WriteCommand,
    ) -> Result<u64, StoreError> {
        let (answer, result) = crossbeam_channel::bounded(1);
        self.send(command(Box::new(move |reply| drop(answer.send(reply)))))?;
        result.recv().map_err(|_| StoreError::Closed)?
    }

    /// Commits a change, and returns its number of rows. A queued change is committed even if the caller
    /// stops waiting.
    pub async fn change(
        &self,
        change: impl Fn(&Connection, &ChangeTracker) -> rusqlite::Result<usize> + Send + 'static,
    ) -> Result<u64, StoreError> {
        let (answer, result) = oneshot::channel();
        let command = WriteCommand::Run(
            Box::new(move |connection, changed| Ok(change(connection, changed)? as u64)),
            Box::new(move |reply| drop(answer.send(reply))),
        );
        let queue = self.queue.read().clone().ok_or(StoreError::Closed)?;
        // Only a full queue takes a thread, because hundreds of relays may save their cursors together.
        match queue.try_send(command) {
            // The writer stops only when all senders are dropped.
            Ok(()) => drop(queue),
            Err(unsent) => {
                // A failure drops the command, and with it `answer`.
                let _ = tasks::blocking(move || drop(queue.send(unsent.into_inner()))).await;
            }
        }
        result.await.map_err(|_| StoreError::Closed)?
    }

    /// Whether the writer thread is running.
    pub fn is_open(&self) -> bool {
        let thread = self.thread.lock();
        thread.as_ref().is_some_and(|thread| !thread.is_finished())
    }

    pub fn close(&self) -> Option<JoinHandle<()>> {
        self.queue.write().take();
        self.thread.lock().take()
    }
}
