//! Capability `kv`: stored data of a plugin.

use std::sync::Arc;

use nostr_gateway_pipeline::StoreError;
use nostr_gateway_sys::clock::unix_now;
use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::{
    HostServices,
    kv::{KvError, KvTable, Quota},
    package::manifest::Manifest,
    wasm::bindings::nostr_gateway::plugin::kv::{self, Error},
};

impl Capability {
    pub const KV: Self = Self {
        name: "kv",
        needs_grant: true,
        is_pure: false,
        host: None,
        link: Some(|interface| {
            kv::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

pub(super) fn open(
    name: &str,
    manifest: &Manifest,
    services: &HostServices,
) -> Result<Arc<KvTable>, StoreError> {
    let quota = Quota { bytes: manifest.limits.kv_bytes, keys: manifest.limits.kv_keys };
    services.kv.open(name, quota, unix_now())
}

impl From<KvError> for Error {
    fn from(error: KvError) -> Self {
        match error {
            KvError::Quota => Self::Quota,
            KvError::Size => Self::Size,
            KvError::NotACounter => Self::NotACounter,
        }
    }
}

impl kv::Host for Host {
    fn get(&mut self, key: String) -> Option<Vec<u8>> {
        self.shared.kv.get(&key, unix_now())
    }

    fn set(&mut self, key: String, value: Vec<u8>, ttl: Option<u64>) -> Result<(), Error> {
        Ok(self.shared.kv.set(&key, value, ttl, unix_now())?)
    }

    fn compare_and_set(
        &mut self,
        key: String,
        expected: Option<Vec<u8>>,
        value: Vec<u8>,
        ttl: Option<u64>,
    ) -> Result<bool, Error> {
        Ok(self.shared.kv.compare_and_set(&key, expected.as_deref(), value, ttl, unix_now())?)
    }

    fn delete(&mut self, key: String) -> bool {
        self.shared.kv.delete(&key, unix_now())
    }

    fn increment(&mut self, key: String, by: i64, ttl: Option<u64>) -> Result<i64, Error> {
        Ok(self.shared.kv.increment(&key, by, ttl, unix_now())?)
    }
}
