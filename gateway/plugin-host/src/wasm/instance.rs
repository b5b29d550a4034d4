//! One running instance of a plugin, and calls to it within its limits.

use std::{mem, sync::Arc, time::Duration};

use nostr_gateway_pipeline::ClientQuery;
use wasmtime::{Store, StoreLimits, StoreLimitsBuilder, Trap};

use super::{
    bindings::{
        nostr_gateway::plugin::types,
        rotation::exports::nostr_gateway::plugin::rotation::{Decision, Topic},
    },
    call_error::CallError,
    capabilities::{
        Facts, HidingCalls, Host, LookupQuota, Lookups, Shared, downloads::Files, jobs::JobCall,
    },
    deadline::Deadline,
    exports::{Exports, Hooks},
    memory::InstanceMemory,
    plugin::Plugin,
    query::{self, Checked},
};
use crate::{chain::verdict::Verdict, package::manifest::LimitsOfCall, sanitize::one_line};

/// Time limit for creating an instance and its `init`, in milliseconds. Higher than for
/// calls, because `init` reads the configuration.
pub const INIT_MS: u64 = 2_000;

const JOB_MS: u64 = 30_000;
/// Enough for interpreters compiled to WebAssembly. The manifest limits the memory itself.
const MAX_CORE_INSTANCES: usize = 64;
const MAX_TABLES: usize = 64;
/// [`InstanceMemory`] limits all of them together.
const MAX_MEMORIES: usize = 8;
const MAX_TABLE_ELEMENTS: usize = 100_000;

/// An instance with its memory.
pub struct Instance {
    store: Store<Host>,
    exports: Exports,
    hooks: Hooks,
    plugin: Arc<Plugin>,
    /// False after a failed call.
    alive: bool,
}

impl Instance {
    /// Creates an instance and calls its `init`. Runs plugin code: never call it on an async worker.
    ///
    /// # Errors
    /// When it exceeds a limit, traps, or its `init` returns an error.
    pub fn new(plugin: &Arc<Plugin>) -> Result<Self, CallError> {
        Self::with_state(plugin, &plugin.shared)
    }

    /// Like [`Self::new`], with other state for its capabilities.
    pub fn with_state(plugin: &Arc<Plugin>, shared: &Arc<Shared>) -> Result<Self, CallError> {
        Self::with_files(
            plugin,
            shared,
            shared.downloads.as_ref().map(|files| files.load_full()).unwrap_or_default(),
        )
    }

    /// Like [`Self::with_state`], with downloads that may not be the current ones yet.
    pub fn with_files(
        plugin: &Arc<Plugin>,
        shared: &Arc<Shared>,
        files: Arc<Files>,
    ) -> Result<Self, CallError> {
        let mut store = store(plugin, shared, files);
        let started = plugin.component.start(&mut store);
        let (exports, hooks, result) = plugin.end_call(started, store.data(), INIT_MS)?;
        result.map_err(|text| CallError::init(&text))?;
        if let Some(state) = &shared.hiding {
            state.record_init(&store.data().hiding.requests);
        }
        *shared.problem.lock() = store.data_mut().problem.take();
        Ok(Self { store, exports, hooks, plugin: Arc::clone(plugin), alive: true })
    }

