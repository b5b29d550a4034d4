//! A bounded set whose values expire, in two generations.

use std::{collections::BTreeSet, time::Duration};

use tokio::time::Instant;

/// Values in one generation.
const MAX_VALUES: usize = 20_000;

/// Keeps a value for at most `ttl`, and for about half of it unless many others follow.
pub struct Recent<T> {
    ttl: Duration,
    /// The newer generation first, each with the time at which it began.
    generations: [(Instant, BTreeSet<T>); 2],
}

impl<T: Ord> Recent<T> {
    pub fn new(ttl: Duration) -> Self {
        Self { ttl, generations: std::array::from_fn(|_| (Instant::now(), BTreeSet::new())) }
    }

    pub fn contains(&self, value: &T) -> bool {
        let mut generations = self.generations.iter();
        generations.any(|(began, values)| began.elapsed() < self.ttl && values.contains(value))
    }

    pub fn insert(&mut self, value: T) {
        let [newer, older] = &mut self.generations;
        if newer.1.len() >= MAX_VALUES || newer.0.elapsed() >= self.ttl / 2 {
            *older = std::mem::replace(newer, (Instant::now(), BTreeSet::new()));
        }
        newer.1.insert(value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_expire_and_are_displaced() {
        let mut expired = Recent::new(Duration::ZERO);
        expired.insert(0);
        assert!(!expired.contains(&0));
        let mut recent = Recent::new(Duration::from_secs(3_600));
        (0..=2 * MAX_VALUES).for_each(|value| recent.insert(value));
        assert!(!recent.contains(&0) && recent.contains(&MAX_VALUES));
    }
}
