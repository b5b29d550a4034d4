//! Counts useful and useless messages from a relay.

use std::sync::atomic::{AtomicU64, Ordering};

use super::counting_stream::Traffic;

/// The link ends when useless messages exceed useful ones by this many.
const MAX_USELESS: u64 = 500;
/// This many messages for closed subscriptions count as one useless message: some are always in transit.
const LATE: u64 = 64;

#[derive(Debug, Default)]
pub(super) struct MessageStats {
    pub good: AtomicU64,
    pub mismatched: AtomicU64,
    pub unasked: AtomicU64,
    pub malformed: AtomicU64,
    pub notices: AtomicU64,
    pub late: AtomicU64,
}

/// Totals of one connection, or of several.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RelayClientStats {
    /// Useful messages.
    pub good: u64,
    /// Without the overhead of TLS.
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Events that do not match their subscription.
    pub mismatched: u64,
    /// Messages with ids that we did not create.
    pub unasked: u64,
    /// Invalid messages and events.
    pub malformed: u64,
    pub notices: u64,
}

impl std::ops::Add for RelayClientStats {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            good: self.good + other.good,
            bytes_in: self.bytes_in + other.bytes_in,
            bytes_out: self.bytes_out + other.bytes_out,
            mismatched: self.mismatched + other.mismatched,
            unasked: self.unasked + other.unasked,
            malformed: self.malformed + other.malformed,
            notices: self.notices + other.notices,
        }
    }
}

impl MessageStats {
    pub fn stats(&self, traffic: &Traffic) -> RelayClientStats {
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        RelayClientStats {
            good: of(&self.good),
            bytes_in: of(&traffic.read),
            bytes_out: of(&traffic.written),
            mismatched: of(&self.mismatched),
            unasked: of(&self.unasked),
            malformed: of(&self.malformed),
            notices: of(&self.notices),
        }
    }

    /// Counts a message. Returns what is wrong with the relay if too many are useless.
    pub fn count(&self, counter: &AtomicU64) -> Option<String> {
        counter.fetch_add(1, Ordering::Relaxed);
        let of = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let [mismatched, unasked, malformed, notices] =
            [&self.mismatched, &self.unasked, &self.malformed, &self.notices].map(of);
        let junk = mismatched + unasked + malformed + notices + of(&self.late) / LATE;
        (junk > MAX_USELESS + of(&self.good)).then(|| {
            format!(
                "too many unrequested messages: {mismatched} non-matching events, {unasked} with \
                 unknown ids, {malformed} malformed, {notices} notices"
            )
        })
    }
}
