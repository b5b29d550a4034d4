//! The newest entries of the event log in memory, for live subscriptions and topics, and for lookups by id
//! when peers fetch new events.

use std::{
    collections::{HashMap, VecDeque},
    iter,
    sync::Arc,
};

use nostr_gateway_pipeline::{Audience, LogEntry, Seq};
use nostr_gateway_protocol::{Event, EventId, TopicName};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::watch;

use super::notify::CommitNotifier;

/// Limit on entries.
const MAX_ENTRIES: usize = 8_192;
/// Limit on JSON text, in bytes. The parsed events take about as much again.
const MAX_BYTES: usize = 8 << 20;
/// The same limits for entries that are indexed for search and older than the newest commit. The other
/// consumers read each commit at once, and peers fetch an event within about a second.
const MAX_INDEXED_ENTRIES: usize = 2_048;
const MAX_INDEXED_BYTES: usize = 2 << 20;

/// The recent log. Reading copies only handles; a consumer that is too far behind reads the database.
pub(crate) struct RecentLog {
    entries: RwLock<Entries>,
    head: watch::Sender<Seq>,
    /// The same for consumers with priority. A single channel would wake its receivers in random order.
    head_first: watch::Sender<Seq>,
    /// Wakes the store's own threads.
    pub notifier: CommitNotifier,
}

/// Entries kept when nothing was committed for a while.
const MAX_IDLE_ENTRIES: usize = 256;

struct Entries {
    list: VecDeque<LogEntry>,
    /// Stored events whose log entries are all in the list. Some such events may be missing here.
    events: HashMap<EventId, EntryPositions>,
    bytes: usize,
    /// Every entry after this sequence number is in the list.
    complete_after: Seq,
}

/// The sequence numbers of an event's entries.
struct EntryPositions {
    first: Seq,
    later: Vec<Seq>,
}

impl Entries {
    fn add(&mut self, entry: LogEntry) {
        let (id, seq) = (entry.event.id, entry.seq);
        if entry.is_first() {
            self.events.insert(id, EntryPositions { first: seq, later: Vec::new() });
        } else if let Some(steps) = self.events.get_mut(&id) {
            steps.later.push(seq);
        }
        self.bytes += entry.event.json().len();
        self.list.push_back(entry);
    }

    fn drop_oldest(&mut self) -> bool {
        let Some(oldest) = self.list.pop_front() else { return false };
        if oldest.is_first() {
            self.events.remove(&oldest.event.id);
        }
        self.bytes -= oldest.event.json().len();
        self.complete_after = oldest.seq;
        true
    }

    /// Drops these events from the lookup by id. `rows` are their former rows.
    fn forget(&mut self, rows: &[Seq]) {
        for row in rows {
            let id = self.at(*row).map(|first| first.event.id);
            if let Some(id) = id {
                self.events.remove(&id);
            }
        }
    }

    fn at(&self, seq: Seq) -> Option<&LogEntry> {
        let place = self.list.binary_search_by_key(&seq, |entry| entry.seq).ok()?;
        self.list.get(place)
    }
}

/// A read lock for lookups. It blocks the writer.
pub(crate) struct RecentLogGuard<'t>(RwLockReadGuard<'t, Entries>);

impl RecentLogGuard<'_> {
    /// Finds a stored event. `None` does not mean that it is not stored.
    pub fn find(&self, id: &EventId) -> Option<RecentEvent<'_>> {
        let entries = &*self.0;
        let steps = entries.events.get(id)?;
        Some(RecentEvent { entries, first: entries.at(steps.first)?, later: &steps.later })
    }
}

/// A stored event with its log entries.
pub(crate) struct RecentEvent<'l> {
    entries: &'l Entries,
    first: &'l LogEntry,
    later: &'l [Seq],
}

impl RecentEvent<'_> {
    /// The event as it was stored. A copy that arrived later may have a different signature.
    pub fn event(&self) -> &Arc<Event> {
        &self.first.event
    }

    /// The event's row, which is the sequence number of its first entry.
    pub fn row(&self) -> Seq {
        self.first.seq
    }

    pub fn is_in(&self, topic: &TopicName) -> bool {
        self.steps().any(|step| step.topic.as_ref() == Some(topic))
    }

    pub fn is_public(&self) -> bool {
        self.steps().any(|step| step.reach.audience == Audience::Public)
    }

    fn steps(&self) -> impl Iterator<Item = &LogEntry> {
        let later = self.later.iter().filter_map(|seq| self.entries.at(*seq));
        iter::once(self.first).chain(later)
    }
}

