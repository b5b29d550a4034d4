//! Selects the authors to ask for among those that are known only as follows of follows.

use std::{collections::HashSet, time::Duration};

use nostr_gateway_protocol::PublicKey;
use tokio::time::Instant;

use super::wire::MAX_ONCE;

const BATCH_INTERVAL: Duration = Duration::from_secs(300);

/// One pass per run over the authors who are known indirectly, for their events before the history window.
/// Each batch goes to one neighbor.
#[derive(Default)]
pub struct IndirectPass {
    /// The first bytes of each key, to save memory.
    asked: HashSet<[u8; 8]>,
    last_batch_at: Option<Instant>,
}

fn prefix(key: &PublicKey) -> [u8; 8] {
    key.0.first_chunk().copied().unwrap_or_default()
}

impl IndirectPass {
    /// The next batch, if one is due. It begins anywhere, so that short runs do not all ask for the same keys.
    pub fn next_batch(&mut self, indirect: &[PublicKey]) -> Vec<PublicKey> {
        if indirect.is_empty() || self.last_batch_at.is_some_and(|at| at.elapsed() < BATCH_INTERVAL)
        {
            return Vec::new();
        }
        self.last_batch_at = Some(Instant::now());
        let (front, back) = indirect.split_at(rand::random::<u32>() as usize % indirect.len());
        let keys = back.iter().chain(front).filter(|key| !self.asked.contains(&prefix(key)));
        keys.take(MAX_ONCE).copied().collect()
    }

    pub fn record_asked(&mut self, keys: &[PublicKey]) {
        self.asked.extend(keys.iter().map(prefix));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indirect_authors_are_asked_for_once_and_slowly() {
        let keys = [1, 2, 3].map(|byte| PublicKey([byte; 32]));
        let mut pass = IndirectPass::default();
        pass.asked.extend(keys[..2].iter().map(prefix));
        assert_eq!(pass.next_batch(&keys), [keys[2]]);
        assert!(pass.next_batch(&keys).is_empty());
    }
}
