//! One plugin in the chain, with its state and statistics.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Instant,
};

use nostr_gateway_pipeline::{Audience, Context, PendingReview, Placement};
use nostr_gateway_protocol::{Event, TopicName};
use parking_lot::Mutex;
use serde_json::json;

use super::{circuit_breaker::Quarantine, health::PluginHealth, verdict::Verdict};
use crate::{
    package::{
        manifest::{self, AppliesTo, Manifest, OnFailure, World},
        shipped,
    },
    program::Program,
    recent::LogAction,
    summary::{PluginState, PluginSummary},
    trace::{Answer, Subject},
    wasm::{
        bindings::nostr_gateway::plugin::log::Level,
        capabilities::{HidingState, PluginLog},
        instance::Instance,
        plugin::Plugin,
    },
};

/// One plugin in the chain. A new version gets a new entry.
pub struct ChainEntry {
    /// The manifest's id, or the folder's name when the manifest has none.
    pub id: String,
    /// Empty when the manifest is unreadable.
    pub version: String,
    /// The plugin's folder.
    pub folder: PathBuf,
    /// The version that it has replaced.
    pub previous: Option<String>,
    /// Position in the chain. `None` if the manifest is unreadable; such entries come first.
    pub order: Option<i32>,
    /// Whether it is a program, which is not sandboxed.
    pub is_program: bool,
    /// An event filter if the manifest is unreadable.
    pub world: World,
    pub applies_to: AppliesTo,
    pub on_failure: OnFailure,
    pub loaded: Loaded,
    /// Hash of the files from which it was loaded.
    pub digest: [u8; 32],
    pub health: Arc<PluginHealth>,
    /// Why a newer version in the folder does not run.
    pub update: Mutex<Option<String>>,
    /// Instances created in advance for the worker threads, so that no event waits for an `init`.
    pub spares: Mutex<Vec<Instance>>,
    /// It gets only public events, after all other plugins.
    pub is_public_only: bool,
    pub checks_queries: bool,
    /// The idle instances of its read hook.
    pub query_instances: Mutex<Vec<Instance>>,
    /// For a rotation policy: what was last logged about each topic.
    pub logged_decisions: Mutex<BTreeMap<TopicName, String>>,
}

pub enum Loaded {
    Ready(Arc<Plugin>),
    Program(Arc<Program>),
    /// Why it does not run. It stays in the chain, because events in its scope must not pass unchecked.
    Broken(String),
    /// Disabled by the operator: it is not called.
    Disabled,
}

impl ChainEntry {
    pub fn summary(&self) -> PluginSummary {
        let failures = self.health.failures.load(Ordering::Relaxed);
        let state = match &self.loaded {
            Loaded::Ready(_) | Loaded::Program(_) => {
                match self.health.breaker.quarantine(Instant::now()) {
                    Some(Quarantine { cause, retry_in }) => {
                        PluginState::Quarantined { failures, cause, retry_in_s: retry_in.as_secs() }
                    }
                    None => PluginState::Ready { failures },
                }
            }
            Loaded::Broken(cause) => PluginState::Broken { cause: cause.clone() },
            Loaded::Disabled => PluginState::Disabled {},
        };
        let update = self.update.lock().clone();
        PluginSummary {
            id: self.id.clone(),
            version: self.version.clone(),
            sandboxed: !self.is_program,
            dry_run: self.is_dry_run(),
            outdated: shipped::newer(&self.id, &self.version, self.is_program),
            previous: self.previous.clone(),
            state,
            update,
            passes_all: self.plugin().and_then(|plugin| self.missing(plugin, failures > 0)),
            waiting: None,
        }
    }

    /// Says what the plugin lacks to do its work.
    fn missing(&self, plugin: &Plugin, has_failed: bool) -> Option<String> {
        let id = &self.id;
        match &plugin.shared.downloads {
            None if plugin.manifest.urls().next().is_some() => Some(format!(
                "its URLs are not fetched without `nostr-gateway plugin enable {id} --grant downloads`"
            )),
            Some(files) if has_failed && files.load().values().any(Option::is_none) => Some(
                format!("a file has never been downloaded; see `nostr-gateway plugin log {id}`"),
            ),
            _ => plugin.manifest.passes_all(!plugin.shared.owners.all().is_empty()),
        }
    }

    /// Returns the same plugin as one that does not run, because another one has its id.
    pub fn duplicate(&self) -> Arc<Self> {
        let cause = format!("another plugin already has the id \"{}\"", self.id);
        let twin = Self {
            id: self.id.clone(),
            version: self.version.clone(),
            folder: self.folder.clone(),
            previous: None,
            order: self.order,
            is_program: self.is_program,
            world: self.world,
            applies_to: self.applies_to.clone(),
            on_failure: self.on_failure,
            loaded: Loaded::Broken(cause),
            digest: [0; 32],
            health: PluginHealth::new(&self.id, self.world.consequence(self.on_failure), 0),
            update: Mutex::default(),
            spares: Mutex::default(),
            is_public_only: self.is_public_only,
            checks_queries: self.checks_queries,
            query_instances: Mutex::default(),
            logged_decisions: Mutex::default(),
        };
        twin.log_broken(&self.folder.join(manifest::FILE_NAME));
        Arc::new(twin)
    }

    /// Returns whether it does not run only because another plugin has its id.
    pub fn is_duplicate(&self) -> bool {
        self.digest == [0; 32] && matches!(self.loaded, Loaded::Broken(_))
    }

