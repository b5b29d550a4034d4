//! Tests a plugin with the lines of a file, in a small gateway that has only this plugin.
//!
//! The chain, the pipeline, the store, jobs and later hiding are the gateway's own code. A test differs in three ways:
//! it does one thing at a time, the lines set the clock (`time.rs`), and HTTP is scripted. It learns the plugin's
//! answers from its [`Trace`](crate::trace::Trace).

mod events;
mod input;
mod policy;
mod time;

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    EventWriter, Ingest, JoinedTopics, Policy, Presence, ReviewQueue, RotationPolicy, StoreError,
    VisitPolicy, event::hiding::HidingStore,
};
use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::clock;
use tokio::runtime::Handle;

pub use crate::trace::Answer;
pub use events::store_directly;
pub use input::{Arrival, LineError, TestCase, TestQuery, parse};

use crate::{
    HostServices, PluginChain,
    chain::{background::ManualBackground, entry::ChainEntry, hiding::ManualHiding},
    package::install::{InstallError, Package},
    scripted_http::ScriptedHttp,
    trace::{Step, Subject},
};
use policy::TestPolicy;
use time::Schedule;

pub trait TestStore: EventWriter + ReviewQueue + HidingStore {}

impl<T: EventWriter + ReviewQueue + HidingStore> TestStore for T {}

/// The parts of the gateway beside the plugin.
pub struct TestGateway {
    pub ingest: Ingest,
    pub store: Arc<dyn TestStore>,
    /// Blocks.
    pub remove_expired: Box<dyn Fn() -> Result<(), StoreError>>,
    pub runtime: Handle,
}

/// How much of the gateway a test runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    Whole,
    /// As version 0.4.0, for its golden files: one call for each line, and the first run of its jobs.
    FirstVerdicts,
}

/// A plugin that has started, and needs a pipeline to become a [`TestRun`].
pub struct TestedPlugin {
    chain: PluginChain,
    entry: Arc<ChainEntry>,
    http: Arc<ScriptedHttp>,
    policy: TestPolicy,
}

/// What has become of one line.
#[derive(Debug)]
pub struct LineResult {
    /// The plugin's answer to the line itself. For an event that waits, this is the verdict of the job's first run.
    pub answer: Answer,
    /// Duration of the call; `None` if there was none.
    pub took: Option<Duration>,
    /// What the gateway does, if the answer does not tell.
    pub remark: Option<String>,
    pub later: Vec<LaterChange>,
}

/// A new decision about an earlier event.
#[derive(Debug)]
pub struct LaterChange {
    /// The line that has caused it, or has let its time come.
    pub line: usize,
    pub answer: Answer,
}

/// The results of all lines, and the later changes of each event that was in the store from the start.
pub struct TestResults {
    pub lines: Vec<LineResult>,
    pub stored: Vec<Vec<LaterChange>>,
}

/// Where the later changes of an event are listed: an index into a list of [`TestResults`].
#[derive(Clone, Copy)]
enum Source {
    Line(usize),
    Stored(usize),
}

pub struct TestRun {
    plugin: TestedPlugin,
    gateway: TestGateway,
    mode: Mode,
    background: Option<ManualBackground>,
    hiding: ManualHiding,
    schedule: Schedule,
    /// The number of the line that is running.
    line: usize,
    sources: HashMap<EventId, Source>,
    results: TestResults,
}

impl LineResult {
    const fn untimed(answer: Answer) -> Self {
        Self { answer, took: None, remark: None, later: Vec::new() }
    }
}

impl TestedPlugin {
    /// Starts a plugin with all its capabilities. Blocks while compiling, and runs plugin code.
    ///
    /// # Errors
    /// When it does not run.
    pub fn start(
        package: &Package,
        services: HostServices,
        joined: JoinedTopics,
    ) -> Result<Self, InstallError> {
        let http = Arc::new(ScriptedHttp::default());
        let services = HostServices { http: http.clone(), ..services };
        let (chain, entry) = package.start_alone(services)?;

        entry.log().inspect(|log| log.trace.turn_on());
        let policy = TestPolicy::new(chain.new_worker(), joined);
        Ok(Self { chain, entry, http, policy })
    }

    pub fn policy(&self) -> Arc<dyn Policy> {
        Arc::new(self.policy.clone())
    }

    fn take_steps(&self) -> Vec<Step> {
        self.entry.log().map(|log| log.trace.take()).unwrap_or_default()
    }
}

impl Drop for TestedPlugin {
    fn drop(&mut self) {
        self.chain.end();
    }
}

impl TestRun {
    /// Runs all cases in their order. The events of `stored` are in the store already. Blocks, and sets the clock of the
    /// process.
    ///
    /// # Errors
    /// When the store fails.
    pub fn run(
        plugin: TestedPlugin,
        gateway: TestGateway,
        mode: Mode,
        stored: &[TestCase],
        cases: &[TestCase],
    ) -> Result<TestResults, StoreError> {
        let (chain, entry) = (&plugin.chain, &plugin.entry);
        let TestGateway { ingest, store, .. } = &gateway;
        let mut run = Self {
            background: ManualBackground::new(chain, entry, ingest.clone(), store.clone()),
            hiding: ManualHiding::new(chain, store.clone()),
            schedule: Schedule::new(entry, cases),
            line: 0,
            sources: HashMap::new(),
            results: TestResults { lines: Vec::new(), stored: Vec::new() },
            plugin,
            gateway,
            mode,
        };

        for (index, case) in stored.iter().enumerate() {
            run.note_event(case, Source::Stored(index));
            run.results.stored.push(Vec::new());
        }
        for case in cases {
            run.run_line(case)?;
        }
        Ok(run.results)
    }

