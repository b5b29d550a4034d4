//! Brings the context of a stream's events: see [`nostr_gateway_protocol::context`].
//!
//! Each relay has a second connection for it, so that a refused request never costs the stream its own events.
//! If the relay allows none, context is polled on that of the stream.
//! A [`Session`](session::Session) on that connection takes new notes from the [`RelayContext`], and stored ones
//! from a [`Pass`](pass::Pass). It requests their context (`fetch.rs`), subscribes to that of the last week
//! (`live.rs`, `listener.rs`), and submits what the limits allow (`admission.rs`).

mod admission;
mod fetch;
mod late_notes;
mod listener;
mod live;
mod pass;
mod quota;
mod session;
mod supervisor;

use std::{
    collections::{BTreeSet, HashSet},
    mem,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use nostr_gateway_pipeline::{
    Audience, EventReader, LogEntry, LogTail, PrivateTopics, StoreError, origin::is_from_relay,
    upstream_store::QueryPartId,
};
use nostr_gateway_protocol::{
    Event, PublicKey,
    context::{self, Want},
    normal_url,
    references::Reference,
};
use nostr_gateway_sys::recent_set::RecentSet;
use parking_lot::Mutex;
pub use quota::DailyQuota;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

use crate::{
    StreamSetup, UpstreamConfig,
    publish::{AnswerSelection, PublishSelection},
    relay_query::{QueryPart, RelayQuery},
};

/// Notes of this age get their context live.
const LIVE_S: u64 = 7 * 86_400;
/// Pending notes of one relay. A pass over the store finds further ones.
const MAX_PENDING: usize = 2_000;
/// Refused wants of one relay that are requested again when the rules change.
const MAX_REFUSED: usize = 10_000;
/// Wants that are not passed to the other relays again, and for how long.
const MAX_FORWARDED: usize = 50_000;
const FORWARDED_TTL: Duration = Duration::from_secs(86_400);
const REFUSED_VALUES: &str =
    "the relay refuses requests for some notes or addresses; the rest is read";

/// The context of one relay, for `status`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ContextStatus {
    /// The relay has answered for all notes that are stored so far.
    pub complete: bool,
    /// The relay allows no fitting subscription, so it is asked at intervals.
    pub polling: bool,
    pub new: u64,
    /// Answers that were left out because their note has too many.
    pub over_limit: u64,
    pub problem: Option<String>,
}

/// An event whose context is wanted.
#[derive(Clone)]
pub struct Note {
    author: PublicKey,
    created_at: u64,
    wants: Vec<Want>,
}

impl Note {
    fn of_profile(author: PublicKey) -> Self {
        Self {
            author,
            created_at: u64::MAX,
            wants: context::profile(author).map(Want::Event).into(),
        }
    }

    /// A member's reply brings only its own answers.
    fn of_reply(event: &Event) -> Self {
        Self { wants: vec![Want::Answers(Reference::Id(event.id))], ..Self::of(event) }
    }

    pub fn of(event: &Event) -> Self {
        Self { author: event.pubkey, created_at: event.created_at, wants: Want::all_of(event) }
    }
}

/// What the relays of a stream share.
pub struct StreamContext {
    config: Arc<UpstreamConfig>,
    reader: Arc<dyn EventReader>,
    quota: DailyQuota,
    private: PrivateTopics,
    /// Held from the check of the limits to the commit, so that relays cannot exceed them together.
    admitting: tokio::sync::Mutex<()>,
    relays: Mutex<Vec<Weak<RelayContext>>>,
    forwarded: Mutex<RecentSet<u64>>,
}

impl StreamContext {
    pub fn new(config: &Arc<UpstreamConfig>, setup: &StreamSetup) -> Arc<Self> {
        Arc::new(Self {
            config: config.clone(),
            reader: setup.reader.clone(),
            private: setup.private.clone(),
            quota: DailyQuota::new(config, "", setup.store.clone()),
            admitting: tokio::sync::Mutex::default(),
            relays: Mutex::default(),
            forwarded: Mutex::new(RecentSet::with_ttl(MAX_FORWARDED, FORWARDED_TTL)),
        })
    }

    pub fn add_relay(
        self: &Arc<Self>,
        url: Arc<str>,
        demand: watch::Receiver<RelayQuery>,
    ) -> Arc<RelayContext> {
        let (stream, pending, status) = (self.clone(), Mutex::default(), Mutex::default());
        let sent = self
            .config
            .direction
            .is_up()
            .then(|| PublishSelection::new(&self.config, url.clone(), self.private.clone()));
        let relay = Arc::new(RelayContext {
            stream,
            sent,
            url,
            demand,
            pending,
            status,
            has_refused_values: AtomicBool::new(false),
            wake: Notify::new(),
        });
        let mut relays = self.relays.lock();
        relays.retain(|relay| relay.strong_count() > 0);
        relays.push(Arc::downgrade(&relay));
        relay
    }

