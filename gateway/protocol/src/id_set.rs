//! Finds the event ids that one of two sides lacks, by negentropy (NIP-77).
//!
//! The initiator and the responder have an [`IdSet`] each, and exchange messages until the initiator knows
//! the differences. Neither keeps state between messages. Large sets take long: call this off the async
//! workers.

use negentropy::{Error, Id, Negentropy, NegentropyStorageVector};

use super::EventId;

/// Sorted ids of one side.
pub struct IdSet {
    ids: NegentropyStorageVector,
    /// Maximum length of this side's messages, in bytes.
    max_message: u64,
}

/// The ids that only one side has, as the initiator sees it. Some may be listed more than once.
#[derive(Debug, Default)]
pub struct Difference {
    pub have: Vec<EventId>,
    pub need: Vec<EventId>,
}

impl IdSet {
    /// `max_message` is in bytes, and at least 4,096.
    pub fn new(ids: &[(u64, EventId)], max_message: usize) -> Result<Self, Error> {
        let mut sorted = NegentropyStorageVector::with_capacity(ids.len());
        for (created_at, id) in ids {
            sorted.insert(*created_at, Id::from_byte_array(id.0))?;
        }
        sorted.seal()?;
        Ok(Self { ids: sorted, max_message: max_message as u64 })
    }

    fn negentropy(&self) -> Result<Negentropy<'_, NegentropyStorageVector>, Error> {
        Negentropy::borrowed(&self.ids, self.max_message)
    }

    /// Returns the initiator's first message.
    pub fn first_message(&self) -> Result<Vec<u8>, Error> {
        self.negentropy()?.initiate()
    }

    /// Returns the responder's response to a message.
    pub fn respond(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        self.negentropy()?.reconcile(message)
    }

    /// Returns the initiator's next message, or `None` at the end, and the differences in the response.
    pub fn process(&self, response: &[u8]) -> Result<(Option<Vec<u8>>, Difference), Error> {
        let mut negentropy = self.negentropy()?;
        negentropy.set_initiator();
        let (mut have, mut need) = (Vec::new(), Vec::new());
        let next = negentropy.reconcile_with_ids(response, &mut have, &mut need)?;
        let ids = |ids: Vec<Id>| ids.into_iter().map(|id| EventId(id.to_bytes())).collect();
        Ok((next, Difference { have: ids(have), need: ids(need) }))
    }
}

impl Difference {
    pub fn extend(&mut self, other: Self) {
        self.have.extend(other.have);
        self.need.extend(other.need);
    }

    /// The length of the longer list.
    pub fn longest(&self) -> usize {
        self.have.len().max(self.need.len())
    }

    /// Sorts the ids, and removes repeated ones.
    pub fn deduplicate(&mut self) {
        for ids in [&mut self.have, &mut self.need] {
            ids.sort_unstable();
            ids.dedup();
        }
    }
}

/// Whether the response to the first message shows that both sides have the same ids. Negentropy responds to
/// equal fingerprints with its version alone, and to a list of ids with its own list, in the same order.
pub fn are_equal(first: &[u8], response: &[u8]) -> bool {
    first.first() == response.first() && (response.len() == 1 || first == response)
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use sha2::{Digest, Sha256};

    use super::*;

    const MAX_MESSAGE: usize = 120_000;

    fn set(numbers: Range<u64>) -> IdSet {
        let id = |n: u64| (n / 3, EventId(Sha256::digest(n.to_le_bytes()).into()));
        IdSet::new(&numbers.map(id).collect::<Vec<_>>(), MAX_MESSAGE).unwrap()
    }

    /// Runs a complete reconciliation. Returns the differences, and the number of messages and bytes.
    fn reconcile(local: &IdSet, remote: &IdSet) -> (Difference, usize, usize) {
        let mut found = Difference::default();
        let (mut rounds, mut bytes) = (0, 0);
        let mut message = local.first_message().unwrap();
        loop {
            let response = remote.respond(&message).unwrap();
            rounds += 1;
            bytes += message.len() + response.len();
            assert!(message.len() <= MAX_MESSAGE && response.len() <= MAX_MESSAGE);
            let (next, new) = local.process(&response).unwrap();
            found.extend(new);
            match next {
                Some(next) => message = next,
                None => break,
            }
        }
        found.deduplicate();
        (found, rounds, bytes)
    }

    #[test]
    fn differences_are_found_whatever_their_number() {
        for (local, remote, max_rounds, max_bytes) in [
            (0..50_000, 100..50_000, 8, 60_000),
            (0..50_000, 0..50_000, 1, 1_000),
            (0..0, 0..50_000, 32, 1_700_000),
            (0..25_000, 25_000..50_000, 64, 3_500_000),
        ] {
            let missing = |from: &Range<u64>, of: &Range<u64>| {
                from.clone().filter(|n| !of.contains(n)).count()
            };
            let expected = (missing(&local, &remote), missing(&remote, &local));
            let (found, rounds, bytes) = reconcile(&set(local), &set(remote));
            assert_eq!((found.have.len(), found.need.len()), expected);
            assert!(rounds <= max_rounds && bytes <= max_bytes, "{rounds} rounds, {bytes} bytes");
        }
    }

    #[test]
    fn the_first_response_shows_whether_two_sets_are_equal() {
        let are_equal = |local: &IdSet, remote: &IdSet| {
            let first = local.first_message().unwrap();
            are_equal(&first, &remote.respond(&first).unwrap())
        };
        // Short sets are compared as lists, long ones by fingerprints.
        for count in [0, 1, 2, 31, 32, 33, 5_000] {
            let whole = set(0..count);
            assert!(are_equal(&whole, &set(0..count)), "{count}");
            for other in [set(0..count + 1), set(1..count + 2)] {
                assert!(!are_equal(&whole, &other) && !are_equal(&other, &whole), "{count}");
            }
        }
        // A message of another version is answered with our version alone.
        let response = set(0..1).respond(&[0x62]).unwrap();
        assert!(response.len() == 1 && !super::are_equal(&[0x62], &response));
    }

    #[test]
    fn malformed_messages_are_errors() {
        let set = set(0..100);
        assert!(set.respond(b"").is_err());
        assert!(set.respond(b"GET / HTTP/1.1").is_err());
        assert!(set.process(&[0x61, 0, 0, 2, 0xff, 0xff, 0x7f]).is_err());
    }
}
