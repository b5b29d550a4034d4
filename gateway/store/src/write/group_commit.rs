//! Group commit: how many writes one commit takes, and how long it waits for them.
//!
//! The cost of a commit depends on the pages it touches, and is at least that of about thirty events. So a
//! commit waits briefly when more events are certain to come, or when no client waits for it.

use std::time::{Duration, Instant};

use crossbeam_channel::Receiver;
use nostr_gateway_pipeline::Origin;

use super::queue::WriteCommand;

/// Maximum number of writes per commit. In a large store each event changes a few pages that no other event
/// of the group changes, so larger groups save less and less.
pub(super) const MAX_GROUP: usize = 2_048;
/// The same for groups of imported events only, for which no client waits.
const MAX_IMPORTED: usize = 8_192;
/// Maximum time for which such a group grows, because other writes wait for it and the search index falls
/// behind.
const MAX_IMPORT_GROUP_TIME: Duration = Duration::from_millis(250);
/// A commit waits for events in flight about as long as a core takes to verify half of them, within these
/// limits. If no event arrives, it waits only for the minimum, because the events in flight may be refused.
const WAIT_PER_EVENT: Duration = Duration::from_micros(12);
const MIN_WAIT: Duration = Duration::from_millis(5);
const MAX_WAIT: Duration = Duration::from_millis(50);
/// Interval between commits while many events arrive, mostly from peers and relays. A group of [`FULL_GROUP`]
/// writes is committed earlier.
const MIN_COMMIT_INTERVAL: Duration = Duration::from_millis(100);
const FULL_GROUP: usize = 256;
/// The rate that counts as many events, and the minimum time over which it is measured.
const BUSY_EVENTS_PER_S: usize = 400;
const RATE_WINDOW: Duration = Duration::from_millis(200);
/// This many events from peers and relays in one group indicate a backlog. The next commit then waits
/// briefly.
const BACKLOG_THRESHOLD: usize = 8;
/// Maximum time that a client's event waits for the next commit interval.
const MAX_CLIENT_WAIT: Duration = Duration::from_millis(20);

/// Collects the groups.
pub(crate) struct GroupCommit {
    /// A small group waits until then.
    not_before: Instant,
    /// Commands since this time, and how many of them came from peers and relays.
    since: Instant,
    commands: usize,
    from_elsewhere: usize,
    /// Whether the last measurement showed many events, mostly from peers and relays.
    gathers: bool,
    /// Until when the last group may grow; only set if all of it is imported.
    grows: Option<Instant>,
}

impl Default for GroupCommit {
    fn default() -> Self {
        let now = Instant::now();
        Self {
            not_before: now,
            since: now,
            commands: 0,
            from_elsewhere: 0,
            gathers: false,
            grows: None,
        }
    }
}

impl GroupCommit {
    /// Collects a group.
    ///
    /// Waits until half of the events in flight have arrived; the other half is verified meanwhile. A single
    /// event is committed at once, unless many others arrive.
    pub fn next_group(
        &mut self,
        first: WriteCommand,
        queue: &Receiver<WriteCommand>,
        group: &mut Vec<WriteCommand>,
    ) {
        let started_at = Instant::now();
        let mut in_flight = first.in_flight().unwrap_or(0);
        let mut not_before = first.cap_deadline(self.not_before);
        group.push(first);
        while group.len() < MAX_GROUP {
            let next = match queue.try_recv() {
                Ok(next) => next,
                Err(_) => {
                    let end = if group.len() < in_flight / 2 {
                        let end = started_at + longest_wait(in_flight);
                        end.min(Instant::now() + MIN_WAIT)
                    } else if group.len() < FULL_GROUP {
                        not_before
                    } else {
                        break;
                    };
                    match queue.recv_deadline(end) {
                        Ok(next) => next,
                        Err(_) => break,
                    }
                }
            };
            in_flight = next.in_flight().unwrap_or(in_flight);
            not_before = next.cap_deadline(not_before);
            group.push(next);
        }
        let now = Instant::now();
        self.not_before = now + self.pause_after(group, now);
        let is_import = group.len() >= MAX_GROUP && group.iter().all(WriteCommand::is_imported);
        self.grows = is_import.then(|| now + MAX_IMPORT_GROUP_TIME);
    }

    /// Returns one more write for a group whose writes are all applied. An import continues until another
    /// write arrives, because larger groups write fewer pages per event. A quarter of the events in flight is
    /// left to be verified during the commit.
    pub fn extend(
        &self,
        queue: &Receiver<WriteCommand>,
        group: &[WriteCommand],
    ) -> Option<WriteCommand> {
        let (end, last) = self.grows.zip(group.last())?;
        let (max, now) = (MAX_IMPORTED.min(last.in_flight()? / 4 * 3), Instant::now());
        // `recv_deadline` returns queued writes even after the deadline.
        if group.len() >= max || now >= end || !last.is_imported() {
            return None;
        }
        queue.recv_deadline(end.min(now + MIN_WAIT)).ok()
    }

