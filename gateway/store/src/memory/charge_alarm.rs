//! Starts a round of maintenance early when so much was charged that a budget may be exceeded.

use std::sync::atomic::{AtomicI64, Ordering};

use crossbeam_channel::{Receiver, Sender, bounded};

#[derive(Debug)]
pub(crate) struct ChargeAlarm {
    /// Bytes until the alarm.
    left: AtomicI64,
    due: (Sender<()>, Receiver<()>),
}

impl Default for ChargeAlarm {
    fn default() -> Self {
        Self { left: AtomicI64::new(0), due: bounded(1) }
    }
}

impl ChargeAlarm {
    pub fn charge(&self, cost: u32) {
        if self.left.fetch_sub(cost.into(), Ordering::Relaxed) <= cost.into() {
            // A full channel already holds an alarm.
            let _ = self.due.0.try_send(());
        }
    }

    pub fn reset(&self, bytes: u64) {
        self.left.store(i64::try_from(bytes).unwrap_or(i64::MAX), Ordering::Relaxed);
        let _ = self.due.1.try_recv();
    }

    pub fn due(&self) -> Receiver<()> {
        self.due.1.clone()
    }
}