impl RecentLog {
    pub fn new(head: Seq) -> Self {
        let (list, events) = (VecDeque::new(), HashMap::new());
        let entries = Entries { list, events, bytes: 0, complete_after: head };
        Self {
            entries: RwLock::new(entries),
            head: watch::Sender::new(head),
            head_first: watch::Sender::new(head),
            notifier: CommitNotifier::default(),
        }
    }

    pub fn head(&self) -> watch::Receiver<Seq> {
        self.head.subscribe()
    }

    pub fn head_first(&self) -> watch::Receiver<Seq> {
        self.head_first.subscribe()
    }

    /// The newest sequence number.
    pub fn newest(&self) -> Seq {
        *self.head.borrow()
    }

    /// Drops events that are about to be removed. Called before the commit, so that later lookups do not find
    /// them.
    pub fn forget(&self, rows: &[Seq]) {
        if !rows.is_empty() {
            self.write().forget(rows);
        }
    }

    /// Appends the committed entries and wakes the consumers. `removed` are the rows that the same commit
    /// removed, perhaps including some of its own.
    pub fn append(&self, committed: Vec<LogEntry>, removed: &[Seq]) {
        let Some(newest) = committed.last().map(|entry| entry.seq) else { return };
        {
            let mut entries = self.write();
            committed.into_iter().for_each(|entry| entries.add(entry));
            entries.forget(removed);
            while entries.list.len() > MAX_ENTRIES || entries.bytes > MAX_BYTES {
                if !entries.drop_oldest() {
                    break;
                }
            }
        }
        self.head_first.send_replace(newest);
        self.head.send_replace(newest);
        self.notifier.notify();
    }

    /// Drops old entries up to `indexed`, the position of the search index. Called before each commit is
    /// appended, so that the log only grows to its full size for large commits and while the index lags.
    pub fn trim(&self, indexed: Seq) {
        let mut entries = self.write();
        while (entries.list.len() > MAX_INDEXED_ENTRIES || entries.bytes > MAX_INDEXED_BYTES)
            && entries.list.front().is_some_and(|oldest| oldest.seq <= indexed)
        {
            entries.drop_oldest();
        }
    }

    /// Called when nothing was committed for a while: keeps a few entries and frees the memory of the others.
    pub fn shrink(&self) {
        let mut entries = self.write();
        while entries.list.len() > MAX_IDLE_ENTRIES {
            entries.drop_oldest();
        }
        entries.list.shrink_to(MAX_IDLE_ENTRIES);
        entries.events.shrink_to(MAX_IDLE_ENTRIES);
    }

    /// The entries after `seq`, or `None` if some of them are no longer in memory.
    pub fn after(&self, seq: Seq) -> Option<Vec<LogEntry>> {
        let entries = self.read();
        if seq < entries.complete_after {
            return None;
        }
        let start = entries.list.partition_point(|entry| entry.seq <= seq);
        Some(entries.list.range(start..).cloned().collect())
    }

