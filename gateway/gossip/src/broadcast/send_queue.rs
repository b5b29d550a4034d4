//! The send queue of a topic: which events are sent in full and which as ids, in what order, and how fast.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use nostr_gateway_pipeline::WayOut;
use nostr_gateway_protocol::{
    Event, EventId,
    frame::{self, MAX_ANNOUNCED, MAX_EPHEMERAL_BYTES},
};
use nostr_gateway_sys::{leaky_bucket::LeakyBucket, pacer::Pacer};
use tokio::time::Instant;

/// Queue length of a topic. When it is full, the publisher continues from the log later.
pub const QUEUE: usize = 512;

/// With more pending events than this, the topic is under load: ids are sent instead of events.
const MAX_UNLOADED_QUEUE: usize = 16;

/// A higher rate of events per second is load as well, even if few are pending at a time: an event that is
/// sent in full costs every gateway twice the time of one that is announced with others.
const LOAD_EVENTS_PER_S: f64 = 250.0;
/// Load starts when the bucket of [`LoadMeter`] holds this many events, and ends when it is empty.
const LOADED: f64 = 32.0;
/// Under load, events are collected for this long before they are announced.
pub(super) const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(100);

/// Frames per second, and the burst that is allowed before the rate applies. The rate is a tenth of what a
/// swarm of ten carried without loss. A node of distributed-topic-tracker buffers only 64 messages that its
/// program has not read, of all senders together.
const FRAMES_PER_S: f64 = 500.0;
const BURST: f64 = 4.0;
/// Cost in frames of an event that is sent in full only for such gossip-only nodes: all senders do that at
/// the same time.
const GOSSIP_ONLY_COST: f64 = 2.5;

/// Events that are queued in full for gossip-only neighbors. When the queue is full, further events stay in
/// the log.
pub(super) const MAX_GOSSIP_ONLY_QUEUE: usize = 4_096;

/// Ephemeral events that could not be sent for this long are dropped.
pub(super) const EPHEMERAL_TTL: Duration = Duration::from_secs(5);

/// A stored event that was queued for longer is looked up before it is sent, because it may be gone. Longer
/// than [`ANNOUNCE_INTERVAL`], so that a topic that keeps up needs no lookups.
const RECHECK_AFTER: Duration = Duration::from_millis(250);

/// An event to send to a topic.
#[derive(Debug, Clone)]
pub struct Outgoing {
    pub event: Arc<Event>,
    /// Not stored, so peers cannot fetch it: it is sent in full, if necessary in parts.
    pub is_ephemeral: bool,
    pub way_out: WayOut,
    /// For replicas: the JSON of an ephemeral event, with the field that says how it is placed.
    pub copy: Option<Box<str>>,
    /// When it was queued.
    pub since: Instant,
}

impl Outgoing {
    fn json(&self) -> &str {
        self.copy.as_deref().unwrap_or(self.event.json())
    }

    /// Why the event must not be sent, if there is a reason. It may have been queued for hours.
    fn too_late(&self, now: Instant, unix: u64) -> Option<&'static str> {
        if self.is_ephemeral && now.saturating_duration_since(self.since) > EPHEMERAL_TTL {
            Some("ephemeral too old")
        } else if self.way_out.bars(&self.event, unix).is_some() {
            Some("expired")
        } else {
            None
        }
    }

    fn is_due(&self, now: Instant, unix: u64, dropped: &mut impl FnMut(&'static str)) -> bool {
        let cause = self.too_late(now, unix);
        cause.into_iter().for_each(dropped);
        cause.is_none()
    }
}

/// One message to send.
pub(super) enum Frame {
    Whole(Outgoing),
    /// An announcement, and when the first event of its batch was queued.
    Ids(Vec<EventId>, Instant),
    /// A part of an ephemeral event.
    Encoded(Bytes),
}

