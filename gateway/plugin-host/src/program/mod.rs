//! Runs programs as plugins: processes that speak strfry's write policy protocol, JSON lines on standard
//! input and output. They are not sandboxed.
//!
//! Each program has a thread and a queue. An event that a program evaluates is suspended, so that only events
//! in its scope wait for it. The chain continues with the event afterwards.

mod files;
#[cfg(any(test, fuzz_checks))]
pub mod fuzz;
mod launch;
mod lines;
mod memory;
mod process;
mod protocol;
mod queue_limits;
mod runner;

use std::{
    mem,
    path::{Path, PathBuf},
    sync::Arc,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    Context, MAX_IMPORTS_IN_FLIGHT,
    metrics::{Metrics, PluginLabels},
};
use nostr_gateway_protocol::{EventId, VerifiedEvent};
use nostr_gateway_sys::tasks;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::mpsc;

pub use files::{Packed, hash, pack};
#[cfg(unix)]
pub use launch::become_program;
pub use launch::{COMMAND, Launch};
pub use protocol::request;
pub use queue_limits::SenderKey;

use super::{
    chain::{call_metrics::Calls, health::PluginHealth, verdict::Verdict},
    package::manifest::Manifest,
    wasm::{capabilities::PluginLog, plugin::PluginError},
};
use crate::wasm::call_error::CallError;
use memory::{ProcessId, ProgramMemory};
use queue_limits::{QueueLimits, QueuePermit, SharedCapacity};
use runner::{Runner, ShutdownTokens};

/// Longer than an event waits in the queue and for its answer.
pub const MAX_ANSWER_TIME: Duration = Duration::from_secs(45);

/// A program. If its process has ended, the next event starts it again. Stopped when dropped.
pub struct Program {
    pub manifest: Manifest,
    pub log: Arc<PluginLog>,
    queue: mpsc::Sender<ProgramRequest>,
    imports: mpsc::Sender<ProgramRequest>,
    room: Arc<QueueLimits>,
    /// Counts events that were rejected because too many were waiting.
    busy: Counter,
    memory: Option<ProgramMemory>,
}

/// Result of a request to a program.
pub enum ProgramAnswer {
    Verdict(Verdict),
    /// `None` if it was not asked.
    Failed(Option<CallError>),
    /// Too many events are waiting already.
    Busy,
    /// The gateway is shutting down.
    Stopping,
}

type AnswerCallback = Box<dyn FnOnce(ProgramAnswer) + Send>;

/// An event that waits for a program.
struct ProgramRequest {
    health: Arc<PluginHealth>,
    request: Vec<u8>,
    id: EventId,
    since: Instant,
    callback: AnswerCallback,
    place: QueuePermit,
}

/// Queued requests to a program.
struct RequestQueue {
    events: mpsc::Receiver<ProgramRequest>,
    /// Requests for imported events. They have the lowest priority, because no client waits for their `OK`.
    imports: mpsc::Receiver<ProgramRequest>,
}

impl RequestQueue {
    /// Returns the next request, or `None` when there can be no more.
    async fn next(&mut self) -> Option<ProgramRequest> {
        tokio::select! {
            biased;
            Some(program_request) = self.events.recv() => Some(program_request),
            Some(program_request) = self.imports.recv() => Some(program_request),
            else => None,
        }
    }

    /// Answers all queued requests with [`ProgramAnswer::Stopping`].
    fn end(self) {
        for mut queue in [self.events, self.imports] {
            queue.close();
            while let Ok(program_request) = queue.try_recv() {
                program_request.respond(ProgramAnswer::Stopping);
            }
        }
    }
}

impl ProgramRequest {
    fn respond(self, answer: ProgramAnswer) {
        (self.callback)(answer);
    }
}

impl Program {
    /// Queues a request about an event, without blocking. Calls `callback` once
    /// with the result, on this thread or another.
    pub fn ask(
        &self,
        health: &Arc<PluginHealth>,
        id: EventId,
        request: Vec<u8>,
        source: SenderKey,
        callback: AnswerCallback,
    ) {
        let queue = match source {
            SenderKey::Import => &self.imports,
            _ => &self.queue,
        };
        let Some(place) = self.room.try_acquire(source, request.len()) else {
            self.busy.inc();
            return callback(ProgramAnswer::Busy);
        };
        let (health, since) = (Arc::clone(health), Instant::now());
        let program_request = ProgramRequest { health, request, id, since, callback, place };
        if let Err(refused) = queue.try_send(program_request) {
            // The queue has space for all admitted requests, so its thread has ended.
            refused.into_inner().respond(ProgramAnswer::Stopping);
        }
    }