    /// Locks the log for lookups by id.
    pub fn read_guard(&self) -> RecentLogGuard<'_> {
        RecentLogGuard(self.read())
    }

    fn read(&self) -> RwLockReadGuard<'_, Entries> {
        self.entries.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, Entries> {
        self.entries.write()
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::{Previous, Reach};
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    fn events(count: u64) -> Vec<Arc<Event>> {
        let event = Author::new(1).sign(1, 1, &[], "");
        let numbered = |n: u64| {
            let mut event = event.clone();
            event.id.0[..8].copy_from_slice(&n.to_be_bytes());
            Arc::new(event)
        };
        (0..count).map(numbered).collect()
    }

    fn entry(seq: Seq, event: &Arc<Event>, topic: &str, first: bool) -> LogEntry {
        let reach =
            Reach::after(if first { Previous::None } else { Previous::Same }, Audience::Public);
        let topic = TopicName::new(topic).ok();
        LogEntry { seq, event: event.clone(), topic, reach, origin: "client".into() }
    }

    /// The topics in which the event is found; `None` if it is not found.
    fn topics(recent_log: &RecentLog, event: &Event) -> Option<Vec<&'static str>> {
        let guard = recent_log.read_guard();
        let cached = guard.find(&event.id)?;
        let is_in = |name: &&str| cached.is_in(&TopicName::new(name).unwrap());
        Some(["x", "y", "z"].into_iter().filter(is_in).collect())
    }

    #[test]
    fn an_event_is_found_in_all_its_topics_until_removed() {
        let recent_log = RecentLog::new(0);
        let events = events(2);
        let [one, two] = &*events else { panic!("two") };
        recent_log.append(vec![entry(1, one, "x", true), entry(2, two, "y", true)], &[]);
        recent_log.append(vec![entry(3, one, "z", false)], &[]);
        assert_eq!(topics(&recent_log, one), Some(vec!["x", "z"]));
        assert_eq!(topics(&recent_log, two), Some(vec!["y"]));
        recent_log.forget(&[1]);
        assert_eq!(topics(&recent_log, one), None);
        // The removal was not committed, and the event is added to another topic. Its earlier topics are
        // unknown here.
        recent_log.append(vec![entry(4, one, "y", false)], &[]);
        assert_eq!(topics(&recent_log, one), None);
        // Removed by the commit that stored it.
        recent_log.append(vec![entry(5, one, "x", true), entry(6, one, "y", false)], &[5]);
        assert_eq!(topics(&recent_log, one), None);
        recent_log.append(vec![entry(7, one, "z", true)], &[]);
        assert_eq!(topics(&recent_log, one), Some(vec!["z"]));
        assert_eq!(topics(&recent_log, two), Some(vec!["y"]));
    }

    #[test]
    fn priority_consumers_are_notified_first() {
        let recent_log = RecentLog::new(0);
        let events = events(1_000);
        let (mut first, mut others) = (recent_log.head_first(), recent_log.head());
        std::thread::scope(|scope| {
            scope.spawn(|| {
                for (seq, event) in (1..).zip(&events) {
                    recent_log.append(vec![entry(seq, event, "x", true)], &[]);
                }
            });
            loop {
                let notified = *others.borrow_and_update();
                assert!(*first.borrow_and_update() >= notified);
                if notified == events.len() as Seq {
                    break;
                }
            }
        });
    }

    #[test]
    fn trimming_keeps_the_newest_entries_and_those_not_indexed() {
        let recent_log = RecentLog::new(0);
        let events = events(MAX_INDEXED_ENTRIES as u64 + 100);
        recent_log.append(
            (1..).zip(&events).map(|(seq, event)| entry(seq, event, "x", true)).collect(),
            &[],
        );
        let oldest_cursor = || (0..).find(|seq| recent_log.after(*seq).is_some());
        recent_log.trim(40);
        assert_eq!(oldest_cursor(), Some(40));
        recent_log.trim(Seq::MAX);
        assert_eq!(oldest_cursor(), Some(100));
        assert_eq!(recent_log.read().events.len(), MAX_INDEXED_ENTRIES);
    }

    #[test]
    fn dropped_entries_free_their_memory() {
        let recent_log = RecentLog::new(0);
        let events = events(MAX_ENTRIES as u64 + 10);
        for (seq, event) in (1..).zip(&events) {
            recent_log.append(vec![entry(seq, event, "x", true)], &[]);
        }
        let sizes = || {
            let entries = recent_log.read();
            (entries.list.len(), entries.events.len())
        };
        assert_eq!(sizes(), (MAX_ENTRIES, MAX_ENTRIES));
        assert_eq!(
            (topics(&recent_log, &events[9]), topics(&recent_log, &events[10])),
            (None, Some(vec!["x"]))
        );
        // The first entry is no longer in memory.
        recent_log.append(vec![entry(events.len() as Seq + 1, &events[0], "y", false)], &[]);
        assert_eq!(topics(&recent_log, &events[0]), None);
        recent_log.shrink();
        assert_eq!(sizes(), (MAX_IDLE_ENTRIES, MAX_IDLE_ENTRIES - 1));
        assert!(recent_log.read().events.capacity() < 4 * MAX_IDLE_ENTRIES);
    }
}
