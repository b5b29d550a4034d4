//! The ids and authors of the latest hidden events.
//!
//! The hash of a key selects one of a fixed number of `kv` values, which has the newest entries for that slot (a
//! set-associative cache). So no flood can fill `kv`. An id is saved with how often its text was repeated, so that its
//! score stays when the record of those copies is evicted.

use nostr_gateway_plugin::kv;

use crate::{MAX_ATTEMPTS, fingerprint::hash, repetition::Repetition};

const SLOTS: u64 = 8_192;
const MAX_ENTRIES: usize = 100;
/// A hash, and the counts.
const ENTRY_BYTES: usize = 8 + Repetition::BYTES;

pub fn get(key: &str) -> Option<Repetition> {
    let (slot, tag) = locate(key);
    let saved = kv::get(&slot)?;
    let entry = entries(&saved).iter().find(|entry| entry.starts_with(&tag))?;
    entry.last_chunk().copied().map(Repetition::decode)
}

/// Saves or deletes an entry. A full slot drops its oldest one.
pub fn set(key: &str, value: Option<Repetition>) {
    let (slot, tag) = locate(key);
    for _ in 0..MAX_ATTEMPTS {
        let saved = kv::get(&slot);
        let mut new: Vec<u8> = Vec::new();
        if let Some(repetition) = value {
            new.extend(tag.into_iter().chain(repetition.encode()));
        }
        let old = entries(saved.as_deref().unwrap_or_default());
        new.extend(old.iter().filter(|entry| !entry.starts_with(&tag)).flatten());
        new.truncate(MAX_ENTRIES * ENTRY_BYTES);
        // Retries only if another instance has changed the slot, and not after an error.
        let result = kv::compare_and_set(&slot, saved.as_deref(), &new, None);
        if !matches!(result, Ok(false)) {
            return;
        }
    }
}

/// The `kv` key of the slot, and the bytes with which the entry begins.
fn locate(key: &str) -> (String, [u8; 8]) {
    let hash = hash(key);
    (format!("h{:x}", hash % SLOTS), hash.to_le_bytes())
}

fn entries(bytes: &[u8]) -> &[[u8; ENTRY_BYTES]] {
    bytes.as_chunks().0
}
