//! Tracks outages, in which events cannot be stored: status for `/health`, log messages, and retries by the
//! writer.

use std::{
    fmt::Display,
    sync::atomic::{AtomicU8, Ordering},
    time::{Duration, Instant},
};

/// How soon the writer retries by itself if no event arrives.
const RETRY_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 5 } else { 1 });
/// Interval between log messages with the number of refused events.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum OutageKind {
    DiskFull = 1,
    /// The last commit failed for another reason.
    Failure = 2,
}

/// Why events currently cannot be stored, shared by all threads.
#[derive(Debug, Default)]
pub(crate) struct Failing(AtomicU8);

impl Failing {
    fn set(&self, cause: Option<OutageKind>) {
        self.0.store(cause.map_or(0, |cause| cause as u8), Ordering::Relaxed);
    }

    pub fn is_disk_full(&self) -> bool {
        self.0.load(Ordering::Relaxed) == OutageKind::DiskFull as u8
    }

    pub fn cause(&self) -> Option<OutageKind> {
        match self.0.load(Ordering::Relaxed) {
            0 => None,
            _ if self.is_disk_full() => Some(OutageKind::DiskFull),
            _ => Some(OutageKind::Failure),
        }
    }
}

/// The writer's record of the current outage, if there is one.
pub(crate) struct Outage<'f> {
    failing: &'f Failing,
    current: Option<Current>,
}

struct Current {
    cause: OutageKind,
    since: Instant,
    refused: u64,
    last_summary: Instant,
    next_attempt: Instant,
}

impl<'f> Outage<'f> {
    pub fn new(failing: &'f Failing) -> Self {
        Self { failing, current: None }
    }

    /// Records a failed write. Only the first failure of each cause is logged.
    pub fn failed(&mut self, cause: OutageKind, error: &dyn Display) {
        let now = Instant::now();
        let next_attempt = now + RETRY_INTERVAL;
        match &mut self.current {
            Some(current) if current.cause == cause => {
                current.next_attempt = next_attempt;
                return;
            }
            Some(current) => (current.cause, current.next_attempt) = (cause, next_attempt),
            None => {
                let (since, last_summary) = (now, now);
                let current = Current { cause, since, refused: 0, last_summary, next_attempt };
                self.current = Some(current);
            }
        }
        match cause {
            OutageKind::DiskFull => {
                tracing::error!(%error, "disk full; events are refused until there is room");
            }
            OutageKind::Failure => tracing::error!(%error, "events cannot be stored"),
        }
        self.failing.set(Some(cause));
    }

    /// Counts events that were refused because of the outage.
    pub fn refused(&mut self, events: usize) {
        let Some(current) = &mut self.current else { return };
        current.refused += events as u64;
        if current.last_summary.elapsed() >= SUMMARY_INTERVAL {
            current.last_summary = Instant::now();
            tracing::warn!(
                refused = current.refused,
                minutes = current.since.elapsed().as_secs() / 60,
                "events still cannot be stored"
            );
        }
    }

    /// Ends the outage after a successful write.
    pub fn end(&mut self) {
        let Some(current) = self.current.take() else { return };
        let seconds = current.since.elapsed().as_secs();
        tracing::info!(refused = current.refused, seconds, "events can be stored again");
        self.failing.set(None);
    }

    pub fn is_disk_full(&self) -> bool {
        self.current.as_ref().is_some_and(|current| current.cause == OutageKind::DiskFull)
    }

    /// When the writer retries by itself; `None` without an outage.
    pub fn next_attempt(&self) -> Option<Instant> {
        self.current.as_ref().map(|current| current.next_attempt)
    }

    /// Retries at once, because space was freed.
    pub fn retry_now(&mut self) {
        if let Some(current) = &mut self.current {
            current.next_attempt = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_lasts_until_something_is_stored() {
        let failing = Failing::default();
        let mut outage = Outage::new(&failing);
        assert_eq!((failing.cause(), outage.next_attempt()), (None, None));
        outage.refused(1);
        outage.failed(OutageKind::Failure, &"no");
        assert!(failing.cause() == Some(OutageKind::Failure) && !outage.is_disk_full());
        assert!(outage.next_attempt().unwrap() > Instant::now());
        outage.failed(OutageKind::DiskFull, &"full");
        outage.failed(OutageKind::DiskFull, &"full");
        assert!(failing.is_disk_full() && outage.is_disk_full());
        assert_eq!(failing.cause(), Some(OutageKind::DiskFull));
        outage.refused(3);
        assert_eq!(outage.current.as_ref().unwrap().refused, 3);
        outage.retry_now();
        assert!(outage.next_attempt().unwrap() <= Instant::now());
        outage.end();
        assert_eq!((failing.cause(), outage.next_attempt()), (None, None));
    }
}
