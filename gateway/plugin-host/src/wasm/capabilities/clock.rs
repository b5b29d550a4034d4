//! Capability `clock`.

use nostr_gateway_sys::clock::unix_now;
use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::wasm::bindings::nostr_gateway::plugin::clock;

impl Capability {
    pub const CLOCK: Self = Self {
        name: "clock",
        needs_grant: false,
        is_pure: false,
        host: None,
        link: Some(|interface| {
            clock::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

impl clock::Host for Host {
    fn now(&mut self) -> u64 {
        unix_now()
    }
}