    /// How long the next small group waits after this one.
    fn pause_after(&mut self, group: &[WriteCommand], now: Instant) -> Duration {
        let from_elsewhere = group.iter().filter(|command| command.is_from_elsewhere()).count();
        self.count(group.len(), from_elsewhere, now);
        if self.gathers {
            MIN_COMMIT_INTERVAL
        } else if from_elsewhere >= BACKLOG_THRESHOLD && from_elsewhere * 2 > group.len() {
            MAX_CLIENT_WAIT
        } else {
            Duration::ZERO
        }
    }

    fn count(&mut self, commands: usize, from_elsewhere: usize, now: Instant) {
        self.commands += commands;
        self.from_elsewhere += from_elsewhere;
        let counted = now.duration_since(self.since);
        if counted >= RATE_WINDOW {
            let much = counted.as_secs_f64() * BUSY_EVENTS_PER_S as f64;
            self.gathers =
                self.from_elsewhere * 2 > self.commands && self.from_elsewhere as f64 >= much;
            (self.since, self.commands, self.from_elsewhere) = (now, 0, 0);
        }
    }
}

/// How long a commit may wait for this many events in flight.
fn longest_wait(in_flight: usize) -> Duration {
    let wait = WAIT_PER_EVENT.saturating_mul(u32::try_from(in_flight).unwrap_or(u32::MAX));
    wait.clamp(MIN_WAIT, MAX_WAIT)
}

impl WriteCommand {
    /// The number of events in flight, which only events report.
    fn in_flight(&self) -> Option<usize> {
        match self {
            Self::Write(write) => Some(write.in_flight),
            Self::Remove(..) | Self::Evict(..) | Self::Run(..) => None,
        }
    }

    /// Limits the wait for the next commit interval if this is a client's event.
    fn cap_deadline(&self, end: Instant) -> Instant {
        match self {
            Self::Write(write) if matches!(write.origin, Origin::Client { .. }) => {
                end.min(Instant::now() + MAX_CLIENT_WAIT)
            }
            _ => end,
        }
    }

    fn is_imported(&self) -> bool {
        matches!(self, Self::Write(write) if matches!(write.origin, Origin::Import))
    }

