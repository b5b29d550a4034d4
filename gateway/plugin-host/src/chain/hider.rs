//! Updates what is hidden when the plugins, the owners or the admitted keys change.
//!
//! A key is admitted if the operator has listed it, or a plugin has named it, as with a moderator. This module queues
//! requests to evaluate stored events again, which `hiding/` carries out. It also shows again what a plugin has hidden
//! once that plugin is off, and the events of owners.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    StoreError,
    event::hiding::{HidingStore, Selection},
};
use nostr_gateway_protocol::{Filter, PublicKey};
use parking_lot::Mutex;

use super::{entry::ChainEntry, hiding_requests::Requests, version::ChainVersion};
use crate::{host_services::HostServices, wasm::instance::Instance};

/// Delay before a failed cleanup is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Delay between a reload and the catch-up, so that events evaluated by the previous chain are committed first.
const RELOAD_DELAY: Duration = Duration::from_secs(1);
/// With more newly admitted keys, all hidden events are evaluated again.
const MAX_AUTHORS: usize = 1_000;

pub struct Hider {
    pub store: Arc<dyn HidingStore>,
    /// Held from reading a page of events until its results are committed, so that an
    /// older result never replaces a newer one.
    pub changing: Mutex<()>,
    cleaned: Mutex<Cleaned>,
    reloads: Mutex<Vec<Reload>>,
    admitted: Mutex<Admitted>,
    /// The owners at the last update.
    owners: Mutex<Arc<BTreeSet<PublicKey>>>,
    /// By the id of a plugin, the moderators that the store has.
    saved_moderators: Mutex<BTreeMap<String, Vec<PublicKey>>>,
    pub thread: Mutex<Option<JoinHandle<()>>>,
}

/// The admitted keys at the last update.
#[derive(Default)]
struct Admitted {
    listed: Arc<BTreeSet<PublicKey>>,
    named: BTreeSet<PublicKey>,
}

/// A plugin that was loaded while the gateway ran. It has missed the events that arrived between its `init` and the
/// change of the chain, such as the reports of a moderator that the operator chose while joining a topic.
struct Reload {
    at: Instant,
    entry: Arc<ChainEntry>,
    /// The requests of its first `init`.
    initial: Vec<Selection>,
}

impl Reload {
    /// Runs `init` again, and queues its requests to evaluate stored events, if new or only for hidden events.
    fn catch_up(self, requests: &Requests) {
        let Some(plugin) = self.entry.plugin() else { return };
        let Some(state) = self.entry.hiding() else { return };
        state.raise_revision();
        match Instance::new(plugin) {
            Ok(mut instance) => {
                let mut selections = instance.take_hiding_calls().requests;
                // Requests for hidden events are repeated: a report may have been deleted since the first `init`.
                selections.retain(|new| new.only_hidden || !self.initial.contains(new));
                requests.push(&self.entry.id, selections);
            }
            Err(error) => {
                tracing::warn!(plugin = %self.entry.id, %error, "cannot catch up after the reload");
            }
        }
    }
}

/// The result of the last cleanup.
#[derive(Default)]
enum Cleaned {
    #[default]
    Never,
    /// With the plugins that could hide, and the owners, at that time.
    Done {
        plugins: Vec<String>,
        owners: Arc<BTreeSet<PublicKey>>,
    },
    Failed {
        at: Instant,
    },
}

impl Hider {
    pub fn new(store: Arc<dyn HidingStore>, services: &HostServices) -> Self {
        Self {
            store,
            changing: Mutex::default(),
            cleaned: Mutex::default(),
            reloads: Mutex::default(),
            admitted: Mutex::default(),
            owners: Mutex::new(services.owners.all()),
            saved_moderators: Mutex::default(),
            thread: Mutex::default(),
        }
    }

    pub fn join(&self) {
        let thread = self.thread.lock().take();
        if let Some(thread) = thread {
            // A panic has been logged.
            let _ = thread.join();
        }
    }