    /// Logs that the plugin does not run, and the consequence.
    pub fn log_broken(&self, file: &Path) {
        let Loaded::Broken(cause) = &self.loaded else { return };
        let consequence = self.world.consequence(self.on_failure);
        tracing::error!(
            plugin = %self.id, file = %file.display(),
            "plugin failed to load; {consequence}: {cause}"
        );
    }

    /// Updates the metrics that are not counted as they change.
    pub fn measure(&self) {
        if let Some(program) = self.program() {
            program.measure();
        }
    }

    /// Records why the files now in the folder cannot replace this version; `None` if they can.
    pub fn note_update(&self, why_not: Option<String>) {
        *self.update.lock() = why_not;
    }

    /// Takes one of the instances created in advance.
    pub fn spare(&self) -> Option<Instance> {
        self.spares.lock().pop()
    }

    pub fn plugin(&self) -> Option<&Arc<Plugin>> {
        match &self.loaded {
            Loaded::Ready(plugin) => Some(plugin),
            _ => None,
        }
    }

    /// Returns its state of the capability `hiding`, if it has that.
    pub fn hiding(&self) -> Option<&Arc<HidingState>> {
        self.plugin()?.shared.hiding.as_ref()
    }

    /// Whether it hides events on behalf of the keys that it names.
    pub fn has_moderators(&self) -> bool {
        self.hiding().is_some() && self.plugin().is_some_and(|plugin| plugin.shared.named.is_some())
    }

    pub fn program(&self) -> Option<&Arc<Program>> {
        match &self.loaded {
            Loaded::Program(program) => Some(program),
            _ => None,
        }
    }

    /// Returns the manifest of the running version.
    pub fn manifest(&self) -> Option<&Manifest> {
        match &self.loaded {
            Loaded::Ready(plugin) => Some(&plugin.manifest),
            Loaded::Program(program) => Some(&program.manifest),
            Loaded::Broken(_) | Loaded::Disabled => None,
        }
    }

    pub fn is_dry_run(&self) -> bool {
        self.manifest().is_some_and(|manifest| manifest.dry_run)
    }

    /// The id of the plugin beside which it runs in shadow mode, or else its own.
    pub fn main_id(&self) -> &String {
        self.manifest().and_then(|manifest| manifest.shadow_of.as_ref()).unwrap_or(&self.id)
    }

    pub fn log(&self) -> Option<&Arc<PluginLog>> {
        self.plugin()
            .map(|plugin| &plugin.shared.log)
            .or(self.program().map(|program| &program.log))
    }

    /// Logs what it has done with an event, or in shadow mode would have.
    pub fn record(&self, action: LogAction, text: String, event: &Event, context: &Context<'_>) {
        let Some(log) = self.log() else { return };
        if self.is_dry_run() && action != LogAction::Failed {
            log.print(Level::Info, &format!("dry run: would {action} {}: {text}", event.id));
        }
        if action == LogAction::Failed {
            log.trace.add(Subject::Verdict(event.id, context.direction.into()), || {
                Answer::Failed(text.clone())
            });
        }
        log.recent.add(action, text, self.is_dry_run(), Some((event, context)));
    }

    /// Like [`Self::record`], for a decision that is about no event.
    pub fn record_text(&self, action: LogAction, text: String) {
        self.log().inspect(|log| log.recent.add(action, text, self.is_dry_run(), None));
    }

    /// See [`crate::trace`].
    pub fn trace(&self, subject: Subject, answer: impl FnOnce() -> Answer) {
        self.log().inspect(|log| log.trace.add(subject, answer));
    }

    /// Logs a verdict, and returns the one that takes effect. Incoming events of owners are `exempt` from refusals.
    pub fn enforced(
        &self,
        verdict: Option<Verdict>,
        event: &Event,
        context: &Context<'_>,
        is_exempt: bool,
    ) -> Option<Verdict> {
        let subject = Subject::Verdict(event.id, context.direction.into());
        self.trace(subject, || Answer::of_verdict(verdict.as_ref()));

        let record = |action, text| self.record(action, text, event, context);
        match verdict.as_ref()? {
            Verdict::Route(topics) if self.is_dry_run() => {
                record(LogAction::Route, json!(topics).to_string())
            }
            Verdict::Accept | Verdict::Route(_) => {}
            _ if is_exempt => {}
            Verdict::Reject(reason) => record(LogAction::Reject, reason.to_string()),
            Verdict::ShadowReject => record(LogAction::ShadowReject, String::new()),
            Verdict::Hold(reason) => record(LogAction::Hold, reason.clone()),
            Verdict::Wait(awaited) => {
                record(LogAction::Hold, awaited.to_string());
                if self.is_dry_run() {
                    awaited.queue.shadow.add(&awaited.job, as_held(event, context));
                }
            }
        }
        if self.is_dry_run() { Some(Verdict::Accept) } else { verdict }
    }

    /// Returns whether it is enabled.
    pub fn is_on(&self) -> bool {
        !matches!(self.loaded, Loaded::Disabled)
    }
}

/// What the review queue would have of an event, as far as the plugin's log shows it.
fn as_held(event: &Event, context: &Context<'_>) -> PendingReview {
    PendingReview {
        event: event.clone(),
        reason: String::new(),
        origin: context.origin.log_name(),
        placement: Placement::new(Audience::Isolated, context.topics.to_vec()),
        received_at: context.received_at,
        is_trusted: false,
        waiting: None,
    }
}
