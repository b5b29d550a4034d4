//! The links that large waves advertise, in a `kv` table with a fixed number of slots.
//!
//! Spammers rotate their texts, so the next repeated text with such a link belongs to the same wave.

use nostr_gateway_plugin::kv;

use crate::{
    post::Post,
    repetition::{Repetition, WINDOW_S},
};

const SLOTS: u32 = 4_096;
/// The keys from which on a wave is large.
const MIN_KEYS: u8 = 8;

/// Returns the repetition of a post with a link, with the keys of a large wave that has the same one.
pub fn join_large_wave(post: &Post, repetition: Repetition) -> Repetition {
    // A single text may be a warning about the link.
    if repetition.keys_with_destination < 2 {
        return repetition;
    }
    let slot = format!("l{:x}", post.destination % SLOTS);
    let saved = kv::get(&slot).and_then(|bytes| keys_in(&bytes, post)).unwrap_or(0);
    let keys = saved.max(repetition.keys_with_destination);
    if repetition.keys_with_destination >= MIN_KEYS {
        let value = [&post.destination.to_le_bytes()[..], &post.created_at.to_le_bytes(), &[keys]];
        // With a lowered quota, each text counts alone.
        let _ = kv::set(&slot, &value.concat(), None);
    }
    repetition.max(Repetition { keys, keys_with_destination: keys, ..repetition })
}

fn keys_in(bytes: &[u8], post: &Post) -> Option<u8> {
    let (&[destination, created_at], &[keys]) = bytes.as_chunks() else { return None };
    let is_same = u32::from_le_bytes(destination) == post.destination
        && u32::from_le_bytes(created_at).abs_diff(post.created_at) <= WINDOW_S;
    is_same.then_some(keys)
}