    /// Makes hidden events visible again: those of `owners`, and those hidden by a plugin that is not in `plugins`.
    fn clean(
        &self,
        requests: &Requests,
        plugins: &[String],
        owners: &BTreeSet<PublicKey>,
    ) -> Result<(), StoreError> {
        requests.wait_for_events_in_flight();
        let _changing = self.changing.lock();
        let hiding = self.store.hiding_plugins()?;
        // The empty id stands for the operator.
        for plugin in hiding.iter().filter(|id| !id.is_empty() && !plugins.contains(id)) {
            let mut started_at = Instant::now();
            while !requests.is_stopped() && self.store.undo_hiding(plugin)? > 0 {
                // Gives other writes their turn.
                thread::sleep(started_at.elapsed() / 2);
                started_at = Instant::now();
            }
            tracing::info!(%plugin, "the plugin is off; the events that it hid are shown again");
        }
        if hiding.is_empty() || owners.is_empty() {
            return Ok(());
        }
        self.store.show_authors(owners.iter().copied().collect())
    }

    /// Selects the hidden events of the keys that were admitted since the last call.
    fn of_newly_admitted(
        &self,
        listed: Arc<BTreeSet<PublicKey>>,
        named: BTreeSet<PublicKey>,
    ) -> Option<Selection> {
        let mut before = self.admitted.lock();
        if Arc::ptr_eq(&before.listed, &listed) && before.named == named {
            return None;
        }
        let new = listed.difference(&before.listed).chain(named.difference(&before.named));
        let authors = Vec::from_iter(BTreeSet::from_iter(new.copied()));
        *before = Admitted { listed, named };
        let authors = match authors.len() {
            0 => return None,
            1..=MAX_AUTHORS => Some(authors),
            _ => None,
        };
        let filter = Filter { authors, ..Filter::default() };
        Some(Selection { filter, only_hidden: true, topic: None })
    }

    /// Applies changes of the chain, the owners and the admitted keys.
    pub fn update(&self, chain: &ChainVersion, services: &HostServices, requests: &Requests) {
        let mut enforced = Vec::from_iter(&chain.entries);
        enforced.retain(|entry| entry.is_on() && !entry.is_dry_run());
        let authors = services.budgets.authors();
        if authors.has_named_removal() {
            self.evaluate_after_removal(&enforced, services, requests);
        }
        self.evaluate_after_owner_change(&enforced, services, requests);

        let mut named = BTreeSet::new();
        for entry in &enforced {
            if let Some(keys) = entry.plugin().and_then(|plugin| plugin.shared.named.as_ref()) {
                let keys = keys.lock().clone();
                named.extend(&keys);
                if entry.has_moderators() {
                    self.save_moderators(&entry.id, keys);
                }
            }
            let Some(state) = entry.hiding() else { continue };
            self.queue_initial(entry, state.take_initial(), requests);
        }
        authors.set_named(&Vec::from_iter(named.iter().copied()));
        if let Some(selection) = self.of_newly_admitted(authors.listed(), named) {
            for entry in enforced.iter().filter(|entry| entry.hiding().is_some()) {
                requests.push(&entry.id, vec![selection.clone()]);
            }
        }
        self.catch_up_after_reloads(&enforced, requests);
        // This includes plugins that fail to load. What they hid stays hidden, so that a broken update shows no spam.
        let plugins = enforced.iter().map(|entry| entry.id.clone()).collect();
        self.clean_if_changed(requests, plugins, services.owners.all());
    }

    fn save_moderators(&self, plugin: &str, keys: Vec<PublicKey>) {
        let mut saved = self.saved_moderators.lock();
        if saved.get(plugin) == Some(&keys) {
            return;
        }

        match self.store.save_moderators(plugin, &keys) {
            Ok(()) => drop(saved.insert(plugin.to_owned(), keys)),
            Err(error) => tracing::debug!(%plugin, %error, "cannot save its moderators; retrying"),
        }
    }