    /// Returns the instance in this place, after replacing one that is missing, has failed or is outdated.
    pub fn reuse<'a>(
        place: &'a mut Option<Self>,
        plugin: &Arc<Plugin>,
    ) -> Result<&'a mut Self, CallError> {
        let usable = place.take().filter(|instance| instance.alive && !instance.is_outdated());
        Ok(place.insert(usable.map_or_else(|| Self::new(plugin), Ok)?))
    }

    /// Takes what the last call, which may be `init`, has hidden and requested.
    pub fn take_hiding_calls(&mut self) -> HidingCalls {
        let mut calls = mem::take(&mut self.store.data_mut().hiding);
        for hide in &mut calls.hides {
            hide.plugin = Some(self.plugin.manifest.id.clone());
        }
        calls
    }

    /// Returns whether a download has changed since its `init`.
    pub fn is_outdated(&self) -> bool {
        let host = self.store.data();
        host.shared
            .downloads
            .as_ref()
            .is_some_and(|downloads| !Arc::ptr_eq(&downloads.load(), &host.files))
    }

    /// Returns whether the instance can be used again.
    pub fn is_alive(&self) -> bool {
        self.alive
    }

    /// Evaluates one event. `left` is what remains of the chain's time budget of `whole_ms`. Runs plugin code:
    /// never call it on an async worker.
    ///
    /// # Errors
    /// When it exceeds a limit, traps, or returns an invalid verdict. The instance cannot be used afterwards.
    pub fn evaluate(
        &mut self,
        event: types::EventParam<'_>,
        context: types::Context<'_>,
        facts: Facts,
        left: Duration,
        whole_ms: u64,
    ) -> Result<Verdict, CallError> {
        let own_ms = self.plugin.manifest.limits.time_ms.min(whole_ms);
        let left_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX).max(1);
        let time_ms = own_ms.min(left_ms);
        self.alive = false;
        begin(&mut self.store, time_ms);
        self.store.data_mut().describe(facts);
        let store = &mut self.store;
        let verdict = match &self.exports {
            Exports::Filter(evaluate) => {
                evaluate.call(store, (event, context)).map(|(verdict,)| verdict)
            }
            Exports::FirstFilter(evaluate) => {
                evaluate.call(store, (event, context)).map(|(verdict,)| verdict.into())
            }
            Exports::Topics { topics, .. } => topics
                .call(store, (event, context))
                .map(|(topics,)| topics.map_or(types::Verdict::Accept, types::Verdict::Route)),
            Exports::Rotation(_) => return Err(CallError::trap("it does not evaluate events")),
        };
        let awaited = self.store.data_mut().awaited.take();
        let verdict =
            self.plugin.end_call(verdict, self.store.data(), time_ms).map_err(|failure| {
                match failure {
                    // Other plugins used up the time if they left this one less than half of its own.
                    CallError::Time(_) if time_ms < own_ms / 2 => CallError::Budget(whole_ms),
                    failure => failure,
                }
            })?;
        let verdict = Verdict::check(verdict).map_err(CallError::Verdict)?;
        self.alive = true;
        Ok(match (verdict, awaited) {
            (Verdict::Hold(_), Some(job)) => Verdict::Wait(job),
            (verdict, _) => verdict,
        })
    }

    /// Like [`Self::may_visit`], asks the read hook.
    pub fn check_query(&mut self, query: &ClientQuery, left_ms: u64) -> Result<Checked, CallError> {
        let Some(check) = self.hooks.check else { return Ok(Checked::Accept) };
        let time_ms = self.plugin.manifest.limits.time_ms.min(left_ms);
        begin(&mut self.store, time_ms);
        self.store
            .data_mut()
            .describe(Facts { headers: query.viewer.headers().cloned(), ..Facts::default() });
        let called = check.call(&mut self.store, (&query::lowered(query),));
        self.alive = called.is_ok();
        let (verdict,) = self.plugin.end_call(called, self.store.data(), time_ms)?;
        query::checked(&query.filters, verdict).map_err(|why| CallError::Verdict(why.to_owned()))
    }

    /// Like [`Self::may_visit`], runs a job or the timer. What it has decided is in `call`, also after a failure.
    pub fn run_job(&mut self, job: Option<&str>, call: &mut JobCall) -> Result<(), CallError> {
        let Some(run) = self.hooks.run else {
            return Err(CallError::trap("it lacks the capability jobs"));
        };
        begin(&mut self.store, JOB_MS);
        self.store.data_mut().lookups.begin(LookupQuota::INIT);
        self.store.data_mut().job = Some(mem::take(call));
        let called = run.call(&mut self.store, (job,));
        *call = self.store.data_mut().job.take().unwrap_or_default();
        call.selections = self.take_hiding_calls().requests;
        self.alive = called.is_ok();
        let (result,) = self.plugin.end_call(called, self.store.data(), JOB_MS)?;
        result.map_err(|text| CallError::Verdict(one_line(&text, 512)))
    }

    /// Asks a topic policy whether a visit may join a topic. Runs
    /// plugin code: never call it on an async worker.
    ///
    /// # Errors
    /// When it exceeds a limit or traps. The instance must not be used again.
    pub fn may_visit(&mut self, topic: &str) -> Result<bool, CallError> {
        let Exports::Topics { may_visit, .. } = &self.exports else {
            return Err(CallError::Trap("it is not a topic policy".to_owned()));
        };
        let time_ms = self.plugin.manifest.limits.time_ms;
        begin(&mut self.store, time_ms);
        let answer = may_visit.call(&mut self.store, (topic,)).map(|(answer,)| answer);
        self.plugin.end_call(answer, self.store.data(), time_ms)
    }

    /// Like [`Self::may_visit`], asks a rotation policy whether to rotate the secret of a topic.
    pub fn decide(&mut self, topic: &Topic) -> Result<Decision, CallError> {
        let Exports::Rotation(decide) = &self.exports else {
            return Err(CallError::trap("it is not a rotation policy"));
        };
        let time_ms = self.plugin.manifest.limits.time_ms;
        begin(&mut self.store, time_ms);
        let decision = decide.call(&mut self.store, (topic,)).map(|(decision,)| decision);
        self.plugin.end_call(decision, self.store.data(), time_ms)
    }
}

