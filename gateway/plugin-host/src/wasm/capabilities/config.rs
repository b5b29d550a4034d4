//! Capability `config`: read access to the manifest's `[config]`.

use super::Host;
use crate::wasm::bindings::nostr_gateway::plugin::config;

impl config::Host for Host {
    fn get(&mut self, key: String) -> Option<String> {
        self.config.get(&key).cloned()
    }
}
