//! Tracks which events of a topic are being fetched, so that each is fetched once. Announcements,
//! reconciliations and several neighbors often name the same events.

use std::{collections::HashMap, sync::Arc, time::Duration};

use nostr_gateway_protocol::EventId;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// The ids in flight, shared by all tasks that fetch for one topic. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Claims(Arc<Mutex<HashMap<EventId, Claimed>>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Claimed {
    since: Instant,
    until: Instant,
}

/// Ids reserved for one fetch. Released when dropped.
#[derive(Debug)]
pub struct Claim {
    claims: Claims,
    when: Claimed,
    pub ids: Vec<EventId>,
}

impl Claims {
    /// Claims up to `max` ids of the queue, for at most `time`. Ids that are already being fetched go to
    /// `busy`, unless that fetch has taken longer than `max_wait`: a slow peer must not block events that
    /// other peers have.
    pub fn take(
        &self,
        queue: &mut impl Iterator<Item = EventId>,
        busy: &mut Vec<EventId>,
        max: usize,
        time: Duration,
        max_wait: Duration,
    ) -> Claim {
        let now = Instant::now();
        let when = Claimed { since: now, until: now + time };
        let is_busy = |other: &Claimed| other.until > now && other.since + max_wait > now;
        let mut claims = self.lock();
        let mut ids = Vec::new();
        while ids.len() < max
            && let Some(id) = queue.next()
        {
            if claims.get(&id).is_some_and(is_busy) {
                busy.push(id);
            } else {
                claims.insert(id, when);
                ids.push(id);
            }
        }
        Claim { claims: self.clone(), when, ids }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<EventId, Claimed>> {
        self.0.lock()
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut claims = self.claims.lock();
        for id in &self.ids {
            // An expired claim may have been taken over.
            if claims.get(id) == Some(&self.when) {
                claims.remove(id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn claimed_ids_are_not_fetched_twice_until_released_or_overdue() {
        let claims = Claims::default();
        let second = Duration::from_secs(1);
        let take = |ids: &[u8], max| {
            let mut busy = Vec::new();
            let mut queue = ids.iter().map(|n| EventId([*n; 32]));
            let claim = claims.take(&mut queue, &mut busy, max, second, 2 * second);
            let numbers = |ids: &[EventId]| ids.iter().map(|id| id.0[0]).collect::<Vec<_>>();
            let sorted = (numbers(&claim.ids), numbers(&busy), queue.len());
            (claim, sorted)
        };
        let (first, sorted) = take(&[1, 2, 3], 2);
        assert_eq!(sorted, (vec![1, 2], vec![], 1));
        let (second_one, sorted) = take(&[1, 2, 3, 4], 2);
        assert_eq!(sorted, (vec![3, 4], vec![1, 2], 0));
        drop(second_one);
        tokio::time::advance(second).await;
        let (late, sorted) = take(&[1, 3], 2);
        assert_eq!(sorted, (vec![1, 3], vec![], 0));
        // The first claim has expired, so it does not release the new one.
        drop(first);
        assert_eq!(take(&[1, 2], 2).1, (vec![2], vec![1], 0));
        drop(late);
        assert!(claims.lock().is_empty());
        // A fetch with less patience does not wait for a slow peer.
        let queue = || [EventId([9; 32])].into_iter();
        let mut busy = Vec::new();
        let _slow = claims.take(&mut queue(), &mut busy, 1, 60 * second, second);
        tokio::time::advance(second).await;
        assert!(claims.take(&mut queue(), &mut busy, 1, second, 2 * second).ids.is_empty());
        assert_eq!(claims.take(&mut queue(), &mut busy, 1, second, second).ids.len(), 1);
    }
}