/// Creates the wasmtime store of one instance, with all limits of the manifest. The time limit of `init`
/// starts here, because creating the instance runs plugin code too.
fn store(plugin: &Plugin, shared: &Arc<Shared>, files: Arc<Files>) -> Store<Host> {
    let limits = &plugin.manifest.limits;
    let host = Host {
        limits: InstanceMemory::new(limits_of(limits), plugin.memory.clone()),
        deadline: Deadline::new(INIT_MS),
        shared: Arc::clone(shared),
        lookups: Lookups::new(shared.lookup.clone()),
        facts: Facts::default(),
        hiding: HidingCalls::default(),
        uncaught: None,
        problem: None,
        wasi: None,
        files,
        job: None,
        awaited: None,
        jobs_left: None,
    };
    let mut store = Store::new(plugin.component.engine(), host);
    store.limiter(|host| &mut host.limits);
    store.set_hostcall_fuel(bytes(limits.output_bytes));
    store.epoch_deadline_callback(|mut context| Ok(context.data_mut().deadline.reached()));
    store.set_epoch_deadline(store.data().deadline.first_epochs());
    store
}

fn limits_of(limits: &LimitsOfCall) -> StoreLimits {
    StoreLimitsBuilder::new()
        .memory_size(bytes(limits.memory_mib.saturating_mul(1024 * 1024)))
        .memories(MAX_MEMORIES)
        .instances(MAX_CORE_INSTANCES)
        .tables(MAX_TABLES)
        .table_elements(MAX_TABLE_ELEMENTS)
        .trap_on_grow_failure(true)
        .build()
}

fn bytes(value: u64) -> usize {
    usize::try_from(value).unwrap_or(usize::MAX)
}

/// Starts the limits of a call.
fn begin(store: &mut Store<Host>, time_ms: u64) {
    let deadline = Deadline::new(time_ms);
    store.set_epoch_deadline(deadline.first_epochs());
    let host = store.data_mut();
    host.deadline = deadline;
    host.uncaught = None;
    host.jobs_left = None;
    host.facts = Facts::default();
    host.hiding = HidingCalls::default();
    host.lookups.begin(LookupQuota::CALL);
}

impl Plugin {
    fn end_call<T>(
        &self,
        result: wasmtime::Result<T>,
        host: &Host,
        time_ms: u64,
    ) -> Result<T, CallError> {
        let stderr = host.wasi.as_ref().map(|wasi| wasi.end_call()).unwrap_or_default();
        result.map_err(|error| {
            self.failure(&error, host, String::from_utf8_lossy(&stderr).trim(), time_ms)
        })
    }

    fn failure(
        &self,
        error: &wasmtime::Error,
        host: &Host,
        stderr: &str,
        time_ms: u64,
    ) -> CallError {
        let limits = &self.manifest.limits;
        match error.downcast_ref::<Trap>() {
            Some(Trap::Interrupt) => return CallError::Time(time_ms),
            Some(Trap::StackOverflow) => return CallError::Stack,
            _ => {}
        }
        // wasmtime reports these two only as text. It is used only to choose a clearer message.
        let root = error.root_cause().to_string();
        if root.contains("when growing memory") || root.contains("exceeds memory limits") {
            return CallError::Memory(limits.memory_mib);
        }
        if root.contains("too much data") {
            return CallError::Output(limits.output_bytes);
        }
        let has_aborted =
            error.downcast_ref() == Some(&Trap::UnreachableCodeReached) && !stderr.is_empty();
        host.uncaught
            .clone()
            .unwrap_or_else(|| CallError::trap(if has_aborted { stderr } else { &root }))
    }
}
