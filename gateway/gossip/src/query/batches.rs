//! Decides when the tasks of all neighbors read the event log, so that many events share one read and one request.
//!
//! Each neighbor has four tasks that follow the log, and one of them sends it a page of wants. Most events concern
//! none of them, and most wants are for context that no member has. So these tasks wait for the head that this module
//! releases. A lone event is released at once. While events keep coming, the delay doubles up to [`MAX_DELAY`].
//!
//! Every entry is released within that time, so [`Urgency`] changes only how soon a neighbor learns of it. Old events
//! are urgent, so context that was found passes each further hop at once, and so does the want for its own context.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::{EventReader, LogEntry, Seq};
use nostr_gateway_protocol::kinds;
use nostr_gateway_sys::{backoff::doubled, clock::unix_now, tasks::Tasks};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout_at},
};

/// Even an urgent entry waits this long, for those that arrive with it.
const MIN_DELAY: Duration = Duration::from_millis(200);
/// Leaves two of the promised ten seconds for fetching the context.
const MAX_DELAY: Duration = Duration::from_secs(8);
/// This many entries are released without further delay, so that the tasks still find them in memory.
const MAX_ENTRIES: Seq = 200;
/// From this age on, an event may be outside a neighbor's window.
const OLD_AFTER_S: u64 = 3_600;

/// The end of the released part of the event log.
pub type BatchHead = watch::Receiver<Seq>;

/// Starts releasing batches.
pub fn start(reader: Arc<dyn EventReader>, tasks: &Tasks) -> BatchHead {
    let (released, head) = watch::channel(*reader.head().borrow());
    let token = tasks.token().clone();
    tasks.spawn("batches for neighbors", async move {
        token.run_until_cancelled(run(&*reader, &released)).await;
    });
    head
}

/// Runs until the store is closed.
async fn run(reader: &dyn EventReader, released: &watch::Sender<Seq>) {
    let mut head = reader.head();
    let mut schedule = Schedule::new(Instant::now());
    let mut checked = *released.borrow();
    while head.wait_for(|head| *head > checked).await.is_ok() {
        let mut due = Instant::now() + MAX_DELAY - MIN_DELAY;
        let mut urgency = Urgency::Confidential;
        loop {
            let newest = *head.borrow_and_update();
            let pending = newest - *released.borrow();
            urgency = urgency.max(Urgency::of_entries(reader, checked, pending));
            checked = newest;
            match urgency {
                Urgency::Confidential => {}
                Urgency::Ordinary => due = due.min(schedule.due()),
                Urgency::Urgent => break,
            }
            if !matches!(timeout_at(due, head.changed()).await, Ok(Ok(()))) {
                break;
            }
        }
        sleep(MIN_DELAY).await;
        checked = *head.borrow();
        released.send_replace(checked);
        if urgency != Urgency::Confidential {
            schedule.record_release(Instant::now());
        }
    }
}

/// How soon log entries are released.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// Neighbors may not learn of them, not even from the timing of other requests.
    Confidential,
    Ordinary,
    /// A request to delete, or an old event. That may be context which a neighbor wants, or which has context itself.
    Urgent,
}

impl Urgency {
    /// The highest of the entries after `checked`, when `pending` entries are not released.
    fn of_entries(reader: &dyn EventReader, checked: Seq, pending: Seq) -> Self {
        if pending >= MAX_ENTRIES {
            return Self::Urgent;
        }
        let Some(entries) = reader.recent_log_after(checked) else { return Self::Urgent };
        entries.iter().map(Self::of).max().unwrap_or(Self::Confidential)
    }

    fn of(LogEntry { event, reach, .. }: &LogEntry) -> Self {
        if !reach.audience.is_disclosable() {
            return Self::Confidential;
        }
        let is_old = event.created_at.saturating_add(OLD_AFTER_S) < unix_now();
        if is_old || matches!(event.kind, kinds::DELETION | kinds::VANISH) {
            Self::Urgent
        } else {
            Self::Ordinary
        }
    }
}

/// The backoff between the releases of ordinary entries.
struct Schedule {
    released_at: Instant,
    /// Releases since the last quiet time.
    in_a_row: u32,
}

impl Schedule {
    const fn new(now: Instant) -> Self {
        Self { released_at: now, in_a_row: 0 }
    }

    /// When the wait for further entries ends. [`MIN_DELAY`] follows it.
    fn due(&self) -> Instant {
        self.released_at + doubled(MIN_DELAY, self.in_a_row, MAX_DELAY) - MIN_DELAY
    }

    fn record_release(&mut self, now: Instant) {
        let was_quiet = now.duration_since(self.released_at) >= 2 * MAX_DELAY;
        self.in_a_row = if was_quiet { 0 } else { self.in_a_row.saturating_add(1) };
        self.released_at = now;
    }
}
