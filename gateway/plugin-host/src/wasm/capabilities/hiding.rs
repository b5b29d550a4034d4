//! Capability `hiding`: collects what a call hides and requests. `chain/hiding/` carries it out.

use std::{
    mem,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use nostr_gateway_pipeline::event::hiding::{Hide, Selection};
use nostr_gateway_protocol::{PublicKey, TopicName};
use parking_lot::Mutex;
use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::{
    chain::verdict::{MAX_TOPICS, REASON_BYTES},
    sanitize::one_line,
    wasm::{
        bindings::nostr_gateway::plugin::{
            hiding::{self, Error},
            types::Filter,
        },
        convert,
    },
};

impl Capability {
    pub const HIDING: Self = Self {
        name: "hiding",
        needs_grant: true,
        is_pure: false,
        host: None,
        link: Some(|interface| {
            hiding::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

/// Requests per call.
const MAX_REQUESTS: usize = 64;

/// What one call has asked for.
#[derive(Default)]
pub struct HidingCalls {
    pub hides: Vec<Hide>,
    pub requests: Vec<Selection>,
}

/// The state that all instances of one version of a plugin share.
#[derive(Default)]
pub struct HidingState {
    revision: AtomicU64,
    /// The requests of the first `init`. Later instances would only repeat them.
    initial: OnceLock<Mutex<Vec<Selection>>>,
    /// How often its moderators, their stored events or the owners may have changed without the moderators' doing.
    disruptions: AtomicU64,
    /// How many of those a pass over all hidden events has covered.
    covered_disruptions: AtomicU64,
}

impl HidingState {
    pub fn raise_revision(&self) {
        self.revision.fetch_add(1, Ordering::SeqCst);
    }

    pub fn record_init(&self, requests: &[Selection]) {
        self.initial.get_or_init(|| {
            // Its settings may lack a moderator now, or a report was removed while the gateway was stopped.
            if requests.iter().any(Selection::has_all_hidden) {
                self.record_disruption();
            }
            Mutex::new(requests.to_vec())
        });
    }

    pub fn record_disruption(&self) {
        self.disruptions.fetch_add(1, Ordering::SeqCst);
    }

    pub fn disruptions(&self) -> u64 {
        self.disruptions.load(Ordering::SeqCst)
    }

    /// Records that all hidden events were evaluated after so many disruptions.
    pub fn record_covered(&self, disruptions: u64) {
        self.covered_disruptions.fetch_max(disruptions, Ordering::SeqCst);
    }

    /// While this holds, an event that a moderator no longer hides does not show that the moderator has decided so.
    pub fn is_disrupted(&self) -> bool {
        self.covered_disruptions.load(Ordering::SeqCst) < self.disruptions()
    }

    pub fn take_initial(&self) -> Vec<Selection> {
        self.initial.get().map(|requests| mem::take(&mut *requests.lock())).unwrap_or_default()
    }
}

impl hiding::Host for Host {
    fn hide(&mut self, topic: Option<String>, reason: String, by: Option<String>) {
        // No event is in a topic with an invalid name.
        let Ok(topic) = topic.as_deref().map(TopicName::new).transpose() else { return };
        let hides = &mut self.hiding.hides;
        let is_new = hides.len() < MAX_TOPICS && hides.iter().all(|hide| hide.topic != topic);
        if is_new && self.shared.hiding.is_some() {
            let (reason, by) =
                (one_line(&reason, REASON_BYTES), by.as_deref().and_then(PublicKey::parse));
            hides.push(Hide { topic, plugin: None, reason, by });
        }
    }

    fn reevaluate(&mut self, filter: Filter, only_hidden: bool) -> Result<(), Error> {
        // Requests about stored events could cause one another without end.
        if self.shared.hiding.is_none() || self.facts.is_stored || self.facts.is_outgoing {
            return Err(Error::Unavailable);
        }
        if self.hiding.requests.len() >= MAX_REQUESTS {
            return Err(Error::Limit);
        }
        let (filter, topic) = convert::filter(filter).ok_or(Error::Invalid)?;
        self.hiding.requests.push(Selection { filter, topic, only_hidden });
        Ok(())
    }

    fn revision(&mut self) -> u64 {
        self.shared.hiding.as_ref().map_or(0, |state| state.revision.load(Ordering::SeqCst))
    }
}
