//! The thread of a program, which sends it one request after the other. It has its own small runtime and
//! lives as long as the program, because a program ends with the thread that started it.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use prometheus_client::metrics::counter::Counter;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{
    ProgramAnswer, ProgramRequest, RequestQueue,
    launch::Launch,
    memory::ProcessId,
    process::{self, ProgramProcess},
    queue_limits::QueueLimits,
};
use crate::{
    chain::call_metrics::Calls,
    wasm::{
        bindings::nostr_gateway::plugin::log::Level, call_error::CallError, capabilities::PluginLog,
    },
};

/// How long a new program must keep running to count as started.
const MIN_RUNNING_TIME: Duration = Duration::from_millis(300);

/// Maximum time that an event may wait for its turn, unless it is imported.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long queued events are still evaluated after the shutdown was announced.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Shutdown signals: `closing` stops after [`DRAIN_TIMEOUT`], `ending` at once.
#[derive(Clone, Default)]
pub struct ShutdownTokens {
    pub closing: CancellationToken,
    pub ending: CancellationToken,
}

impl ShutdownTokens {
    async fn over(&self) {
        let soon = async {
            self.closing.cancelled().await;
            sleep(DRAIN_TIMEOUT).await;
        };
        tokio::select! {
            () = self.ending.cancelled() => {}
            () = soon => {}
        }
    }
}

/// State of a program's thread.
pub struct Runner {
    pub launch: Launch,
    pub time_ms: u64,
    pub max_answer: usize,
    pub log: Arc<PluginLog>,
    pub calls: Calls,
    /// Counts events that waited too long.
    pub busy: Counter,
    pub room: Arc<QueueLimits>,
    pub process: ProcessId,
    pub ends: ShutdownTokens,
}

impl Runner {
    /// Handles requests until there can be no more, or the gateway shuts down.
    /// Reports to `started` whether the program runs.
    pub fn run(
        self,
        queue: RequestQueue,
        started: &crossbeam_channel::Sender<Result<(), CallError>>,
    ) {
        match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime.block_on(self.serve(queue, started)),
            Err(error) => {
                let _ = started.send(Err(CallError::Program(format!("no runtime: {error}"))));
            }
        }
    }

    async fn serve(
        self,
        mut queue: RequestQueue,
        started: &crossbeam_channel::Sender<Result<(), CallError>>,
    ) {
        let mut live_process = match self.start() {
            Ok(live_process) => Some(live_process),
            Err(failure) => return drop(started.send(Err(failure))),
        };
        if let Some(new) = &mut live_process
            && let Err(failure) = process::check_startup(new, MIN_RUNNING_TIME).await
        {
            self.end(live_process.take()).await;
            return drop(started.send(Err(failure)));
        }
        let _ = started.send(Ok(()));

        let mut over = pin!(self.ends.over());
        loop {
            let next = async {
                match &mut live_process {
                    Some(live_process) => live_process.listen_while(queue.next()).await,
                    None => Ok(queue.next().await),
                }
            };
            let next = tokio::select! {
                biased;
                () = &mut over => break,
                next = next => next,
            };
            let request = match next {
                Ok(Some(request)) => request,
                Ok(None) => break,
                Err(failure) => {
                    // No event was lost. The next one starts a new process.
                    self.log.write(Level::Warn, &format!("stopping the program: {failure}"));
                    self.end(live_process.take()).await;
                    continue;
                }
            };
            let reply = tokio::select! {
                biased;
                () = &mut over => {
                    request.respond(ProgramAnswer::Stopping);
                    break;
                }
                reply = self.answer(&mut live_process, &request) => reply,
            };
            request.respond(reply);
        }
        queue.end();
        self.process.set(None);
        if let Some(live_process) = live_process {
            live_process.retire().await;
        }
    }

    async fn answer(
        &self,
        live_process: &mut Option<ProgramProcess>,
        request: &ProgramRequest,
    ) -> ProgramAnswer {
        let (health, started_at) = (&request.health, Instant::now());
        if request.since.elapsed() > QUEUE_TIMEOUT && !request.place.may_wait_long() {
            self.busy.inc();
            return ProgramAnswer::Busy;
        }
        let Some(permit) = health.breaker.may_run(started_at) else {
            self.calls.failed.inc();
            return ProgramAnswer::Failed(None);
        };
        self.room.set_in_flight(true);
        let answer = self.ask(live_process, request).await;
        self.room.set_in_flight(false);
        let elapsed = started_at.elapsed();
        health.record_duration(elapsed);
        self.calls.seconds.observe(elapsed.as_secs_f64());
        match answer {
            Ok(verdict) => {
                health.succeeded();
                self.calls.count(&verdict);
                ProgramAnswer::Verdict(verdict)
            }
            Err(failure) => {
                self.calls.failed.inc();
                self.calls.traps.inc();
                health.failed(&self.log, &failure, permit);
                self.end(live_process.take()).await;
                ProgramAnswer::Failed(Some(failure))
            }
        }
    }

    async fn ask(
        &self,
        live_process: &mut Option<ProgramProcess>,
        request: &ProgramRequest,
    ) -> Result<super::Verdict, CallError> {
        let live_process = match live_process {
            Some(live_process) => live_process,
            None => live_process.insert(self.start()?),
        };
        live_process.ask(&request.request, &request.id, self.time_ms).await
    }

    fn start(&self) -> Result<ProgramProcess, CallError> {
        let live_process =
            ProgramProcess::start(&self.launch, self.max_answer, Arc::clone(&self.log))?;
        tracing::debug!(process = live_process.id(), "program of a plugin started");
        self.process.set(live_process.id());
        Ok(live_process)
    }

    async fn end(&self, live_process: Option<ProgramProcess>) {
        self.process.set(None);
        if let Some(live_process) = live_process {
            tracing::debug!(process = live_process.id(), "ending the program of a plugin");
            live_process.kill().await;
        }
    }
}
