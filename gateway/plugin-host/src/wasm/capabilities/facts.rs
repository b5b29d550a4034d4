//! Capability `facts`: the class and admission of the author, the owners, and the neighbor or client.

use std::sync::Arc;

use nostr_gateway_pipeline::{PeerId, rights::viewer::ClientHeaders};
use nostr_gateway_protocol::{Event, PublicKey, VerifiedEvent};
use serde_json::json;
use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::wasm::bindings::nostr_gateway::plugin::{
    facts::{self, Admission, AuthorClass},
    types::EventResult,
};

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
    /// The authenticated keys of the client that sends a gift wrap, whose own key is random.
    pub wrap_senders: Vec<PublicKey>,
    pub neighbor: Option<PeerId>,
    pub is_stored: bool,
    pub is_outgoing: bool,
    /// A member or guest has written it in a private topic.
    pub is_written_inside: bool,
    pub headers: Option<Arc<ClientHeaders>>,
}

impl Host {
    fn admission_of_key(&self, key: &PublicKey) -> Option<Admission> {
        let authors = self.shared.budgets.authors();
        // Neighbors learn the keys of moderators, too.
        if authors.is_named(key) {
            return Some(Admission::Moderator);
        }
        (authors.is_listed(key) && !self.shared.is_public_only).then_some(Admission::Listed)
    }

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
            _ if self.shared.is_public_only => AuthorClass::Stranger,
            Some(key) if self.shared.owners.contains(key) => AuthorClass::Kept,
            Some(key) if self.shared.budgets.authors().is_known(key) => AuthorClass::Known,
            _ => AuthorClass::Stranger,
        }
    }

    fn admission_of_author(&mut self) -> Option<Admission> {
        let Facts { author, wrap_senders, is_written_inside, .. } = &self.facts;
        let by_key = author.iter().chain(wrap_senders).find_map(|key| self.admission_of_key(key));
        let is_inside = *is_written_inside && !self.shared.is_public_only;
        by_key.or(is_inside.then_some(Admission::PrivateTopic))
    }

    fn admission_of(&mut self, pubkey: String) -> Option<Admission> {
        self.admission_of_key(&PublicKey::parse(&pubkey)?)
    }

    fn is_signed(&mut self, event: EventResult) -> bool {
        let EventResult { id, pubkey, created_at, kind, tags, content, sig } = event;
        let json = json!({
            "id": id, "pubkey": pubkey, "created_at": created_at, "kind": kind, "tags": tags,
            "content": content, "sig": sig,
        });
        Event::parse(&json.to_string()).is_ok_and(|event| VerifiedEvent::verify(event).is_ok())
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