    fn relays(&self) -> Vec<Arc<RelayContext>> {
        self.relays.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Tells each relay of the public notes that its queries select, but that came another way. Never returns.
    pub async fn follow_log(&self) {
        let (config, mut log) = (&self.config, LogTail::new(&*self.reader));
        loop {
            let (entries, relays) = (log.read().await, self.relays());
            for LogEntry { event, topic, reach, origin, .. } in entries {
                let is_here =
                    config.topics.is_empty() || topic.is_some_and(|t| config.topics.contains(&t));
                for relay in relays.iter().filter(|_| is_here && reach.audience == Audience::Public)
                {
                    if is_from_relay(&origin, &config.name, &relay.url) {
                        continue;
                    }
                    if relay.demand.borrow().selects(&event) {
                        relay.add_note(Note::of(&event));
                    } else if relay.is_sent_reply(&event).await.unwrap_or(false) {
                        relay.add_note(Note::of_reply(&event));
                    }
                }
            }
        }
    }

    /// Passes on what one relay of followed authors lacks: notes to the others that are read for
    /// notes, and profiles to those of `discover`.
    fn forward(&self, from: &str, mut wants: Vec<Want>) {
        let mut forwarded = self.forwarded.lock();
        wants.retain(|want| !forwarded.contains(&want.key()));
        wants.iter().for_each(|want| forwarded.insert(want.key()));
        let is_profile = |want: &Want| matches!(want.reference(), Reference::Address(at) if at.identifier.is_empty());
        let (profiles, notes): (Vec<Want>, Vec<Want>) = wants.into_iter().partition(is_profile);
        let [profiles, notes] = [profiles, notes].map(Arc::<[Want]>::from);
        let discover =
            Vec::from_iter(self.config.discover.iter().filter_map(|url| normal_url(url)));
        for relay in self.relays().iter().filter(|relay| *relay.url != *from) {
            if discover.iter().any(|url| **url == *relay.url) {
                relay.add_forwarded(&profiles);
            }
            if relay.demand.borrow().wanted.iter().any(QueryPart::has_posts) {
                relay.add_forwarded(&notes);
            }
        }
    }
}

/// The work for one relay. It outlives connections.
pub struct RelayContext {
    stream: Arc<StreamContext>,
    url: Arc<str>,
    demand: watch::Receiver<RelayQuery>,
    /// What the stream sends there.
    sent: Option<PublishSelection>,
    pending: Mutex<Pending>,
    status: Mutex<ContextStatus>,
    /// The relay refuses requests that name certain notes or addresses, so these were left out.
    has_refused_values: AtomicBool,
    wake: Notify,
}

#[derive(Default)]
struct Pending {
    notes: Vec<Note>,
    has_lost_notes: bool,
    forwarded: Vec<Arc<[Want]>>,
    /// What a session has taken, until the relay has answered all of it. The next session begins with the rest.
    taken_notes: Vec<Note>,
    taken_forwarded: Vec<Arc<[Want]>>,
    /// A subscription was not open for a time.
    has_gap: bool,
    /// The queries whose backfill has ended on this connection.
    backfilled: HashSet<QueryPartId>,
    /// Wants whose events were refused, and the version of the rules that refused the first.
    refused: BTreeSet<Want>,
    refusing_rules: u64,
    /// Something was added, or is not finished.
    has_work: bool,
}

impl Pending {
    fn take(&mut self) -> (Vec<Note>, Vec<Arc<[Want]>>) {
        let (notes, forwarded) = (mem::take(&mut self.notes), mem::take(&mut self.forwarded));
        let room = MAX_PENDING.saturating_sub(self.taken_notes.len());
        self.taken_notes.extend(notes.iter().take(room).cloned());
        let room = MAX_PENDING.saturating_sub(self.taken_forwarded.len());
        self.taken_forwarded.extend(forwarded.iter().take(room).cloned());
        (notes, forwarded)
    }

    fn finish_taken(&mut self) {
        self.taken_notes = Vec::new();
        self.taken_forwarded = Vec::new();
    }

    fn put_back_taken(&mut self) {
        self.notes.append(&mut self.taken_notes);
        self.forwarded.append(&mut self.taken_forwarded);
        self.has_work |= !self.notes.is_empty() || !self.forwarded.is_empty();
    }
}

impl RelayContext {
    /// Requests the context of an event whose id this relay may learn.
    pub fn add_note(&self, note: Note) {
        if !note.wants.is_empty() {
            self.add(|pending| match pending.notes.len() {
                ..MAX_PENDING => pending.notes.push(note),
                _ => pending.has_lost_notes = true,
            });
        }
    }

    fn add_forwarded(&self, wants: &Arc<[Want]>) {
        if !wants.is_empty() && self.pending.lock().forwarded.len() < MAX_PENDING {
            self.add(|pending| pending.forwarded.push(wants.clone()));
        }
    }

    async fn is_sent_reply(&self, event: &Event) -> Result<bool, StoreError> {
        let Some(sent) = &self.sent else { return Ok(false) };
        AnswerSelection::new(sent, &*self.stream.reader).is_sent_reply(event).await
    }

    fn add_refused(&self, wants: impl Iterator<Item = Want>, rules: u64) {
        let mut pending = self.pending.lock();
        let count = pending.refused.len();
        pending.refused.extend(wants.take(MAX_REFUSED - count));
        if count == 0 && !pending.refused.is_empty() {
            pending.refusing_rules = rules;
            self.wake.notify_one();
        }
    }

    pub fn mark_backfilled(&self, part: QueryPartId) {
        self.add(|pending| _ = pending.backfilled.insert(part));
    }

    fn add(&self, change: impl FnOnce(&mut Pending)) {
        let mut pending = self.pending.lock();
        change(&mut pending);
        pending.has_work = true;
        self.wake.notify_one();
    }

    pub fn record_stored(&self, cost: u64) {
        self.stream.quota.charge(cost);
        self.status.lock().new += 1;
    }

    pub fn status(&self) -> ContextStatus {
        let status = self.status.lock().clone();
        let has_refused_values = self.has_refused_values.load(Ordering::Relaxed);
        ContextStatus {
            complete: status.problem.is_none() && !self.pending.lock().has_work,
            problem: status
                .problem
                .or_else(|| has_refused_values.then(|| REFUSED_VALUES.to_owned())),
            ..status
        }
    }
}
