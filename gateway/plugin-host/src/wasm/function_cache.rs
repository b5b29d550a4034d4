//! The machine code of single functions, from the last build of a plugin.
//!
//! A component in JavaScript or Python is mostly its interpreter, which an edit does not change. The compiler looks
//! up each function here, by a hash of all that affects its code.

use std::{borrow::Cow, collections::HashMap, fmt};

use parking_lot::Mutex;
use wasmtime::CacheStore;

#[derive(Default)]
pub struct FunctionCache {
    earlier: HashMap<Vec<u8>, Vec<u8>>,
    /// The functions of the present build, encoded. Only these are saved, so the cache does not grow with each edit.
    present: Mutex<Vec<u8>>,
}

impl FunctionCache {
    /// Reads what [`Self::take_encoded`] has returned.
    pub fn decode(mut bytes: &[u8]) -> Self {
        let mut next_field = || {
            let (length, rest) = bytes.split_first_chunk()?;
            let (field, rest) = rest.split_at_checked(u64::from_le_bytes(*length) as usize)?;
            bytes = rest;
            Some(field.to_vec())
        };

        let earlier = std::iter::from_fn(|| next_field().zip(next_field())).collect();
        Self { earlier, present: Mutex::default() }
    }

    /// Returns keys and values by turns, each after its length.
    pub fn take_encoded(&self) -> Vec<u8> {
        std::mem::take(&mut self.present.lock())
    }

    fn keep(&self, key: &[u8], value: &[u8]) {
        let mut present = self.present.lock();
        for field in [key, value] {
            present.extend_from_slice(&(field.len() as u64).to_le_bytes());
            present.extend_from_slice(field);
        }
    }
}

impl CacheStore for FunctionCache {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        let value = self.earlier.get(key)?;
        self.keep(key, value);
        Some(Cow::Borrowed(value))
    }

    fn insert(&self, key: &[u8], value: Vec<u8>) -> bool {
        self.keep(key, &value);
        true
    }
}

impl fmt::Debug for FunctionCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FunctionCache").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_functions_of_the_last_build_stay() {
        let first = FunctionCache::default();
        first.insert(b"kept", b"code".to_vec());
        first.insert(b"edited", Vec::new());

        let second = FunctionCache::decode(&first.take_encoded());
        assert_eq!(second.get(b"kept").unwrap(), &b"code"[..]);
        second.insert(b"new", b"more".to_vec());

        let third = FunctionCache::decode(&second.take_encoded());
        let has = |key: &str| third.get(key.as_bytes()).is_some();
        assert_eq!(["kept", "edited", "new"].map(has), [true, false, true]);
    }
}
