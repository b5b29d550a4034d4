//! Low watermark of the event log: everything up to it is answered, while answers come in any order.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::Seq;

/// Log positions that were read and are not answered yet.
#[derive(Debug, Default)]
pub struct LowWatermark {
    /// With the time at which each was read.
    open: BTreeMap<Seq, Instant>,
    read: Seq,
}

impl LowWatermark {
    /// Starts with everything up to here done.
    pub fn at(read: Seq) -> Self {
        Self { open: BTreeMap::new(), read }
    }

    /// Every position up to this one was read; those that need an answer are open.
    pub fn read_to(&mut self, seq: Seq) {
        self.read = self.read.max(seq);
    }

    /// This position needs an answer.
    pub fn open(&mut self, seq: Seq, now: Instant) {
        self.open.insert(seq, now);
    }

    pub fn close(&mut self, seq: Seq) {
        self.open.remove(&seq);
    }

    /// The low watermark, for the cursor: everything up to here is answered or needed no answer.
    pub fn position(&self) -> Seq {
        self.open.first_key_value().map_or(self.read, |(first, _)| first - 1)
    }

    /// Everything up to here was read.
    pub fn read(&self) -> Seq {
        self.read
    }

    /// Since when the oldest open position has been open.
    pub fn oldest(&self) -> Option<Instant> {
        self.open.first_key_value().map(|(_, since)| *since)
    }

    /// Whether this position is not read or not answered yet.
    pub fn is_open(&self, seq: Seq) -> bool {
        seq > self.read || self.open.contains_key(&seq)
    }

    /// Number of open positions.
    pub fn open_count(&self) -> usize {
        self.open.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_waits_for_the_oldest_answer() {
        let mut watermark = LowWatermark::at(10);
        let now = Instant::now();
        assert_eq!(watermark.position(), 10);
        for seq in [12, 15, 17] {
            watermark.open(seq, now);
        }
        watermark.read_to(20);
        assert_eq!((watermark.position(), watermark.read(), watermark.open_count()), (11, 20, 3));
        watermark.close(15);
        assert_eq!(watermark.position(), 11);
        watermark.close(12);
        assert_eq!(watermark.position(), 16, "15 was answered before");
        watermark.close(17);
        watermark.close(17);
        assert_eq!((watermark.position(), watermark.open_count()), (20, 0));
        watermark.read_to(5);
        assert_eq!(watermark.position(), 20, "it never goes back");
    }
}