    /// A removed event of a named key may be the report or list for which something is hidden.
    fn evaluate_after_removal(
        &self,
        enforced: &[&Arc<ChainEntry>],
        services: &HostServices,
        requests: &Requests,
    ) {
        // In this order, so that a pass in between always sees one of the two.
        let states = || enforced.iter().filter_map(|entry| Some((entry, entry.hiding()?)));
        states().for_each(|(_, state)| state.record_disruption());
        services.budgets.authors().take_named_removal();

        for (entry, state) in states() {
            // The removal's commit has done this, too. But the plugin has gone on rejecting since.
            if entry.has_moderators()
                && let Err(error) = self.store.keep_back_remembered(&entry.id)
            {
                tracing::warn!(plugin = %entry.id, %error, "cannot keep back what it has refused");
            }

            // Again, because a pass that began in between has not seen a removal that came after it.
            state.record_disruption();
            state.raise_revision();
            requests.push(&entry.id, vec![Selection { only_hidden: true, ..Selection::default() }]);
        }
    }

    /// Whether the owners have changed since the last update, which has yet to record the disruption.
    pub fn has_unhandled_owner_change(&self, services: &HostServices) -> bool {
        *self.owners.lock() != services.owners.all()
    }

    /// What moderators have decided about an owner no longer hides the reposts of that owner's events.
    fn evaluate_after_owner_change(
        &self,
        enforced: &[&Arc<ChainEntry>],
        services: &HostServices,
        requests: &Requests,
    ) {
        // The lock is held until the end, so that a pass sees either the change or the disruption.
        let mut before = self.owners.lock();
        let owners = services.owners.all();
        if *before == owners {
            return;
        }

        for entry in enforced.iter().filter(|entry| entry.has_moderators()) {
            let Some(state) = entry.hiding() else { continue };
            state.record_disruption();
            requests.push(&entry.id, vec![Selection { only_hidden: true, ..Selection::default() }]);
        }
        *before = owners;
    }

    /// Queues what a plugin has requested in its `init`.
    fn queue_initial(&self, entry: &Arc<ChainEntry>, initial: Vec<Selection>, requests: &Requests) {
        // At the start, the thread does not run yet, and no event has arrived that the plugin could miss.
        if !initial.is_empty() && self.thread.lock().is_some() {
            let reload =
                Reload { at: Instant::now(), entry: Arc::clone(entry), initial: initial.clone() };
            self.reloads.lock().push(reload);
        }
        requests.push(&entry.id, initial);
    }

    fn catch_up_after_reloads(&self, enforced: &[&Arc<ChainEntry>], requests: &Requests) {
        let is_due = |reload: &mut Reload| reload.at.elapsed() >= RELOAD_DELAY;
        let due = Vec::from_iter(self.reloads.lock().extract_if(.., is_due));
        for reload in due {
            if enforced.iter().any(|entry| Arc::ptr_eq(entry, &reload.entry)) {
                reload.catch_up(requests);
            }
        }
    }

    fn clean_if_changed(
        &self,
        requests: &Requests,
        plugins: Vec<String>,
        owners: Arc<BTreeSet<PublicKey>>,
    ) {
        let mut cleaned = self.cleaned.lock();
        let is_due = match &*cleaned {
            Cleaned::Never => true,
            Cleaned::Done { plugins: last_plugins, owners: last_owners } => {
                *last_plugins != plugins || *last_owners != owners
            }
            Cleaned::Failed { at } => at.elapsed() >= RETRY_INTERVAL,
        };
        if !is_due {
            return;
        }
        *cleaned = match self.clean(requests, &plugins, &owners) {
            Ok(()) => Cleaned::Done { plugins, owners },
            Err(error) => {
                tracing::warn!(%error, "cannot show what disabled plugins have hidden; retrying");
                Cleaned::Failed { at: Instant::now() }
            }
        };
    }
}
