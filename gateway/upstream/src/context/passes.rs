//! Starts the passes of a session, and decides how deep each one goes.
//!
//! Passes find the context that the subscriptions have missed:
//!
//! - Each session asks for the new context of recent notes, with a short overlap. After a reconnect, and daily, the
//!   overlap is that of a look-back.
//! - At the start, and daily, a pass also asks for the new answers to all older notes, within the quota for looking
//!   back.
//! - After a rule is lifted, it asks for the context of all notes, from the earliest event that the rule has kept away.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use nostr_gateway_pipeline::{Seq, StoreError, traits::store::upstream::QueryPartId};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::Instant;

use super::{
    RelayContext,
    checkpoint::Checkpoint,
    pass::{Depth, Pass, sent_replies},
};
use crate::{receive::UpstreamRelay, streams::progress::Stage};

/// How often the answers to old notes are requested. Less than a day, because sessions end at fixed intervals.
const OLD_NOTES_INTERVAL_S: u64 = 23 * 3_600;
/// The least time between two saves of the checkpoints.
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// What the passes of one relay have achieved since the stream started, by query. It outlives sessions.
#[derive(Default)]
pub(super) struct Passed {
    /// Queries that have had all their notes since; their checkpoints follow the log.
    checkpoints: HashMap<QueryPartId, Checkpoint>,
    /// Queries that have looked back on this connection.
    looked_back: HashSet<QueryPartId>,
    /// When each last asked for old notes, in Unix seconds.
    old_notes_at: HashMap<QueryPartId, u64>,
}

impl Passed {
    pub fn reconnected(&mut self) {
        self.looked_back.clear();
    }

    pub fn ask_for_old_notes(&mut self) {
        self.old_notes_at.clear();
    }

    fn depth(&self, part: QueryPartId) -> Depth {
        let is_recent = |at: &u64| unix_now().abs_diff(*at) < OLD_NOTES_INTERVAL_S;
        let asks_for_old_notes = !self.old_notes_at.get(&part).is_some_and(is_recent);
        Depth {
            finds_late_notes: !self.checkpoints.contains_key(&part),
            looks_back: asks_for_old_notes || !self.looked_back.contains(&part),
            asks_for_old_notes,
        }
    }

    fn record(&mut self, pass: &Pass<'_>) {
        self.checkpoints.insert(pass.part(), pass.checkpoint.clone());
        self.looked_back.insert(pass.part());
        if pass.depth.asks_for_old_notes {
            self.old_notes_at.insert(pass.part(), unix_now());
        }
    }

    fn retain(&mut self, is_wanted: impl Fn(&QueryPartId) -> bool) {
        self.checkpoints.retain(|part, _| is_wanted(part));
        self.looked_back.retain(&is_wanted);
        self.old_notes_at.retain(|part, _| is_wanted(part));
    }
}

/// The passes of one session.
pub(super) struct Passes<'r> {
    relay: &'r UpstreamRelay,
    context: &'r RelayContext,
    running: Vec<Pass<'r>>,
    /// Those that have ended, until they are saved.
    ended: Vec<Pass<'r>>,
    started: HashSet<QueryPartId>,
    /// When one last read a page, and when their progress was last saved.
    pub read_at: Instant,
    pub saved_at: Instant,
    /// The relay was asked about all notes up to here, but its answers are not confirmed.
    asked: Option<Seq>,
    /// The relay was asked about all notes up to here, and the checkpoints do not say so yet.
    unsaved: Option<Seq>,
    save_at: Instant,
}

impl<'r> Passes<'r> {
    pub fn new(relay: &'r UpstreamRelay, context: &'r RelayContext) -> Self {
        Self {
            relay,
            context,
            running: Vec::new(),
            ended: Vec::new(),
            started: HashSet::new(),
            read_at: Instant::now(),
            saved_at: Instant::now(),
            asked: None,
            unsaved: None,
            save_at: Instant::now(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.running.is_empty() && self.ended.is_empty()
    }

    /// Lets all passes begin again.
    pub fn restart(&mut self) {
        self.running.clear();
        self.ended.clear();
        self.started.clear();
    }

    /// Makes the next passes find the notes that did not fit into the queue.
    pub fn find_lost_notes(&mut self) {
        self.asked = None;
        self.unsaved = None;
        self.context.passed.lock().checkpoints.clear();
    }

    /// Starts a pass for each of these queries that has had none.
    pub async fn start(&mut self, backfilled: &HashSet<QueryPartId>) -> Result<(), StoreError> {
        let mut parts = {
            let demand = self.context.demand.borrow();
            let parts = demand.wanted.iter().chain(&demand.answered);
            Vec::from_iter(parts.filter(|part| backfilled.contains(&part.part)).cloned())
        };
        if self.context.sent.is_some() {
            parts.push(sent_replies());
        }
        for part in parts {
            if self.started.insert(part.part) {
                let depth = self.context.passed.lock().depth(part.part);
                self.running.push(Pass::load(self.relay, self.context, part, depth).await?);
            }
        }
        Ok(())
    }

    /// The pass with the newest notes, unless these are older than `oldest`.
    pub fn next(&mut self, oldest: u64) -> Option<&mut Pass<'r>> {
        let newest = self.running.iter_mut().max_by_key(|pass| pass.until);
        newest.filter(|pass| pass.until >= Some(oldest))
    }

    /// Called after a pass has read a page.
    pub fn advance(&mut self) {
        self.read_at = Instant::now();
        self.ended.extend(self.running.extract_if(.., |pass| pass.until.is_none()));

        let count = self.started.len().max(1) as f64;
        let left: f64 = self.running.iter().map(|pass| 1.0 - pass.share()).sum();
        self.context.status.lock().stage.advance(1.0 - left / count);
    }

    /// Saves the progress if all requests were answered, and drops the passes that have ended.
    pub async fn save(&mut self, is_answered: bool) -> Result<(), StoreError> {
        self.saved_at = Instant::now();
        let (mut ended, asked) = (std::mem::take(&mut self.ended), self.asked.take());
        if self.running.is_empty() {
            self.context.status.lock().stage = Stage::default();
        }
        if !is_answered {
            return Ok(());
        }

        self.unsaved = asked.or(self.unsaved);
        for pass in self.running.iter_mut().chain(&mut ended) {
            pass.save().await?;
        }
        ended.iter().for_each(|pass| self.context.passed.lock().record(pass));
        Ok(())
    }

    /// Records that the relay was asked about all notes up to this log entry.
    pub const fn asked_until(&mut self, seq: Seq) {
        self.asked = Some(seq);
    }

    /// When [`Self::save_if_due`] has something to do.
    pub fn next_save(&self) -> Option<Instant> {
        self.unsaved.and(Some(self.save_at))
    }

    /// Saves that, so that a restart does not request their whole context again.
    pub async fn save_if_due(&mut self) -> Result<(), StoreError> {
        let Some(seq) = self.unsaved.take_if(|_| self.save_at <= Instant::now()) else {
            return Ok(());
        };
        self.save_at = Instant::now() + MIN_SAVE_INTERVAL;
        let mut checkpoints = {
            let demand = self.context.demand.borrow();
            let mut passed = self.context.passed.lock();
            passed.retain(|part| {
                *part == sent_replies().part
                    || demand.wanted.iter().chain(&demand.answered).any(|query| query.part == *part)
            });
            passed.checkpoints.clone()
        };
        for checkpoint in checkpoints.values_mut() {
            checkpoint.seq = checkpoint.seq.max(seq);
            checkpoint.save(self.relay).await?;
        }
        self.context.passed.lock().checkpoints = checkpoints;
        Ok(())
    }
}
