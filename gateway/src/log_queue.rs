//! Writes the log of a running gateway through a bounded queue, so that a paused console cannot block the gateway.
//!
//! When the queue is full, lines are dropped, and a later line says how many.

use std::{
    io::{self, Write},
    sync::{OnceLock, mpsc},
    time::Duration,
};

use parking_lot::Mutex;
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};

use crate::tasks;

const MAX_LINES: usize = 4_096;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: OnceLock<NonBlocking> = OnceLock::new();
static WORKER: Mutex<Option<WorkerGuard>> = Mutex::new(None);

/// Calls [`finish`] when it is dropped, also by a panic.
#[must_use]
pub struct Guard;

impl Drop for Guard {
    fn drop(&mut self) {
        finish();
    }
}

pub fn start() -> Guard {
    QUEUE.get_or_init(|| {
        let builder =
            NonBlockingBuilder::default().buffered_lines_limit(MAX_LINES).thread_name("log");
        let (queue, worker) = builder.finish(Console { reported: 0 });
        *WORKER.lock() = Some(worker);
        queue
    });
    Guard
}

/// The queue while it runs, or else standard error. Each write must be whole lines.
pub fn writer() -> Box<dyn Write> {
    match QUEUE.get() {
        Some(queue) if WORKER.lock().is_some() => Box::new(queue.clone()),
        _ => Box::new(io::stderr()),
    }
}

pub fn dropped() -> u64 {
    QUEUE.get().map_or(0, |queue| queue.error_counter().dropped_lines() as u64)
}

/// Writes the remaining lines before the process ends, unless the console stays paused.
pub fn finish() {
    let worker = WORKER.lock().take();
    let (done, is_done) = mpsc::sync_channel::<()>(0);
    // Dropping the worker flushes the queue. If the queue is full, that prints a message, which blocks on a paused
    // console. So another thread drops the worker.
    let _ = tasks::thread("log", move || {
        drop(worker);
        drop(done);
    });
    let _ = is_done.recv_timeout(FLUSH_TIMEOUT);
}

struct Console {
    /// The dropped lines that the log has mentioned.
    reported: u64,
}

impl Write for Console {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        io::stderr().write(line)
    }

    /// Called when the queue is empty.
    fn flush(&mut self) -> io::Result<()> {
        let lines = dropped() - self.reported;
        if lines > 0 {
            self.reported += lines;
            tracing::warn!(lines, "dropped log lines while the console was blocked");
        }
        Ok(())
    }
}
