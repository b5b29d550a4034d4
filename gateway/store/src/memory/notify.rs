//! Notifies the store's background threads of commits and shutdown. Does not use the runtime's clock, so the
//! threads can outlive the runtime.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Condvar, Mutex};

/// Notified after each commit and flush, and when the search index is requested.
#[derive(Default)]
pub(crate) struct CommitNotifier {
    lock: Mutex<()>,
    rung: Condvar,
}

impl CommitNotifier {
    pub fn notify(&self) {
        // Taking the lock ensures that a thread which has just checked its condition is already waiting.
        drop(self.lock.lock());
        self.rung.notify_all();
    }

    /// Waits until the condition holds, and checks it on every notification. Returns whether it held before
    /// the timeout.
    pub fn wait(&self, time: Duration, condition: impl Fn() -> bool) -> bool {
        let mut lock = self.lock.lock();
        !self.rung.wait_while_for(&mut lock, |()| !condition(), time).timed_out()
    }
}

/// Asks a thread to stop.
#[derive(Clone, Default)]
pub(crate) struct StopFlag(Arc<AtomicBool>);

impl StopFlag {
    /// The caller must wake the thread.
    pub fn set(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    /// Sleeps; unparking the thread after [`Self::set`] ends the sleep.
    pub fn sleep(&self, time: Duration) {
        let started = Instant::now();
        while !self.is_set() {
            let Some(left) = time.checked_sub(started.elapsed()) else { return };
            thread::park_timeout(left);
        }
    }
}