/// The pending frames in order, and when the next one may be sent. Only decides; the caller has the clock and
/// sends. `dropped` is called with the reason for each event that is left out.
pub struct SendQueue {
    pub(super) frames: VecDeque<Frame>,
    /// Events whose ids were announced already. They are sent in full after all other frames, for gossip-only
    /// neighbors.
    pub(super) whole_too: VecDeque<Outgoing>,
    /// There is a gossip-only neighbor.
    gossip_only: bool,
    /// The queue of the frame that [`Self::next`] returned last.
    pub(super) line: QueueKind,
    rate_limit: Pacer,
    load: LoadMeter,
}

impl SendQueue {
    pub fn new(now: Instant) -> Self {
        let (frames, whole_too) = (VecDeque::new(), VecDeque::new());
        let (rate_limit, load) = (Pacer::new(FRAMES_PER_S, BURST, now), LoadMeter::new(now));
        Self { frames, whole_too, gossip_only: false, line: QueueKind::Frames, rate_limit, load }
    }

    /// Whether no frame is pending.
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty() && self.whole_too.is_empty()
    }

    /// Whether the event rate is high enough for batching to pay off.
    pub(super) fn is_loaded(&self) -> bool {
        self.load.is_high
    }

    /// Whether a frame for all neighbors is pending.
    pub fn has_frames(&self) -> bool {
        !self.frames.is_empty()
    }

    /// Sets whether there is a gossip-only neighbor. Returns how many events may be added.
    pub fn set_gossip_only_neighbor(&mut self, gossip_only: bool) -> usize {
        self.gossip_only = gossip_only;
        if !gossip_only {
            self.whole_too.clear();
        }
        let room = MAX_GOSSIP_ONLY_QUEUE.saturating_sub(self.whole_too.len());
        if gossip_only { room.min(QUEUE) } else { QUEUE }
    }

    /// Plans the frames for a batch of events; none is longer than `longest` bytes.
    pub fn add(
        &mut self,
        mut batch: Vec<Outgoing>,
        longest: usize,
        now: Instant,
        unix: u64,
        mut dropped: impl FnMut(&'static str),
    ) {
        batch.retain(|event| event.is_due(now, unix, &mut dropped));
        self.load.add(batch.len(), now);
        let under_load = batch.len() > MAX_UNLOADED_QUEUE || self.load.is_high;
        let plan = plan(batch, longest, self.gossip_only, under_load);
        (0..plan.too_long).for_each(|_| dropped("ephemeral too long"));
        self.frames.extend(plan.frames);
        self.whole_too.extend(plan.whole_too);
    }

    /// Adds events that other gateways announced, for gossip-only neighbors.
    pub(super) fn push_rebroadcast(&mut self, events: Vec<Outgoing>) {
        if self.gossip_only {
            self.whole_too.extend(events);
        }
    }

    /// The first frame that may still be sent, and when. It stays in its queue until [`Self::sent`].
    pub fn next(
        &mut self,
        now: Instant,
        unix: u64,
        mut dropped: impl FnMut(&'static str),
    ) -> Option<(Bytes, Instant)> {
        while let Some(frame) = self.frames.front() {
            self.line = QueueKind::Frames;
            match frame {
                Frame::Ids(ids, _) => {
                    return Some((frame::announce(ids).into(), self.rate_limit.next(now)));
                }
                Frame::Encoded(bytes) => return Some((bytes.clone(), self.rate_limit.next(now))),
                // Planned frames become outdated, too, while they wait for the rate limit or a neighbor.
                Frame::Whole(event) if event.is_due(now, unix, &mut dropped) => {
                    return Some((full_event(event), self.rate_limit.next(now)));
                }
                Frame::Whole(_) => {}
            }
            self.frames.pop_front();
        }
        while let Some(event) = self.whole_too.front() {
            self.line = QueueKind::WholeToo;
            if event.is_due(now, unix, &mut dropped) {
                return Some((full_event(event), self.rate_limit.next(now)));
            }
            self.whole_too.pop_front();
        }
        None
    }

    /// Removes the frame that [`Self::next`] returned, because it was sent.
    pub fn sent(&mut self, now: Instant) {
        self.pop();
        let frames = if self.line == QueueKind::WholeToo { GOSSIP_ONLY_COST } else { 1.0 };
        self.rate_limit.record(frames, now);
    }

    /// The stored events of that frame, if they have waited so long that they may be gone.
    pub(super) fn ids_to_check(&self, now: Instant) -> Option<Vec<EventId>> {
        let is_old = |since: Instant| now > since + RECHECK_AFTER;
        let whole = match (self.line, self.frames.front()) {
            (QueueKind::WholeToo, _) => self.whole_too.front()?,
            (_, Some(Frame::Whole(whole))) if !whole.is_ephemeral => whole,
            (_, Some(Frame::Ids(ids, since))) => return is_old(*since).then(|| ids.clone()),
            _ => return None,
        };
        is_old(whole.since).then(|| vec![whole.event.id])
    }

    /// Reduces that frame, of which an event is gone, to the events that are still stored.
    pub(super) fn reduce_to(&mut self, stored: Vec<EventId>, now: Instant) {
        self.pop();
        if !stored.is_empty() {
            self.frames.push_front(Frame::Ids(stored, now));
        }
    }

    /// Removes that frame from its queue.
    pub(super) fn pop(&mut self) {
        match self.line {
            QueueKind::Frames => drop(self.frames.pop_front()),
            QueueKind::WholeToo => drop(self.whole_too.pop_front()),
        }
    }
}

/// The queue of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueKind {
    Frames,
    WholeToo,
}

