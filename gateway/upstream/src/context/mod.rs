//! Brings the context of a stream's events: see [`nostr_gateway_protocol::context`].
//!
//! Each open relay has a second connection for it, so that a refused request never costs the stream its own events.
//! If the relay allows none, context is polled on that of the stream.
//! A [`Session`](session::Session) on that connection takes new notes from the [`RelayContext`], and stored ones
//! from a [`Pass`](pass::Pass). It requests their context (`work.rs`, `fetch.rs`), subscribes to that of the last week
//! (`live.rs`, `listener.rs`), and submits what the limits allow (`admission.rs`). A named event that the relay
//! lacks becomes a [`Lead`], which a stream with `follow` looks up elsewhere.

mod admission;
mod checkpoint;
mod deletions;
mod fetch;
mod late_notes;
mod listener;
mod live;
mod note;
mod pass;
mod passes;
mod people;
mod refetch;
mod session;
mod stream;
mod supervisor;
mod watched;
mod work;

use std::{
    collections::{BTreeSet, HashSet},
    mem,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use nostr_gateway_pipeline::{
    StoreError, StreamRelay, sending::SendSettings, traits::store::upstream::QueryPartId,
};
use nostr_gateway_protocol::{Event, context::Want};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, watch};

pub use note::{Lead, Note};
use passes::Passed;
pub use stream::StreamContext;

use crate::{publish::AnswerSelection, receive::relay_query::RelayQuery, streams::progress::Stage};

/// Notes of this age get their context live.
const LIVE_S: u64 = 7 * 86_400;
/// Pending notes of one relay. A pass over the store finds further ones.
const MAX_PENDING: usize = 2_000;
/// Refused wants of one relay that are requested again when the rules change.
const MAX_REFUSED: usize = 10_000;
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
    #[serde(skip)]
    pub stage: Stage,
}

/// The work for one relay. It outlives connections.
pub struct RelayContext {
    stream: Arc<StreamContext>,
    url: Arc<str>,
    demand: watch::Receiver<RelayQuery>,
    /// What the stream sends there.
    sent: Option<(StreamRelay, SendSettings)>,
    pending: Mutex<Pending>,
    passed: Mutex<Passed>,
    status: Mutex<ContextStatus>,
    /// The relay refuses requests that name certain notes or addresses, so these were left out.
    has_refused_values: AtomicBool,
    /// The last entry of the journal for which the passes were repeated.
    last_entry: AtomicU64,
    /// When the relay was last asked for the deletions of all its authors, in Unix seconds; 0 until that is loaded.
    deletions_at: AtomicU64,
    wake: Notify,
}

#[derive(Default)]
struct Pending {
    notes: Vec<Note>,
    /// Notes were dropped because too many were pending.
    has_lost_notes: bool,
    /// Events that other relays of the stream lack.
    forwarded: Vec<Arc<[Want]>>,
    /// The work that a session has taken, kept until the relay has responded to all of it. If the session ends
    /// earlier, the next session begins with this work.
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
    /// Takes the notes and the forwarded wants. Copies stay until the relay has answered for them.
    fn take(&mut self) -> (Vec<Note>, Vec<Arc<[Want]>>) {
        let notes = mem::take(&mut self.notes);
        let forwarded = mem::take(&mut self.forwarded);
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
    fn new(
        stream: Arc<StreamContext>,
        url: Arc<str>,
        demand: watch::Receiver<RelayQuery>,
        sent: Option<(StreamRelay, SendSettings)>,
    ) -> Self {
        Self {
            stream,
            url,
            demand,
            sent,
            pending: Mutex::default(),
            passed: Mutex::default(),
            status: Mutex::default(),
            has_refused_values: AtomicBool::new(false),
            last_entry: AtomicU64::new(0),
            deletions_at: AtomicU64::new(0),
            wake: Notify::new(),
        }
    }

    pub fn note_of(&self, event: &Event) -> Note {
        self.stream.note_of(event)
    }

    /// Requests the context of an event whose id this relay may learn.
    pub fn add_note(&self, note: Note) {
        if !note.wants.is_empty() {
            self.add(|pending| match pending.notes.len() {
                ..MAX_PENDING => pending.notes.push(note),
                _ => pending.has_lost_notes = true,
            });
        }
    }

    /// Requests events that another relay lacks.
    pub fn add_forwarded(&self, wants: &Arc<[Want]>) {
        if !wants.is_empty() && self.pending.lock().forwarded.len() < MAX_PENDING {
            self.add(|pending| pending.forwarded.push(wants.clone()));
        }
    }

    async fn is_sent_reply(&self, event: &Event) -> Result<bool, StoreError> {
        let Some((relay, settings)) = &self.sent else { return Ok(false) };
        AnswerSelection::new(relay, settings, &*self.stream.reader).is_sent_reply(event).await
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
        self.add(|pending| {
            pending.backfilled.insert(part);
        });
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
        let mut status = self.status.lock().clone();
        status.complete = status.problem.is_none() && !self.pending.lock().has_work;
        // This problem does not make it incomplete, because no retry would bring more.
        if status.problem.is_none() && self.has_refused_values.load(Ordering::Relaxed) {
            status.problem = Some(REFUSED_VALUES.to_owned());
        }
        status
    }
}
