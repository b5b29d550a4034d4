//! Capability `facts`: the class of the author, the owners, and the neighbor or client.

use std::sync::Arc;

use nostr_gateway_pipeline::{PeerId, viewer::ClientHeaders};
use nostr_gateway_protocol::PublicKey;
use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::wasm::bindings::nostr_gateway::plugin::facts::{self, AuthorClass};

impl Capability {
    pub const FACTS: Self = Self {
        name: "facts",
        needs_grant: false,
        is_pure: false,
        host: None,
        link: Some(|interface| {
            facts::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

/// Describes the event of the current call. The default is for calls without one.
#[derive(Clone, Default)]
pub struct Facts {
    pub author: Option<PublicKey>,
    pub neighbor: Option<PeerId>,
    pub is_stored: bool,
    pub is_outgoing: bool,
    pub headers: Option<Arc<ClientHeaders>>,
}

impl Host {
    /// Sets what the current call is about.
    pub fn describe(&mut self, mut facts: Facts) {
        if self.shared.is_public_only {
            (facts.neighbor, facts.headers) = (None, None);
        }
        self.jobs_left =
            (!facts.is_stored && !facts.is_outgoing).then_some(super::jobs::MAX_PER_CALL);
        self.facts = facts;
    }
}

impl facts::Host for Host {
    fn class_of_author(&mut self) -> AuthorClass {
        match &self.facts.author {
            Some(key) if self.shared.owners.contains(key) => AuthorClass::Kept,
            Some(key) if self.shared.budgets.authors().is_known(key) => AuthorClass::Known,
            _ => AuthorClass::Stranger,
        }
    }

    fn owners(&mut self) -> Vec<String> {
        self.shared.owners.all().iter().map(ToString::to_string).collect()
    }

    fn neighbor(&mut self) -> Option<String> {
        self.facts.neighbor.map(|peer| peer.to_string())
    }

    fn client_origin(&mut self) -> Option<String> {
        self.facts.headers.as_ref()?.origin.clone()
    }

    fn user_agent(&mut self) -> Option<String> {
        self.facts.headers.as_ref()?.user_agent.clone()
    }

    fn is_stored(&mut self) -> bool {
        self.facts.is_stored
    }
}