pub(super) fn full_event(event: &Outgoing) -> Bytes {
    Bytes::copy_from_slice(event.json().as_bytes())
}

/// The frames for a batch of events.
#[derive(Default)]
struct Plan {
    /// In the order of the events that are sent in full; ids come last.
    frames: Vec<Frame>,
    /// Announced events that are sent in full as well.
    whole_too: Vec<Outgoing>,
    /// How many ephemeral events were too long.
    too_long: usize,
}

/// Plans the frames for a batch. `longest` is the maximum size in bytes; `gossip_only` means that there is a
/// gossip-only neighbor.
fn plan(batch: Vec<Outgoing>, longest: usize, gossip_only: bool, under_load: bool) -> Plan {
    let (mut plan, mut ids) = (Plan::default(), Vec::new());
    let Some(since) = batch.first().map(|event| event.since) else { return plan };
    for event in batch {
        // An oversize message silently breaks the neighbor that receives it, so none may pass here.
        let fits = event.json().len() <= longest;
        // Replicas fetch every stored event, because the answer says how it is placed.
        let is_announced = under_load || event.way_out == WayOut::Replicas;
        match (event.is_ephemeral, fits) {
            (true, false) if event.json().len() > MAX_EPHEMERAL_BYTES => plan.too_long += 1,
            (true, false) => {
                let parts = frame::parts(event.json()).into_iter();
                plan.frames.extend(parts.map(|part| Frame::Encoded(part.into())));
            }
            (true, true) => plan.frames.push(Frame::Whole(event)),
            (false, true) if !is_announced => plan.frames.push(Frame::Whole(event)),
            (false, _) => {
                ids.push(event.event.id);
                if gossip_only && fits {
                    plan.whole_too.push(event);
                }
            }
        }
    }
    plan.frames.extend(ids.chunks(MAX_ANNOUNCED).map(|ids| Frame::Ids(ids.to_vec(), since)));
    plan
}

/// Detects a high rate of events.
struct LoadMeter {
    events: LeakyBucket,
    /// The bucket has reached [`LOADED`], and has not been empty since.
    is_high: bool,
}

impl LoadMeter {
    fn new(now: Instant) -> Self {
        Self { events: LeakyBucket::new(now), is_high: false }
    }

    fn add(&mut self, events: usize, now: Instant) {
        let left = self.events.drain(LOAD_EVENTS_PER_S, now);
        // Capped, so that the load ends soon after a large burst.
        self.events.level = (left + events as f64).min(LOAD_EVENTS_PER_S);
        self.is_high = self.events.level >= LOADED || (self.is_high && left > 0.0);
    }
}

#[cfg(test)]
pub mod tests {
    use nostr_gateway_protocol::frame::{GossipFrame, MAX_GOSSIP_BYTES};

    use super::*;

    /// An event whose JSON has this length.
    pub fn event(n: usize, length: usize, is_ephemeral: bool) -> Outgoing {
        let kind = if is_ephemeral { 20_001 } else { 1 };
        tagged(n, kind, "", length)
    }

