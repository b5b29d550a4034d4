//! Key-value storage, shared by a plugin's instances and kept across restarts. Requires the `kv` capability.

use serde::{Serialize, de::DeserializeOwned};

use crate::host::kv;

#[doc(inline)]
pub use crate::bindings::nostr_gateway::plugin::kv::Error;

/// Returns the value of a key, or `None` if the key is missing or has expired.
pub fn get(key: &str) -> Option<Vec<u8>> {
    kv::get(key)
}

/// Sets the value of a key. It expires after `ttl` seconds; without a `ttl`, it stays until deleted.
///
/// # Errors
/// Fails if the write would exceed the quota, the key is empty, or the key or value is too long.
pub fn set(key: &str, value: &[u8], ttl: Option<u64>) -> Result<(), Error> {
    kv::set(key, value, ttl)
}

/// Like [`set`], but writes only if the value is still `expected` (`None`: absent). Returns whether it wrote.
/// On `false`, another instance may have changed the value since [`get`]: read it again and retry.
///
/// # Errors
/// Same as [`set`].
pub fn compare_and_set(
    key: &str,
    expected: Option<&[u8]>,
    value: &[u8],
    ttl: Option<u64>,
) -> Result<bool, Error> {
    kv::compare_and_set(key, expected, value, ttl)
}

/// Removes a key. Returns whether it existed.
pub fn delete(key: &str) -> bool {
    kv::delete(key)
}

/// Adds `by` to a counter and returns the new value. A new counter starts at 0 and expires after `ttl`
/// seconds. Later calls keep that expiry, so the counter covers a fixed time window.
///
/// # Errors
/// Fails if the existing value is not a counter, and otherwise like [`set`].
pub fn increment(key: &str, by: i64, ttl: Option<u64>) -> Result<i64, Error> {
    kv::increment(key, by, ttl)
}

/// Returns a value stored by [`set_json`], or `None` if it is missing or is not a valid `T`.
pub fn get_json<T: DeserializeOwned>(key: &str) -> Option<T> {
    serde_json::from_slice(&get(key)?).ok()
}

/// Stores a value as JSON.
///
/// # Errors
/// Same as [`set`]. A value that cannot be serialized as JSON is reported as [`Error::Size`].
pub fn set_json(key: &str, value: &impl Serialize, ttl: Option<u64>) -> Result<(), Error> {
    let json = serde_json::to_vec(value).map_err(|_| Error::Size)?;
    set(key, &json, ttl)
}
