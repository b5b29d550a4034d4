//! Requests the context of new and of stored notes, and saves progress while every request gets a whole answer.

use std::{
    collections::{BTreeSet, HashSet},
    mem,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::Duration,
};

use nostr_gateway_protocol::context::{self, Want};
use nostr_gateway_sys::{backoff::doubled, clock::unix_now, recent_set::RecentSet};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::{
    DailyQuota, LIVE_S, Note, RelayContext,
    fetch::Shape,
    live::Watched,
    pass::{Pass, sent_replies},
};
use crate::{
    backfill::BackfillError,
    relay::UpstreamRelay,
    relay_status::RelayState,
    relays::{Cause, Connection, Priority},
};

/// Values in a filter, and live subscriptions, unless the relay allows fewer.
const MAX_VALUES: usize = 350;
const MAX_SUBSCRIPTIONS: usize = 5;
/// An id takes this much of a request, because two filters name it.
const BYTES_PER_VALUE: usize = 138;
/// A new session drops notes that are no longer live, and finds what the subscriptions have missed.
const SESSION_TTL: Duration = Duration::from_secs(6 * 3_600);
/// Time until a second connection is tried again, and the longest backoff.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// Time between two checks whether the rules that refused context have changed.
const RULES_INTERVAL: Duration = Duration::from_secs(10);
/// Time until requests are repeated that had no whole answer, or whose events could not be stored. It doubles with
/// each session that fails.
const MIN_BACKOFF: Duration = Duration::from_secs(2);
/// The longest such time if the relay has refused them by a rule.
const MAX_FORBIDDEN_BACKOFF: Duration = Duration::from_secs(3_600);
/// Notes of this time share their requests: live, and during a backfill.
const BATCH_DELAY: Duration = Duration::from_millis(500);
const BACKFILL_BATCH_DELAY: Duration = Duration::from_secs(2);
/// Wants that are not requested again until all work is done.
const MAX_ASKED: usize = 100_000;

/// Why a session saves no progress. It goes on with other requests, and the next one repeats all since.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Failure {
    #[error("some events could not be stored; retrying")]
    NotStored,
    #[error(transparent)]
    Unanswered(Cause),
}

pub(super) struct Session<'r> {
    pub relay: &'r UpstreamRelay,
    pub context: &'r RelayContext,
    pub client: &'r Connection,
    /// The connection is that of the stream, which needs its subscriptions.
    is_shared: bool,
    pub watched: Mutex<Watched>,
    pub watched_changed: Notify,
    /// The most events that the relay has returned for one filter.
    pub largest_answer: AtomicUsize,
    /// The kinds of requests that the relay has refused. They are not sent again.
    pub refused_shapes: Mutex<HashSet<Shape>>,
    /// The first failure, and when the session ends for it.
    failure: Mutex<Option<(Failure, Instant)>>,
    /// Sessions in a row before this one that have failed.
    earlier_failures: u32,
    has_succeeded: AtomicBool,
    /// The passes repeat what the subscriptions may have missed.
    is_filling_gap: AtomicBool,
    asked: Mutex<RecentSet<u64>>,
}

impl<'r> Session<'r> {
    pub fn new(
        relay: &'r UpstreamRelay,
        context: &'r RelayContext,
        client: &'r Connection,
        is_shared: bool,
        earlier_failures: u32,
    ) -> Self {
        Self {
            relay,
            context,
            client,
            is_shared,
            watched: Mutex::new(Watched::new(!context.stream.config.follow.is_empty())),
            watched_changed: Notify::new(),
            largest_answer: AtomicUsize::new(0),
            refused_shapes: Mutex::default(),
            failure: Mutex::default(),
            earlier_failures,
            has_succeeded: AtomicBool::new(false),
            is_filling_gap: AtomicBool::new(false),
            asked: Mutex::new(RecentSet::new(MAX_ASKED)),
        }
    }

    /// How many notes one filter names.
    pub fn max_values(&self) -> usize {
        let limits = self.client.limits();
        MAX_VALUES.min(limits.bytes / BYTES_PER_VALUE).min(limits.tag_values).max(1)
    }

    /// Live subscriptions. One more stays free for short requests.
    pub fn max_subscriptions(&self) -> usize {
        match self.client.limits().subscriptions {
            _ if self.is_shared => 0,
            Some(max) => MAX_SUBSCRIPTIONS.min(max - 1),
            None => MAX_SUBSCRIPTIONS,
        }
    }