    pub fn tagged(n: usize, kind: u16, tags: &str, length: usize) -> Outgoing {
        let json = |content: usize| {
            format!(
                r#"{{"id":"{n:064x}","pubkey":"{0:064x}","created_at":1,"kind":{kind},"tags":[{tags}],"content":"{1}","sig":"{0:0128x}"}}"#,
                1,
                "x".repeat(content)
            )
        };
        let event = Event::parse(&json(length.saturating_sub(json(0).len()))).unwrap();
        let is_ephemeral = (20_000..30_000).contains(&kind);
        Outgoing {
            copy: None,
            event: event.into(),
            is_ephemeral,
            way_out: WayOut::PublicTopic,
            since: Instant::now(),
        }
    }

    pub(in crate::broadcast) fn announced(frame: &Frame) -> usize {
        let Frame::Ids(ids, _) = frame else { return 0 };
        let bytes = frame::announce(ids);
        assert!(bytes.len() <= MAX_GOSSIP_BYTES);
        match GossipFrame::decode(&bytes) {
            Ok(GossipFrame::Announce(ids)) => ids.len() / 32,
            _ => 0,
        }
    }

    #[test]
    fn events_that_fit_are_sent_in_full_and_others_as_ids() {
        let batch = vec![event(1, 4_001, false), event(2, 4_000, false), event(3, 9_000, false)];
        let plan = plan(batch, MAX_GOSSIP_BYTES, true, false);
        assert_eq!(plan.frames.iter().map(announced).collect::<Vec<_>>(), [0, 2]);
        assert_eq!((plan.too_long, plan.whole_too.len()), (0, 0));
    }

    #[test]
    fn under_load_everything_is_announced_in_few_frames() {
        let batch = (0..250).map(|n| event(n, 300, false)).collect();
        let plan = plan(batch, MAX_GOSSIP_BYTES, false, true);
        assert_eq!(plan.frames.iter().map(announced).collect::<Vec<_>>(), [100, 100, 50]);
        assert!(plan.whole_too.is_empty());
    }

    #[test]
    fn ephemeral_events_are_never_announced() {
        let batch =
            (0..30).map(|n| event(n, *[100_001, 5_000].get(n).unwrap_or(&300), true)).collect();
        let plan = plan(batch, MAX_GOSSIP_BYTES, true, true);
        assert_eq!((plan.frames.len(), plan.too_long, plan.whole_too.len()), (30, 1, 0));
        assert!(plan.frames.iter().all(|frame| announced(frame) == 0));
    }

    #[test]
    fn the_rate_applies_after_a_burst() {
        let start = Instant::now();
        let mut send_queue = SendQueue::new(start);
        let mut now = start;
        for _ in 0..(BURST as usize + 500) {
            now = send_queue.rate_limit.reserve(now);
        }
        let took = now - start;
        assert!(
            took > Duration::from_millis(950) && took < Duration::from_millis(1_050),
            "{took:?}"
        );
    }

    #[test]
    fn a_high_event_rate_is_load_until_it_drops() {
        let mut send_queue = SendQueue::new(Instant::now());
        let mut now = Instant::now();
        let mut say = |send_queue: &mut SendQueue, per_second: f64, seconds: f64| {
            (0..(per_second * seconds) as usize)
                .filter(|n| {
                    now += Duration::from_secs_f64(1.0 / per_second);
                    send_queue.frames.clear();
                    send_queue.add(vec![event(*n, 300, false)], MAX_GOSSIP_BYTES, now, 0, |_| ());
                    matches!(send_queue.frames[0], Frame::Ids(..))
                })
                .count()
        };
        assert_eq!(say(&mut send_queue, 200.0, 10.0), 0);
        let announced = say(&mut send_queue, 400.0, 10.0);
        assert!(announced > 3_800, "{announced}");
        assert!(send_queue.is_loaded());
        let announced = say(&mut send_queue, 200.0, 10.0);
        assert!(announced < 1_100 && !send_queue.is_loaded(), "{announced}");
    }
}
