//! Capability `kv`: stored data of a plugin.

use nostr_gateway_sys::clock::unix_now;

use super::Host;
use crate::{
    kv::KvError,
    wasm::bindings::nostr_gateway::plugin::kv::{self, Error},
};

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
        self.kv.get(&key, unix_now())
    }

    fn set(&mut self, key: String, value: Vec<u8>, ttl: Option<u64>) -> Result<(), Error> {
        Ok(self.kv.set(&key, value, ttl, unix_now())?)
    }

    fn compare_and_set(
        &mut self,
        key: String,
        expected: Option<Vec<u8>>,
        value: Vec<u8>,
        ttl: Option<u64>,
    ) -> Result<bool, Error> {
        Ok(self.kv.compare_and_set(&key, expected.as_deref(), value, ttl, unix_now())?)
    }

    fn delete(&mut self, key: String) -> bool {
        self.kv.delete(&key, unix_now())
    }

    fn increment(&mut self, key: String, by: i64, ttl: Option<u64>) -> Result<i64, Error> {
        Ok(self.kv.increment(&key, by, ttl, unix_now())?)
    }
}
