//! The rosters that a member stores: many headers, and the newest roster as a whole.

use std::{cmp::Reverse, collections::VecDeque};

use crate::private::{
    Malformed, Topic,
    message::{MAX_CHAIN, MAX_LOCATOR},
    roster::{Header, Roster, RosterHash, RosterPosition},
};

/// Consecutive rosters, oldest first. Never empty; the last header is that of `head`.
#[derive(Debug, Clone)]
pub struct Chain {
    links: VecDeque<(RosterHash, Header)>,
    head: Roster,
}

/// Whether a roster takes precedence over another one: the later position wins, and at the same position the
/// lower hash. This is a total order, so all members that see the same rosters choose the same one.
pub fn is_newer(one: (RosterPosition, RosterHash), other: (RosterPosition, RosterHash)) -> bool {
    (one.0, Reverse(one.1)) > (other.0, Reverse(other.1))
}

impl Chain {
    /// Creates a chain from headers and the newest roster.
    ///
    /// # Errors
    /// If they do not follow one another.
    pub fn new(topic: &Topic, headers: &[Header], head: Roster) -> Result<Self, Malformed> {
        Self::behind(VecDeque::new(), topic, headers, head)
    }

    /// Keeps this chain up to where the given headers branch off, and continues with them.
    ///
    /// # Errors
    /// If they do not branch off from this chain, or do not follow one another.
    pub fn switched(
        &self,
        topic: &Topic,
        headers: &[Header],
        head: Roster,
    ) -> Result<Self, Malformed> {
        let first = headers.first().unwrap_or(head.header());
        let common = self.place_of(first.previous).ok_or(Malformed)?;
        let links = self.links.range(..=common).copied().collect();
        Self::behind(links, topic, headers, head)
    }

    fn behind(
        mut links: VecDeque<(RosterHash, Header)>,
        topic: &Topic,
        headers: &[Header],
        head: Roster,
    ) -> Result<Self, Malformed> {
        for header in headers.iter().chain([head.header()]) {
            if links.back().is_some_and(|(hash, before)| !header.follows(before, *hash)) {
                return Err(Malformed);
            }
            links.push_back((header.hash(topic), *header));
        }
        while links.len() > MAX_CHAIN {
            links.pop_front();
        }
        Ok(Self { links, head })
    }

    pub fn head(&self) -> &Roster {
        &self.head
    }

    pub fn position(&self) -> (RosterPosition, RosterHash) {
        (self.head.place(), self.head.hash())
    }

    /// Returns when the first roster of the newest epoch was issued.
    pub fn epoch_since(&self) -> u64 {
        let newest = self.head.place().epoch;
        let own = self.links.iter().rev().take_while(|(_, header)| header.place.epoch == newest);
        own.last().map_or(self.head.header().issued_at, |(_, header)| header.issued_at)
    }

    /// The latest time in the rosters before this epoch.
    pub fn latest_time_before(&self, epoch: u64) -> Option<u64> {
        let earlier = self.links.iter().take_while(|(_, header)| header.place.epoch < epoch);
        earlier.map(|(_, header)| header.issued_at).max()
    }

    pub fn contains(&self, hash: RosterHash) -> bool {
        self.place_of(hash).is_some()
    }

    /// Searches backwards from the newest, because most lookups are about the last few.
    fn place_of(&self, hash: RosterHash) -> Option<usize> {
        self.links.iter().rposition(|(link, _)| *link == hash)
    }

    /// Returns hashes before the newest: the last, the one before, and then at doubling distances. The oldest
    /// is included, so that two chains find a common roster if there is one.
    pub fn locator(&self) -> Vec<RosterHash> {
        let last = self.links.len() - 1;
        let mut hashes = Vec::new();
        let mut back = 1;
        while back < last && hashes.len() < MAX_LOCATOR - 1 {
            hashes.push(self.links[last - back].0);
            back *= 2;
        }
        if last > 0 {
            hashes.push(self.links[0].0);
        }
        hashes
    }

    /// Returns the headers after the first of these hashes that is on this chain, without the newest. `None`
    /// if there is no such hash, or if it is the newest.
    pub fn after(&self, known: impl IntoIterator<Item = RosterHash>) -> Option<Vec<Header>> {
        let last = self.links.len() - 1;
        let common = known.into_iter().find_map(|hash| self.place_of(hash))?;
        (common < last).then(|| self.headers(common + 1))
    }

    /// Returns all headers except the newest.
    pub fn whole(&self) -> Vec<Header> {
        self.headers(0)
    }

    fn headers(&self, from: usize) -> Vec<Header> {
        let last = self.links.len() - 1;
        self.links.range(from..last).map(|(_, header)| *header).collect()
    }

    /// The shortest grace period of the exclusions after the last roster that both chains have. `None` if no
    /// member was excluded since then.
    pub fn exclusion_grace_since(&self, other: &Self) -> Option<u32> {
        self.exclusions_since(other).map(|(_, header)| header.grace).min()
    }

    /// The rosters with exclusions that the other chain lacks, newest first.
    pub fn exclusions_since(&self, other: &Self) -> impl Iterator<Item = (RosterHash, Header)> {
        let new = self.links.iter().rev().take_while(|(hash, _)| !other.contains(*hash));
        new.filter(|(_, header)| header.exclusion).copied()
    }

    /// When the first roster was issued that the other chain lacks.
    pub fn forked_at(&self, other: &Self) -> Option<u64> {
        self.links
            .iter()
            .rev()
            .take_while(|(hash, _)| !other.contains(*hash))
            .last()
            .map(|(_, header)| header.issued_at)
    }

    /// Whether the first roster of this epoch is on the chain, or is older than all that it keeps.
    pub fn follows(&self, epoch: u64, hash: RosterHash) -> bool {
        RosterPosition { epoch, revision: 0 } < self.links[0].1.place || self.contains(hash)
    }

    /// Returns the rosters after the last one that both chains have. The other chain undoes them.
    pub fn undone_by(&self, other: &Self) -> Vec<RosterHash> {
        let hashes = self.links.iter().rev().map(|(hash, _)| *hash);
        hashes.take_while(|hash| !other.contains(*hash)).collect()
    }
}