    /// Waits for the verdict. Like imports, this lets arriving events go first.
    pub(crate) fn evaluate(
        &self,
        health: &Arc<PluginHealth>,
        event: &VerifiedEvent,
        context: &Context<'_>,
    ) -> Result<Verdict, CallError> {
        let (reply, answer) = crossbeam_channel::bounded(1);
        self.ask(
            health,
            event.id,
            request(event, context),
            SenderKey::Import,
            Box::new(move |answer| drop(reply.send(answer))),
        );
        match answer.recv() {
            Ok(ProgramAnswer::Verdict(verdict)) => Ok(verdict),
            Ok(ProgramAnswer::Failed(Some(failure))) => Err(failure),
            _ => Err(CallError::Program("the program gave no verdict".to_owned())),
        }
    }

    /// Updates the memory metric.
    pub fn measure(&self) {
        self.memory.iter().for_each(ProgramMemory::measure);
    }
}

/// All programs of a chain.
pub struct Programs {
    /// The gateway's own executable, if programs must end with the gateway.
    launcher: Option<PathBuf>,
    /// Whether the programs are in the plugins folder, and not only tested.
    are_installed: bool,
    ends: ShutdownTokens,
    room: SharedCapacity,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Programs {
    pub fn new(launcher: Option<PathBuf>, are_installed: bool) -> Self {
        Self {
            launcher,
            are_installed,
            ends: ShutdownTokens::default(),
            room: SharedCapacity::for_all(),
            threads: Mutex::default(),
        }
    }

    /// Starts the program in a plugin's folder, and checks for a moment that it keeps running.
    ///
    /// # Errors
    /// When it cannot be started or ends at once.
    pub fn start(
        &self,
        manifest: Manifest,
        folder: &Path,
        log: Arc<PluginLog>,
        metrics: &Metrics,
    ) -> Result<Arc<Program>, PluginError> {
        let mut launch = Launch::new(folder, &manifest.program, self.launcher.as_deref())
            .map_err(PluginError::Program)?;
        launch.is_installed = self.are_installed;
        let room = QueueLimits::new(self.room.clone());
        let labels = PluginLabels { plugin: manifest.id.clone(), verdict: "busy" };
        let busy = metrics.plugin_calls.get_or_create_owned(&labels);
        let process = ProcessId::default();
        let memory = ProgramMemory::new(process.clone(), &manifest.id, metrics);
        let runner = Runner {
            process,
            busy: busy.clone(),
            launch,
            time_ms: manifest.limits.time_ms,
            max_answer: usize::try_from(manifest.limits.output_bytes).unwrap_or(usize::MAX),
            log: log.clone(),
            calls: Calls::new(&manifest.id, metrics),
            room: Arc::clone(&room),
            ends: self.ends.clone(),
        };
        let (queue, events) = mpsc::channel(queue_limits::EVENTS);
        let (imports, imported) = mpsc::channel(MAX_IMPORTS_IN_FLIGHT);
        let request_queue = RequestQueue { events, imports: imported };
        let (started, start) = crossbeam_channel::bounded(1);
        let name = format!("program-{}", manifest.id);
        let thread = tasks::thread(name, move || runner.run(request_queue, &started))?;
        let mut threads = self.threads.lock();
        threads.retain(|thread| !thread.is_finished());
        threads.push(thread);
        drop(threads);
        let gone = || PluginError::Program("its thread ended".to_owned());
        start.recv().map_err(|_| gone())??;
        tracing::warn!(
            plugin = %manifest.id,
            "the plugin is a program and not sandboxed: it has all permissions of the gateway"
        );
        Ok(Arc::new(Program { manifest, log, queue, imports, room, busy, memory }))
    }

    /// Announces the shutdown: programs have a moment left for the events in their queues.
    pub fn close(&self) {
        self.ends.closing.cancel();
    }

    /// Stops all programs and waits for them, some seconds at most. Blocks.
    pub fn end(&self) {
        self.ends.ending.cancel();
        let threads = mem::take(&mut *self.threads.lock());
        threads.into_iter().for_each(|thread| drop(thread.join()));
    }
}

impl Drop for Programs {
    fn drop(&mut self) {
        self.end();
    }
}
