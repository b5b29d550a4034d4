//! The part of the context that the relays of a stream share.

use std::{
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use nostr_gateway_pipeline::{
    Audience, EventReader, LocalReason, LogEntry, LogTail, Seq, StreamRelay,
    event::origin::is_from_relay,
};
use nostr_gateway_protocol::{Event, context::Want, normal_url};
use nostr_gateway_sys::recent_set::RecentSet;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Lead, Note, RelayContext, deletions::DeliveredAuthors};
use crate::{
    StreamSetup, UpstreamConfig, receive::relay_query::RelayQuery, streams::quota::DailyQuota,
};

/// Wants that are not passed on again, and for how long.
const MAX_FORWARDED: usize = 50_000;
const FORWARDED_TTL: Duration = Duration::from_secs(20 * 3_600);
/// Leads that wait to be taken. The next daily pass finds further ones.
const MAX_LEADS: usize = 20_000;

pub struct StreamContext {
    pub(super) config: Arc<UpstreamConfig>,
    pub(super) reader: Arc<dyn EventReader>,
    pub(super) quota: DailyQuota,
    /// Held from the check of the limits to the commit, so that relays cannot exceed them together.
    pub(super) admitting: tokio::sync::Mutex<()>,
    pub(super) delivered_authors: DeliveredAuthors,
    relays: Mutex<Vec<Weak<RelayContext>>>,
    forwarded: Mutex<RecentSet<u64>>,
    leads: Mutex<Vec<Lead>>,
    /// The relays were told of all notes up to this log entry.
    told_until: AtomicU64,
}

impl StreamContext {
    pub fn new(config: &Arc<UpstreamConfig>, setup: &StreamSetup) -> Arc<Self> {
        Arc::new(Self {
            config: config.clone(),
            reader: setup.reader.clone(),
            quota: DailyQuota::of_context(config, "", setup.store.clone()),
            admitting: tokio::sync::Mutex::default(),
            delivered_authors: DeliveredAuthors::default(),
            relays: Mutex::default(),
            forwarded: Mutex::new(RecentSet::with_ttl(MAX_FORWARDED, FORWARDED_TTL)),
            leads: Mutex::default(),
            told_until: AtomicU64::new(*setup.reader.head().borrow()),
        })
    }

    pub(super) fn is_following(&self) -> bool {
        !self.config.follow.is_empty()
    }

    pub fn add_relay(
        self: &Arc<Self>,
        url: Arc<str>,
        demand: watch::Receiver<RelayQuery>,
    ) -> Arc<RelayContext> {
        let sent = if self.config.direction.is_up() {
            let relay = StreamRelay { stream: self.config.name.as_str().into(), url: url.clone() };
            Some((relay, self.config.send_settings()))
        } else {
            None
        };
        let relay = Arc::new(RelayContext::new(self.clone(), url, demand, sent));
        let mut relays = self.relays.lock();
        relays.retain(|relay| relay.strong_count() > 0);
        relays.push(Arc::downgrade(&relay));
        relay
    }

    fn relays(&self) -> Vec<Arc<RelayContext>> {
        self.relays.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn note_of(&self, event: &Event) -> Note {
        if self.config.is_timeline() && self.config.follow.contains(&event.pubkey) {
            Note::of_owner(event).with_leads(event)
        } else if self.is_following() {
            Note::of(event).with_leads(event)
        } else {
            Note::of(event)
        }
    }

    pub(super) fn told_until(&self) -> Seq {
        self.told_until.load(Ordering::Acquire)
    }

    /// Tells each relay of the notes that its queries select, but that came another way. Never returns.
    pub async fn follow_log(&self) {
        let mut log = LogTail::new(&*self.reader);
        log.cursor = self.told_until();
        loop {
            let entries = log.read().await;
            let relays = self.relays();
            for entry in entries.iter().filter(|entry| self.may_name(entry)) {
                self.tell(&relays, entry).await;
            }
            self.told_until.store(log.cursor, Ordering::Release);
        }
    }

    /// Whether the event is in a topic of the stream, and any relay may learn of it.
    fn may_name(&self, LogEntry { topic, reach, .. }: &LogEntry) -> bool {
        let topics = &self.config.topics;
        (topics.is_empty() || topic.as_ref().is_some_and(|topic| topics.contains(topic)))
            && matches!(reach.audience, Audience::Public | Audience::Local(LocalReason::Fetched))
    }

    async fn tell(&self, relays: &[Arc<RelayContext>], LogEntry { event, origin, .. }: &LogEntry) {
        let mut note = None;
        for relay in relays {
            if is_from_relay(origin, &self.config.name, &relay.url) {
                continue;
            }
            if relay.demand.borrow().wants_context_of(event) {
                relay.add_note(note.get_or_insert_with(|| self.note_of(event)).clone());
            } else if relay.is_sent_reply(event).await.unwrap_or(false) {
                relay.add_note(Note::of_reply(event));
            }
        }
    }

    /// Requests missing profiles and relay lists from the relays in `discover`.
    pub fn discover(&self, mut wants: Vec<Want>) {
        wants.retain(|want| self.is_first(want.key()));
        if wants.is_empty() {
            return;
        }
        let wants = Arc::from(wants);
        let urls = Vec::from_iter(self.config.discover.iter().filter_map(|url| normal_url(url)));
        for relay in self.relays() {
            if urls.iter().any(|url| **url == *relay.url) {
                relay.add_forwarded(&wants);
            }
        }
    }

    /// Passes on named events that the relay of their note lacks.
    pub(super) fn add_leads(&self, leads: Vec<Lead>) {
        let mut pending = self.leads.lock();
        for lead in leads {
            // Each person's hints get a try, so that a stranger's cannot use up that of a friend.
            let want = Want::Event(lead.reference.clone());
            let by = u64::from_be_bytes(*lead.named_by.0.first_chunk().unwrap_or(&[0; 8]));
            if pending.len() < MAX_LEADS && self.is_first(want.key() ^ by) {
                pending.push(lead);
            }
        }
    }

    /// The leads since the last call, at most so many.
    pub fn take_leads(&self, max: usize) -> Vec<Lead> {
        let mut pending = self.leads.lock();
        let count = max.min(pending.len());
        let rest = pending.split_off(count);
        mem::replace(&mut *pending, rest)
    }

    /// Lets the same wants be passed on again.
    pub(super) fn forget_searches(&self) {
        self.forwarded.lock().clear();
    }

    fn is_first(&self, key: u64) -> bool {
        let mut forwarded = self.forwarded.lock();
        let is_first = !forwarded.contains(&key);
        if is_first {
            forwarded.insert(key);
        }
        is_first
    }
}