    /// Whether all of its work was done at some time.
    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded.load(Ordering::Relaxed)
    }

    pub fn fail(&self, failure: Failure) {
        let failures = if self.has_succeeded() { 0 } else { self.earlier_failures };
        let delay = match &failure {
            Failure::Unanswered(cause) if cause.is_forbidden() => {
                doubled(MIN_BACKOFF, failures, MAX_FORBIDDEN_BACKOFF)
            }
            Failure::Unanswered(_) | Failure::NotStored => {
                doubled(MIN_BACKOFF, failures, RETRY_INTERVAL)
            }
        };
        let mut first = self.failure.lock();
        if first.is_none() {
            self.context.report_problem(self.relay, failure.to_string());
            *first = Some((failure, Instant::now() + delay));
        }
        self.context.wake.notify_one();
    }

    fn has_failed(&self) -> bool {
        self.failure.lock().is_some()
    }

    /// Requests context until the session must be replaced.
    pub async fn work(&self) -> Result<(), BackfillError> {
        let Self { relay, context, .. } = *self;
        let (mut passes, mut passed) = (Vec::<Pass<'_>>::new(), HashSet::new());
        let ends_at = Instant::now() + if self.is_shared { RETRY_INTERVAL } else { SESSION_TTL };
        let mut passed_at = Instant::now();
        let is_catching_up = || *relay.state().borrow() == RelayState::CatchingUp;
        loop {
            let (notes, forwarded, backfilled) = {
                let mut pending = context.pending.lock();
                let is_due = self.poll_interval().is_some_and(|time| passed_at.elapsed() >= time);
                if is_due || (pending.has_lost_notes || pending.has_gap) && passes.is_empty() {
                    passes.clear();
                    passed.clear();
                    pending.has_lost_notes = false;
                    if mem::take(&mut pending.has_gap) {
                        self.is_filling_gap.store(true, Ordering::Relaxed);
                        self.asked.lock().clear();
                    }
                }
                let (notes, forwarded) = pending.take();
                (notes, forwarded, pending.backfilled.clone())
            };
            let mut parts = context.demand.borrow().wanted.clone();
            parts.retain(|part| backfilled.contains(&part.part) && passed.insert(part.part));
            parts.extend(
                context
                    .sent
                    .as_ref()
                    .map(|_| sent_replies())
                    .filter(|part| passed.insert(part.part)),
            );
            for part in parts {
                passes.push(Pass::load(relay, part, &context.stream.config).await?);
            }
            self.bring(notes, None, Priority::Live).await?;
            self.retry_refused().await?;
            let forwarded = forwarded.iter().flat_map(|wants| wants.iter().cloned()).collect();
            let forwarded = self.missing(forwarded).await?;
            self.bring_with_profiles(forwarded, None, false, Priority::History).await?;
            if !self.has_failed() {
                context.pending.lock().finish_taken();
            }

            // Older notes leave a quarter of the quota to the live ones.
            let quota = &context.stream.quota;
            let oldest = if quota.left().await? > quota.max() / 4 {
                0
            } else {
                unix_now().saturating_sub(LIVE_S)
            };
            let newest = passes.iter_mut().max_by_key(|pass| pass.until);
            if let Some(pass) = newest.filter(|pass| pass.until >= Some(oldest)) {
                let (notes, since) = pass.read().await?;
                self.bring(notes, since, Priority::History).await?;
                if !self.has_failed() {
                    pass.save().await?;
                }
                passes.retain(|pass| pass.until.is_some());
                passed_at = Instant::now();
                continue;
            }

            self.is_filling_gap.store(false, Ordering::Relaxed);
            let retry_at = self.failure.lock().as_ref().map(|(_, retry_at)| *retry_at);
            if retry_at.is_none() {
                self.has_succeeded.store(true, Ordering::Relaxed);
                context.status.lock().problem =
                    (!passes.is_empty()).then(|| DailyQuota::REACHED.to_owned());
            }
            let left = retry_at.unwrap_or(ends_at).saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            if !is_catching_up() || self.poll_interval().is_some() {
                self.asked.lock().clear();
            }
            {
                let mut pending = context.pending.lock();
                pending.has_work = !pending.notes.is_empty()
                    || !pending.forwarded.is_empty()
                    || pending.has_lost_notes
                    || pending.has_gap
                    || pending.backfilled != backfilled;
            }
            let pause = if context.pending.lock().refused.is_empty() {
                RETRY_INTERVAL
            } else {
                RULES_INTERVAL
            };
            let pause = self.poll_interval().unwrap_or(pause).min(left);
            let _ = timeout(pause, context.wake.notified()).await;
            sleep(if is_catching_up() { BACKFILL_BATCH_DELAY } else { BATCH_DELAY }).await;
        }
    }

    async fn retry_refused(&self) -> Result<(), BackfillError> {
        let rules = self.context.pending.lock().refusing_rules;
        if rules == self.relay.source.rules_version() || self.has_failed() {
            return Ok(());
        }
        let wants = Vec::from_iter(mem::take(&mut self.context.pending.lock().refused));
        let result = self.bring_with_profiles(wants.clone(), None, false, Priority::History).await;
        if result.is_err() || self.has_failed() {
            self.context.add_refused(wants.into_iter(), rules);
        }
        result
    }

    /// Requests the context of notes, and subscribes to that of the recent ones.
    async fn bring(
        &self,
        notes: Vec<Note>,
        since: Option<u64>,
        priority: Priority,
    ) -> Result<(), BackfillError> {
        let wants = self.not_asked(notes.iter().flat_map(|note| note.wants.iter().cloned()));
        let has_recent = self.watch(notes);
        self.bring_with_profiles(wants, since, has_recent, priority).await
    }

    /// Context brings only the profiles of its authors, so that it cannot grow without end.
    async fn bring_with_profiles(
        &self,
        wants: Vec<Want>,
        since: Option<u64>,
        are_recent: bool,
        priority: Priority,
    ) -> Result<(), BackfillError> {
        let authors = self.fetch(wants, since, priority).await?;
        let profiles = self.not_asked(
            authors.iter().flat_map(|author| context::profile(*author)).map(Want::Event),
        );
        if are_recent {
            self.watch(authors.into_iter().map(Note::of_profile).collect());
        }
        self.fetch(profiles, None, priority).await.map(drop)
    }

    /// Sorts wants, and leaves out those that were just requested or are live.
    fn not_asked(&self, wants: impl Iterator<Item = Want>) -> Vec<Want> {
        let is_live =
            self.poll_interval().is_none() && !self.is_filling_gap.load(Ordering::Relaxed);
        let (mut asked, watched) = (self.asked.lock(), self.watched.lock());
        let wants =
            BTreeSet::from_iter(wants.filter(|want| {
                !(asked.contains(&want.key()) || is_live && watched.contains(want))
            }));
        wants.iter().for_each(|want| asked.insert(want.key()));
        Vec::from_iter(wants)
    }
}
