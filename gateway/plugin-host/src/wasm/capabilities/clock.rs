//! Capability `clock`.

use nostr_gateway_sys::clock::unix_now;

use super::Host;
use crate::wasm::bindings::nostr_gateway::plugin::clock;

impl clock::Host for Host {
    fn now(&mut self) -> u64 {
        unix_now()
    }
}
