//! Capability `config`: read access to the manifest's `[config]`.

use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::wasm::bindings::nostr_gateway::plugin::config;

impl Capability {
    pub const CONFIG: Self = Self {
        name: "config",
        needs_grant: false,
        is_pure: true,
        host: None,
        link: Some(|interface| {
            config::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

impl config::Host for Host {
    fn get(&mut self, key: String) -> Option<String> {
        self.shared.config.get(&key).cloned()
    }
}
