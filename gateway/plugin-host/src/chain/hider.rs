//! Keeps the hidden events and the known authors in line with the chain.

use std::{
    collections::BTreeSet,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{
    StoreError,
    hiding::{HidingStore, Selection},
};
use nostr_gateway_protocol::{Filter, PublicKey};
use parking_lot::Mutex;

use super::{entry::ChainEntry, hiding_requests::Requests, version::ChainVersion};
use crate::{host_services::HostServices, wasm::instance::Instance};

/// Delay before a failed cleanup is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Time after a reload in which the events that the previous chain has evaluated are committed.
const RELOAD_DELAY: Duration = Duration::from_secs(1);
/// With more newly admitted keys, all hidden events are evaluated again.
const MAX_AUTHORS: usize = 1_000;

pub struct Hider {
    pub store: Arc<dyn HidingStore>,
    /// Held from reading a page until its commit, so that an older result never replaces a newer one.
    pub changing: Mutex<()>,
    cleaned: Mutex<Cleaned>,
    reloads: Mutex<Vec<Reload>>,
    /// The listed and the named keys at the last update.
    admitted: Mutex<(Arc<BTreeSet<PublicKey>>, BTreeSet<PublicKey>)>,
    pub thread: Mutex<Option<JoinHandle<()>>>,
}

/// A plugin that was loaded while events arrived. It has missed those between its `init` and the change of the
/// chain, such as the reports of a moderator who was chosen while joining.
struct Reload {
    at: Instant,
    entry: Arc<ChainEntry>,
    /// The requests of its first `init`.
    initial: Vec<Selection>,
}

impl Reload {
    /// Runs `init` again, and queues the requests that are new.
    fn catch_up(self, requests: &Requests) {
        let Some((plugin, state)) = self.entry.plugin().zip(self.entry.hiding()) else { return };
        state.raise_revision();
        match Instance::new(plugin) {
            Ok(mut instance) => {
                let mut selections = instance.take_hiding_calls().requests;
                // A report may have been deleted after the first requests.
                selections.retain(|new| new.only_hidden || !self.initial.contains(new));
                requests.push(&self.entry.id, selections);
            }
            Err(error) => {
                tracing::warn!(plugin = %self.entry.id, %error, "cannot catch up after the reload");
            }
        }
    }
}

#[derive(Default)]
struct Cleaned {
    /// The plugins that may hide, and the owners, at the last cleanup.
    state: Option<(Vec<String>, Arc<BTreeSet<PublicKey>>)>,
    failed_at: Option<Instant>,
}

impl Hider {
    pub fn new(store: Arc<dyn HidingStore>) -> Self {
        Self {
            store,
            changing: Mutex::default(),
            cleaned: Mutex::default(),
            reloads: Mutex::default(),
            admitted: Mutex::default(),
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

    /// Shows the events of owners, and what plugins other than these have hidden.
    fn clean(
        &self,
        requests: &Requests,
        plugins: &[String],
        owners: &BTreeSet<PublicKey>,
    ) -> Result<(), StoreError> {
        requests.wait_for_events_in_flight();
        let _changing = self.changing.lock();
        let hiding = self.store.hiding_plugins()?;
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
        let (listed_before, named_before) = &mut *self.admitted.lock();
        if Arc::ptr_eq(listed_before, &listed) && *named_before == named {
            return None;
        }
        let new = listed.difference(listed_before).chain(named.difference(named_before));
        let authors = Vec::from_iter(BTreeSet::from_iter(new.copied()));
        *listed_before = listed;
        *named_before = named;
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
        let mut named = BTreeSet::new();
        let enforced = || chain.entries.iter().filter(|entry| entry.is_on() && !entry.is_dry_run());
        let has_removal = services.budgets.authors().take_named_removal();
        for entry in enforced() {
            if let Some(keys) = entry.plugin().and_then(|plugin| plugin.shared.named.as_ref()) {
                named.extend(keys.lock().iter().copied());
            }
            let Some(state) = entry.hiding() else { continue };
            let initial = state.take_initial();
            // At the start, the thread does not run yet, and no event has arrived.
            if !initial.is_empty() && self.thread.lock().is_some() {
                let (at, entry, initial) = (Instant::now(), Arc::clone(entry), initial.clone());
                self.reloads.lock().push(Reload { at, entry, initial });
            }
            requests.push(&entry.id, initial);
            if has_removal {
                state.raise_revision();
                let hidden = Selection { only_hidden: true, ..Selection::default() };
                requests.push(&entry.id, vec![hidden]);
            }
        }
        let authors = services.budgets.authors();
        authors.set_named(&Vec::from_iter(named.iter().copied()));
        if let Some(selection) = self.of_newly_admitted(authors.listed(), named) {
            for entry in enforced().filter(|entry| entry.hiding().is_some()) {
                requests.push(&entry.id, vec![selection.clone()]);
            }
        }
        let is_due = |reload: &mut Reload| reload.at.elapsed() >= RELOAD_DELAY;
        let due = Vec::from_iter(self.reloads.lock().extract_if(.., is_due));
        for reload in due {
            if enforced().any(|entry| Arc::ptr_eq(entry, &reload.entry)) {
                reload.catch_up(requests);
            }
        }

        // A plugin that fails to load keeps its decisions, so that a broken update shows no spam.
        let state =
            (Vec::from_iter(enforced().map(|entry| entry.id.clone())), services.owners.all());
        let mut cleaned = self.cleaned.lock();
        let must_wait = cleaned.failed_at.is_some_and(|at| at.elapsed() < RETRY_INTERVAL);
        if must_wait || cleaned.state.as_ref() == Some(&state) {
            return;
        }
        *cleaned = match self.clean(requests, &state.0, &state.1) {
            Ok(()) => Cleaned { state: Some(state), failed_at: None },
            Err(error) => {
                tracing::warn!(%error, "cannot show what disabled plugins have hidden; retrying");
                Cleaned { state: None, failed_at: Some(Instant::now()) }
            }
        };
    }
}
