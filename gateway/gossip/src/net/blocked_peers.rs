//! The peers that are neither dialed nor accepted: those that the operator has banned, and those that are
//! dropped for a while. The hooks of [`super::connection_tracker`] enforce it for all protocols.

use std::{collections::HashMap, fmt, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{Moderation, PeerId};
use parking_lot::Mutex;
use tokio::time::Instant;

const DROP_TIME: Duration = Duration::from_secs(600);
/// Beyond this, the oldest drop ends early.
const MAX_DROPPED: usize = 4_096;

#[derive(Default)]
pub struct BlockedPeers {
    moderation: Arc<Moderation>,
    dropped_until: Mutex<HashMap<PeerId, Instant>>,
}

impl BlockedPeers {
    pub fn new(moderation: Arc<Moderation>) -> Self {
        Self { moderation, dropped_until: Mutex::default() }
    }

    pub fn is_banned(&self, peer: PeerId) -> bool {
        self.moderation.bans_peer(&peer)
    }

    pub fn contains(&self, peer: PeerId, now: Instant) -> bool {
        self.is_banned(peer)
            || self.dropped_until.lock().get(&peer).is_some_and(|until| now < *until)
    }

    /// Blocks a peer for ten minutes. Returns whether it was not blocked before.
    pub fn start_drop(&self, peer: PeerId, now: Instant) -> bool {
        if self.contains(peer, now) {
            return false;
        }
        let mut dropped = self.dropped_until.lock();
        let oldest = dropped.values().min().copied().filter(|_| dropped.len() >= MAX_DROPPED);
        dropped.retain(|_, until| now < *until && Some(*until) != oldest);
        dropped.insert(peer, now + DROP_TIME);
        true
    }

    /// Returns whether the peer was dropped.
    pub fn end_drop(&self, peer: PeerId, now: Instant) -> bool {
        self.dropped_until.lock().remove(&peer).is_some_and(|until| now < until)
    }
}

impl fmt::Debug for BlockedPeers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlockedPeers").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::rights::moderation::{Change, RuleList};

    use super::*;

    #[tokio::test]
    async fn a_drop_ends_and_a_ban_stays() {
        let (blocked, peer, now) = (BlockedPeers::default(), PeerId([1; 32]), Instant::now());
        assert!(blocked.start_drop(peer, now));
        assert!(!blocked.start_drop(peer, now + DROP_TIME / 2));
        assert!(blocked.contains(peer, now) && !blocked.contains(PeerId([2; 32]), now));
        assert!(!blocked.contains(peer, now + DROP_TIME));
        assert!(blocked.end_drop(peer, now) && !blocked.contains(peer, now));
        let ban = Change::moving(peer, None, RuleList::BannedPeers, "");
        blocked.moderation.change(ban).await.unwrap();
        assert!(blocked.contains(peer, now + DROP_TIME));
    }
}