    fn is_from_elsewhere(&self) -> bool {
        match self {
            Self::Write(write) => match write.origin {
                Origin::Client { .. } | Origin::Import => false,
                Origin::Gossip { .. }
                | Origin::Fetch { .. }
                | Origin::Sync { .. }
                | Origin::Upstream { .. } => true,
            },
            Self::Remove(..) | Self::Evict(..) | Self::Run(..) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_pipeline::Write;
    use nostr_gateway_pipeline::{Audience, Placement};

    use super::*;

    #[test]
    fn a_commit_waits_longer_for_more_events_in_flight() {
        assert_eq!([0, 1, 256].map(longest_wait), [MIN_WAIT; 3]);
        assert_eq!(longest_wait(1_000), Duration::from_millis(12));
        assert_eq!([100_000, usize::MAX].map(longest_wait), [MAX_WAIT; 2]);
    }

    fn write(in_flight: usize) -> WriteCommand {
        write_from(Origin::Import, in_flight)
    }

    fn fetched() -> WriteCommand {
        let origin = Origin::Upstream { stream: "s".into(), url: "ws://localhost/".into() };
        write_from(origin, 1)
    }

    fn write_from(origin: Origin, in_flight: usize) -> WriteCommand {
        WriteCommand::Write(Box::new(Write {
            copy: None,
            event: nostr_gateway_protocol::test_events::Author::new(1).verified(1, 1, &[], ""),
            placement: Placement::new(Audience::Public, Vec::new()),
            is_known: true,
            is_expired: false,
            is_approved: false,
            shares_files: false,
            hides: Vec::new(),
            passed: Vec::new(),
            deferred: None,
            account: None,
            vanish: false,
            in_flight,
            origin,
            done: Box::new(drop),
        }))
    }

    #[test]
    fn a_group_takes_queued_writes_and_waits_briefly_for_more() {
        let (send, queue) = crossbeam_channel::bounded(2 * MAX_GROUP);
        let mut groups = GroupCommit::default();
        let mut group = |first: WriteCommand| {
            let mut group = Vec::new();
            groups.next_group(first, &queue, &mut group);
            group.len()
        };
        // Nothing else is in flight.
        assert_eq!(group(write(1)), 1);
        // Takes all that are queued, even if they are more than half.
        (0..3).for_each(|_| send.send(write(4)).unwrap());
        assert_eq!(group(write(4)), 4);
        // Many are in flight but none arrive: waits only for the minimum.
        let started_at = Instant::now();
        assert_eq!(group(write(4_096)), 1);
        assert!(started_at.elapsed() >= MIN_WAIT);
        // Takes all that are queued, up to the limit.
        for _ in 0..MAX_GROUP + 10 {
            send.send(write(1)).unwrap();
        }
        assert_eq!(group(write(1)), MAX_GROUP);
        assert_eq!(queue.len(), 11);
    }

    #[test]
    fn import_groups_grow_until_another_write_arrives() {
        let (send, queue) = crossbeam_channel::bounded(2 * MAX_IMPORTED);
        const MANY: usize = 2 * MAX_IMPORTED;
        let put = |count: usize, in_flight: usize| {
            (0..count).for_each(|_| send.send(write(in_flight)).unwrap());
        };
        let mut groups = GroupCommit::default();
        let mut committed = || {
            let mut group = Vec::new();
            groups.next_group(queue.recv().unwrap(), &queue, &mut group);
            // Independent of the speed of the machine. The end of the time is tested below.
            groups.grows = groups.grows.map(|end| end + Duration::from_secs(60));
            while let Some(command) = groups.extend(&queue, &group) {
                group.push(command);
            }
            group
        };
        put(MAX_IMPORTED + 10, MANY);
        assert_eq!(committed().len(), MAX_IMPORTED, "the maximum is reached");
        assert_eq!(committed().len(), 10, "no more come");
        put(MAX_GROUP + 10, MAX_GROUP);
        assert_eq!(committed().len(), MAX_GROUP, "the rest is being verified");
        assert_eq!(committed().len(), 10);
        put(MAX_GROUP + 10, MANY);
        send.send(fetched()).unwrap();
        put(10, MANY);
        assert_eq!(committed().len(), MAX_GROUP + 11, "a write of another origin waits");
        assert_eq!(committed().len(), 10);
        send.send(fetched()).unwrap();
        put(MAX_GROUP, MANY);
        assert_eq!(committed().len(), MAX_GROUP, "it has waited since the beginning");

        put(MAX_GROUP + 1, MANY);
        let mut group = Vec::new();
        groups.next_group(queue.recv().unwrap(), &queue, &mut group);
        groups.grows = Some(Instant::now());
        assert!(groups.extend(&queue, &group).is_none() && !queue.is_empty(), "its time is over");
    }

    #[test]
    fn many_remote_events_are_committed_at_intervals() {
        let (send, queue) = crossbeam_channel::bounded(2 * MAX_GROUP);
        let mut groups = GroupCommit::default();
        let second = Duration::from_secs(1);
        let of = |count: usize| (0..count).map(|_| fetched()).collect::<Vec<_>>();
        let mut now = groups.since;
        // Too few, for too short a time, and enough.
        for (count, after, gathers) in [
            (BUSY_EVENTS_PER_S - 1, second, false),
            (BUSY_EVENTS_PER_S, RATE_WINDOW / 2, false),
            (BUSY_EVENTS_PER_S, RATE_WINDOW / 2, true),
            // The last measurement applies until the next one.
            (1, RATE_WINDOW / 2, true),
            (1, second, false),
            (BUSY_EVENTS_PER_S, second, true),
        ] {
            now += after;
            groups.count(count, count, now);
            assert_eq!(groups.gathers, gathers, "{count} after {after:?}");
        }
        // A single group can also indicate a backlog.
        groups = GroupCommit::default();
        assert_eq!(groups.pause_after(&of(BACKLOG_THRESHOLD - 1), groups.since), Duration::ZERO);
        assert_eq!(groups.pause_after(&of(BACKLOG_THRESHOLD), groups.since), MAX_CLIENT_WAIT);
        // The next group waits, whatever is in it.
        let mut group = Vec::new();
        let started_at = Instant::now();
        (groups.since, groups.not_before) = (started_at, started_at + MIN_COMMIT_INTERVAL);
        groups.next_group(write(1), &queue, &mut group);
        assert!(started_at.elapsed() >= MIN_COMMIT_INTERVAL, "{:?}", started_at.elapsed());
        // With a client's event in it, it waits only briefly.
        groups.not_before += Duration::from_secs(60);
        let viewer = std::sync::Arc::default();
        let client = Origin::Client { connection: 1, address: [127, 0, 0, 1].into(), viewer };
        let started_at = Instant::now();
        send.send(write_from(client, 1)).unwrap();
        groups.next_group(fetched(), &queue, &mut group);
        assert!((MAX_CLIENT_WAIT..Duration::from_secs(30)).contains(&started_at.elapsed()));
        // A full group does not wait.
        groups.not_before += Duration::from_secs(60);
        group.clear();
        of(FULL_GROUP).into_iter().for_each(|command| send.send(command).unwrap());
        let started_at = Instant::now();
        groups.next_group(fetched(), &queue, &mut group);
        assert_eq!(group.len(), FULL_GROUP + 1);
        assert!(started_at.elapsed() < Duration::from_secs(30));
        // Imports are not delayed by fewer events from peers and relays.
        let mixed =
            of(BUSY_EVENTS_PER_S).into_iter().chain((0..BUSY_EVENTS_PER_S).map(|_| write(1)));
        groups = GroupCommit::default();
        let pause = groups.pause_after(&mixed.collect::<Vec<_>>(), groups.since + second);
        assert_eq!(pause, Duration::ZERO);
    }
}
