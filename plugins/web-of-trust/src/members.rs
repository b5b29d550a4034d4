//! The set of authors in the web of trust.

use std::collections::HashMap;

use crate::key::Short;

/// The follower count given to roots and the authors that they follow, so that they meet any minimum.
const SURE: u16 = u16::MAX;

/// The authors found during a build, with the number of followers that each has at one hop.
#[derive(Default)]
pub struct Draft {
    followers: HashMap<Short, u16>,
    /// Whether authors were left out because of the size limit.
    pub is_cut: bool,
}

impl Draft {
    /// Adds a root, or an author that a root follows. Returns whether the author was newly added.
    pub fn add_sure(&mut self, key: Short, most: usize) -> bool {
        if self.followers.len() >= most && !self.followers.contains_key(&key) {
            self.is_cut = true;
            return false;
        }
        self.followers.insert(key, SURE).is_none()
    }

    /// Counts one follow by an author at one hop.
    pub fn add_followed(&mut self, key: Short, most: usize) {
        if let Some(count) = self.followers.get_mut(&key) {
            *count = count.saturating_add(1);
        } else if self.followers.len() < most {
            self.followers.insert(key, 1);
        } else {
            self.is_cut = true;
        }
    }

    /// Returns the authors with at least `min_followers` followers.
    pub fn finish(self, min_followers: u16) -> Members {
        let enough = self.followers.into_iter().filter(|(_, count)| *count >= min_followers);
        let mut sorted: Vec<Short> = enough.map(|(key, _)| key).collect();
        sorted.sort_unstable();
        sorted.shrink_to_fit();
        Members { sorted }
    }
}

/// The authors of a web, in 16 bytes each.
#[derive(Default)]
pub struct Members {
    sorted: Vec<Short>,
}

impl Members {
    pub fn has(&self, key: Short) -> bool {
        self.sorted.binary_search(&key).is_ok()
    }

    /// Adds authors between two rebuilds. Returns whether any were new.
    pub fn add(&mut self, keys: impl Iterator<Item = Short>) -> bool {
        let mut new: Vec<_> = keys.filter(|key| !self.has(*key)).collect();
        if new.is_empty() {
            return false;
        }
        self.sorted.append(&mut new);
        self.sorted.sort_unstable();
        self.sorted.dedup();
        true
    }

    pub fn len(&self) -> usize {
        self.sorted.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_are_counted() {
        let mut draft = Draft::default();
        assert!(draft.add_sure(1, 4) && !draft.add_sure(1, 4));
        for key in [2, 3, 3, 1, 4, 4, 4, 5] {
            draft.add_followed(key, 4);
        }
        assert!(draft.is_cut, "there was no room for 5");
        let mut members = draft.finish(2);
        let known = |members: &Members| (0..9).filter(|key| members.has(*key)).collect::<Vec<_>>();
        assert_eq!(known(&members), [1, 3, 4]);
        assert!(members.add([8, 1, 0, 8].into_iter()) && !members.add([8].into_iter()));
        assert_eq!((known(&members), members.len()), (vec![0, 1, 3, 4, 8], 5));
    }
}
