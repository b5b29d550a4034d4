//! A bounded set that forgets its oldest values.

use std::{collections::HashSet, hash::Hash, mem};

/// Two generations of values. When the newer one is full, it replaces the older one.
pub struct RecentSet<T> {
    generation_len: usize,
    newer: HashSet<T>,
    older: HashSet<T>,
}

impl<T: Eq + Hash> RecentSet<T> {
    /// Holds at least the last `min_len` values, and at most twice as many.
    pub fn new(min_len: usize) -> Self {
        Self { generation_len: min_len, newer: HashSet::new(), older: HashSet::new() }
    }

    pub fn insert(&mut self, value: T) {
        if self.generation_len == 0 {
            return;
        }
        if self.newer.len() >= self.generation_len {
            self.older = mem::take(&mut self.newer);
        }
        self.newer.insert(value);
    }

    pub fn contains(&self, value: &T) -> bool {
        self.newer.contains(value) || self.older.contains(value)
    }

    pub fn clear(&mut self) {
        *self = Self::new(self.generation_len);
    }
}
