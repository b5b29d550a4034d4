//! Limits what the exempt kinds let in from authors outside the web, because keys cost nothing.

use std::collections::BTreeMap;

use nostr_gateway_plugin::{Event, facts, lookup, references::values};

const DELETION: u16 = 5;
const GIFT_WRAP: u16 = 1_059;

/// What an event takes on disk besides its tags and content: id, signature, author and indexes.
const OVERHEAD_BYTES: u64 = 1_000;
/// A larger deletion request could take more than it frees.
const MAX_FREE_DELETION_BYTES: u64 = 2_000;

/// A quota of bytes per hour. Each kind has its own, so that a flood of profiles blocks no message.
pub struct Quota {
    /// 0 for no limit.
    bytes_per_hour: u64,
    hour: u64,
    /// By kind.
    used: BTreeMap<u16, u64>,
}

impl Quota {
    pub fn new(bytes_per_hour: u64) -> Self {
        Self { bytes_per_hour, hour: 0, used: BTreeMap::new() }
    }

    /// Returns whether an event of an exempt kind may pass, and counts it if so.
    pub fn admits(&mut self, event: &Event, owners: &[String], now: u64) -> bool {
        if self.hour != now / 3_600 {
            self.hour = now / 3_600;
            self.used.clear();
        }
        let (used, bytes) = (self.used.entry(event.kind).or_default(), size(event));
        if *used + bytes <= self.bytes_per_hour {
            *used += bytes;
            return true;
        }
        self.bytes_per_hour == 0
            || match event.kind {
                // The gateway has a budget for these.
                GIFT_WRAP => values(event, "p").next().is_some_and(|to| {
                    owners.iter().any(|owner| owner == to) || facts::admission_of(to).is_some()
                }),
                DELETION => bytes <= MAX_FREE_DELETION_BYTES && deletes_stored(event),
                _ => false,
            }
    }
}

fn size(event: &Event) -> u64 {
    // Each tag may get an index entry.
    let tag = |tag: &Vec<String>| 40 + tag.iter().map(|value| value.len() + 3).sum::<usize>();
    OVERHEAD_BYTES + (event.content.len() + event.tags.iter().map(tag).sum::<usize>()) as u64
}

/// Returns whether a deletion request removes its first target. That works once for each stored event.
fn deletes_stored(request: &Event) -> bool {
    let target = values(request, "e").next().and_then(|id| lookup::event(id).ok().flatten());
    target.is_some_and(|target| target.pubkey == request.pubkey && ![5, 62].contains(&target.kind))
}
