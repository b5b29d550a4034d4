//! A bounded set that forgets its oldest values.

use std::{collections::HashSet, hash::Hash, mem, time::Duration};

use tokio::time::Instant;

/// Two generations of values. When the newer one is full, it replaces the older one.
pub struct RecentSet<T> {
    generation_len: usize,
    ttl: Option<Duration>,
    /// Each with the time at which it began.
    newer: (Instant, HashSet<T>),
    older: (Instant, HashSet<T>),
}

impl<T: Eq + Hash> RecentSet<T> {
    /// Holds at least the last `min_len` values, and at most twice as many.
    pub fn new(min_len: usize) -> Self {
        let empty = || (Instant::now(), HashSet::new());
        Self { generation_len: min_len, ttl: None, newer: empty(), older: empty() }
    }

    /// The same, but a value expires after half of `ttl` at the earliest, and after `ttl` at the latest.
    pub fn with_ttl(min_len: usize, ttl: Duration) -> Self {
        Self { ttl: Some(ttl), ..Self::new(min_len) }
    }

    pub fn insert(&mut self, value: T) {
        if self.generation_len == 0 {
            return;
        }
        let is_old = self.ttl.is_some_and(|ttl| self.newer.0.elapsed() >= ttl / 2);
        if is_old || self.newer.1.len() >= self.generation_len {
            self.older = mem::replace(&mut self.newer, (Instant::now(), HashSet::new()));
        }
        self.newer.1.insert(value);
    }

    pub fn contains(&self, value: &T) -> bool {
        [&self.newer, &self.older].into_iter().any(|(started_at, values)| {
            values.contains(value) && self.ttl.is_none_or(|ttl| started_at.elapsed() < ttl)
        })
    }

    pub fn clear(&mut self) {
        *self = Self { ttl: self.ttl, ..Self::new(self.generation_len) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn values_leave_by_number_and_by_age() {
        let ttl = Duration::from_secs(60);
        let mut set = RecentSet::with_ttl(2, ttl);
        (1..=5).for_each(|value| set.insert(value));
        assert_eq!(
            [1, 2, 3, 4, 5].map(|value| set.contains(&value)),
            [false, false, true, true, true]
        );
        tokio::time::advance(ttl / 2).await;
        set.insert(6);
        assert!(set.contains(&5));
        tokio::time::advance(ttl / 2).await;
        assert!(!set.contains(&5) && set.contains(&6));
    }
}
