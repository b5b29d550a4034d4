//! Spawns all tasks and threads of the gateway.
//!
//! A task belongs to the [`Tasks`] group that started it. It has a name, a token that tells it to stop, and
//! is waited for at shutdown. An [`OwnedTask`] belongs to its holder instead, and is aborted when
//! dropped.
//!
//! Futures, closures and their results are boxed here. Otherwise tokio's code for a task would be compiled
//! again for each caller.

use std::{
    any::Any,
    future::Future,
    io,
    marker::PhantomData,
    panic::AssertUnwindSafe,
    pin::Pin,
    sync::Arc,
    task::{self, Poll},
    thread,
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use tokio::{sync::Semaphore, task::JoinHandle};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument;

/// A group of tasks that stop together. Clones share the same group.
#[derive(Clone, Debug)]
pub struct Tasks {
    tracker: TaskTracker,
    token: CancellationToken,
}

impl Default for Tasks {
    fn default() -> Self {
        Self::new()
    }
}

impl Tasks {
    pub fn new() -> Self {
        Self { tracker: TaskTracker::new(), token: CancellationToken::new() }
    }

    /// Creates a separate group. Its token is cancelled together with this one's, or alone.
    pub fn child(&self) -> Self {
        Self { tracker: TaskTracker::new(), token: self.token.child_token() }
    }

    /// Cancelled when the group must stop.
    pub fn token(&self) -> &CancellationToken {
        &self.token
    }

    /// Runs a future to completion. It must watch [`Self::token`] itself. A panic ends only this task.
    pub fn spawn<F>(&self, name: &'static str, future: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(name, Box::pin(future));
    }

    fn spawn_boxed(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let tracked = self.tracker.track_future(watched(name, future));
        #[allow(clippy::disallowed_methods, reason = "the one place that spawns")]
        tokio::spawn(tracked);
    }

    /// Whether the group was told to stop, and all tasks have ended.
    pub fn have_stopped(&self) -> bool {
        self.token.is_cancelled() && self.tracker.is_empty()
    }

    /// Cancels the token and waits for all tasks, up to the deadline. Returns whether all have ended.
    pub async fn stop(&self, deadline: Duration) -> bool {
        self.token.cancel();
        self.tracker.close();
        tokio::time::timeout(deadline, self.tracker.wait()).await.is_ok()
    }
}

/// Runs a future in the current span, and logs its panic.
fn watched<T>(
    name: &'static str,
    future: BoxFuture<'static, T>,
) -> impl Future<Output = Option<T>> {
    let caught = AssertUnwindSafe(future).catch_unwind().map(move |ended| {
        if ended.is_err() {
            tracing::error!(task = name, "a task panicked; please report this bug");
        }
        ended.ok()
    });
    caught.instrument(tracing::Span::current())
}

type AnyOutput = Box<dyn Any + Send>;

fn unbox<T: 'static>(output: AnyOutput) -> T {
    *output.downcast().expect("the function that spawned the task has boxed a T")
}

/// A task that makes progress even if its holder does not poll it. Needed for futures that hold a permit or
/// lock, because the holder may be busy while others wait for these. Aborted when dropped.
#[derive(Debug)]
pub struct OwnedTask<T>(JoinHandle<Option<AnyOutput>>, PhantomData<fn() -> T>);

/// Spawns a future that belongs to the holder of the result. A panic is logged, and leaves no result.
pub fn spawn_owned<T: Send + 'static>(
    name: &'static str,
    future: impl Future<Output = T> + Send + 'static,
) -> OwnedTask<T> {
    fn spawn(
        name: &'static str,
        future: BoxFuture<'static, AnyOutput>,
    ) -> JoinHandle<Option<AnyOutput>> {
        #[allow(clippy::disallowed_methods, reason = "the one place that spawns")]
        tokio::spawn(watched(name, future))
    }
    OwnedTask(
        spawn(name, Box::pin(future.map(|output| Box::new(output) as AnyOutput))),
        PhantomData,
    )
}

impl<T: 'static> Future for OwnedTask<T> {
    /// `None` if it panicked, or if the runtime is shutting down.
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Option<T>> {
        Pin::new(&mut self.0).poll(context).map(|ended| ended.ok().flatten().map(unbox))
    }
}

impl<T> Drop for OwnedTask<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Runs a blocking call off the async workers.
///
/// # Errors
/// When the call panicked or the runtime is shutting down.
pub async fn blocking<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    fn spawn(call: Box<dyn FnOnce() -> AnyOutput + Send>) -> JoinHandle<AnyOutput> {
        #[allow(clippy::disallowed_methods, reason = "the one place that spawns")]
        tokio::task::spawn_blocking(call)
    }
    spawn(Box::new(|| Box::new(call()))).await.map(unbox).map_err(io::Error::other)
}

/// Runs a blocking call off the async workers, once a permit is free. The call keeps the permit until it is
/// done, even if the caller no longer waits.
///
/// # Errors
/// When the call panicked, the runtime is shutting down, or the semaphore is closed.
pub async fn blocking_with_permit<T: Send + 'static>(
    permits: &Arc<Semaphore>,
    call: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let permit = permits.clone().acquire_owned().await.map_err(io::Error::other)?;
    let called = blocking(move || {
        let _permit = permit;
        call()
    });
    called.await
}

/// Lowers the priority of the calling thread permanently, so that its work does not delay events. Does
/// nothing on systems without thread priorities.
pub fn lower_priority() {
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{getpriority_process, setpriority_process};
        /// A nice value.
        const LOW: i32 = 10;
        // On Linux, `None` means the calling thread, not the process.
        let lowered = getpriority_process(None)
            .and_then(|priority| setpriority_process(None, priority.max(LOW)));
        if let Err(error) = lowered {
            tracing::debug!(%error, "a thread keeps its priority");
        }
    }
}

/// Starts a named thread for work that never awaits: verification, SQLite, the epoch ticker.
///
/// # Errors
/// When the operating system cannot start another thread.
pub fn thread(
    name: impl Into<String>,
    body: impl FnOnce() + Send + 'static,
) -> io::Result<thread::JoinHandle<()>> {
    fn spawn(name: String, body: Box<dyn FnOnce() + Send>) -> io::Result<thread::JoinHandle<()>> {
        #[allow(clippy::disallowed_methods, reason = "the one place that spawns")]
        thread::Builder::new().name(name).spawn(body)
    }
    spawn(name.into(), Box::new(body))
}

/// Runs the body of `main` with the 8 MiB of stack that Unix gives to the main thread. Windows gives 1 MiB.
pub fn with_main_stack<T: Send + 'static>(body: fn() -> T) -> T {
    if !cfg!(windows) {
        return body();
    }
    #[allow(clippy::disallowed_methods, reason = "the one place that spawns")]
    let spawned = thread::Builder::new().name("main".to_owned()).stack_size(8 << 20).spawn(body);
    match spawned {
        Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(_) => body(),
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use rustix::process::getpriority_process;

    use super::*;

    #[test]
    fn only_the_calling_thread_gets_a_low_priority() {
        let before = getpriority_process(None).unwrap();
        let lowered = thread("low", || {
            lower_priority();
            assert!(getpriority_process(None).unwrap() >= 10);
        });
        lowered.unwrap().join().unwrap();
        assert_eq!(getpriority_process(None).unwrap(), before);
    }
}