    fn run_line(&mut self, case: &TestCase) -> Result<(), StoreError> {
        self.line = case.line;

        // A response is in place before the timer's first run. No time passes for it.
        let lets_time_pass = self.mode == Mode::Whole && !matches!(case.query, TestQuery::Http(..));
        let timer_failure = if lets_time_pass { self.pass_time(case.now)? } else { None };
        clock::simulate(case.now);

        // A pause lasts for real time, so the result would depend on the speed of the machine.
        self.plugin.entry.health.breaker.lift();

        let own_event = case.event().map(|event| event.id);
        let was_stored = self.is_stored(case)?;
        let mut result = self.ask(&case.query)?;
        result.remark =
            result.remark.or(timer_failure.map(|why| format!("the timer has failed: {why}")));

        // What becomes of a stored event is listed with the line that has stored it, unless it waits again.
        if !was_stored || matches!(result.answer, Answer::Hold(_)) {
            self.note_event(case, Source::Line(self.results.lines.len()));
        }

        // The jobs that a line queues belong to its answer.
        let mut steps = self.run_jobs()?;
        let is_own_verdict = |step: &Step| {
            matches!(step.subject, Subject::Other)
                || own_event.map(Subject::Waiting) == Some(step.subject)
        };
        if let Some(index) = steps.iter().position(is_own_verdict) {
            result.answer = steps.remove(index).answer;
        }

        self.results.lines.push(result);
        self.list_changes(steps);
        if self.mode == Mode::Whole { self.settle() } else { Ok(()) }
    }

    fn is_stored(&self, case: &TestCase) -> Result<bool, StoreError> {
        let Some(event) = case.event() else { return Ok(false) };
        Ok(self.gateway.store.presence(event, &[])? == Presence::Known)
    }

    fn ask(&mut self, query: &TestQuery) -> Result<LineResult, StoreError> {
        let chain = &self.plugin.chain;
        let started_at = Instant::now();

        match query {
            TestQuery::Event { event, arrival } => return self.ask_about_event(event, arrival),
            TestQuery::Http(url, response) => {
                self.plugin.http.set(url.clone(), response.clone());
                return Ok(LineResult::untimed(self.download(url)));
            }
            TestQuery::Timer => return Ok(LineResult::untimed(self.run_timer())),
            TestQuery::Time => return Ok(LineResult::untimed(Answer::Done)),
            TestQuery::Read(query) => drop(chain.run_hooks(query.clone())),
            TestQuery::Visit(topic) => drop(chain.may_visit(topic)),
            TestQuery::Rotation(query) => drop(chain.decide(query)),
        }

        let took = Some(started_at.elapsed());
        Ok(match self.plugin.take_steps().into_iter().next() {
            Some(Step { answer, .. }) => LineResult { took, ..LineResult::untimed(answer) },
            None => LineResult::untimed(Answer::NotAsked),
        })
    }

    fn download(&self, url: &url::Url) -> Answer {
        let Some(background) = &self.background else { return Answer::NotAsked };
        let downloaded = self.gateway.runtime.block_on(background.download(url));
        downloaded.map_or_else(Answer::Failed, |()| Answer::Done)
    }

    fn run_timer(&self) -> Answer {
        let Some(background) = self.background.as_ref().filter(|work| work.has_jobs()) else {
            return Answer::NotAsked;
        };
        self.gateway.runtime.block_on(background.run_timer());
        self.plugin.take_steps().pop().map_or(Answer::Done, |failure| failure.answer)
    }

    /// Runs the jobs that are due, and returns what they have decided.
    fn run_jobs(&self) -> Result<Vec<Step>, StoreError> {
        if let Some(background) = &self.background {
            self.gateway.runtime.block_on(background.run_due_jobs())?;
            self.gateway.runtime.block_on(self.plugin.policy.wait_for_effects());
        }
        Ok(self.plugin.take_steps())
    }

    /// Does all that a gateway would do in the background at this time.
    fn settle(&mut self) -> Result<(), StoreError> {
        let steps = self.run_jobs()?;
        self.list_changes(steps);

        self.hiding.run_requests();
        self.list_changes(self.plugin.take_steps());
        Ok(())
    }

    /// Remembers where the event of a case comes from, and when it expires.
    fn note_event(&mut self, case: &TestCase, source: Source) {
        if let Some(event) = case.event() {
            self.sources.insert(event.id, source);
            self.schedule.add_expiry(event);
        }
    }

    /// Lists decisions with the source of their event. The failures of retried jobs are only in the log, as
    /// in a gateway.
    fn list_changes(&mut self, steps: Vec<Step>) {
        for Step { subject, answer } in steps {
            let later = match subject.event().and_then(|id| self.sources.get(&id)) {
                Some(Source::Line(index)) => &mut self.results.lines[*index].later,
                Some(Source::Stored(index)) => &mut self.results.stored[*index],
                None => continue,
            };
            later.push(LaterChange { line: self.line, answer });
        }
    }
}
