//! Capability `known-authors`: authors who count as known while the plugin runs.

use nostr_gateway_protocol::PublicKey;
use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::wasm::bindings::nostr_gateway::plugin::known_authors::{self, Error};

impl Capability {
    pub const KNOWN_AUTHORS: Self = Self {
        name: "known-authors",
        needs_grant: true,
        is_pure: false,
        host: None,
        link: Some(|interface| {
            known_authors::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

const MAX_AUTHORS: usize = 1_000;

impl known_authors::Host for Host {
    fn set(&mut self, pubkeys: Vec<String>) -> Result<(), Error> {
        let named = self.shared.named.as_ref().ok_or(Error::Unavailable)?;
        let keys: Option<Vec<_>> = pubkeys.iter().map(|key| PublicKey::parse(key)).collect();
        *named.lock() = keys.filter(|keys| keys.len() <= MAX_AUTHORS).ok_or(Error::Invalid)?;
        Ok(())
    }
}
