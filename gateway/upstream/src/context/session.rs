//! Runs the connection for context, and asks for less at a time when the relay refuses.

use std::{
    collections::{BTreeSet, HashSet},
    convert::Infallible,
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
    live::Watched,
    pass::{Pass, sent_replies},
};
use crate::{
    backfill::BackfillError, client::RelayClient, relay::UpstreamRelay, relay_status::RelayState,
};

/// Values in a filter, and live subscriptions. Relays announce few of their limits, and word refusals
/// differently, so each failure leads to the next pair.
const STEPS: [(usize, usize); 7] =
    [(350, 5), (100, 2), (50, 1), (20, 1), (10, 1), (100, 0), (10, 0)];
/// An id takes this much of a request, because two filters name it.
const BYTES_PER_VALUE: usize = 138;
/// A new session drops notes that are no longer live, and finds what the subscriptions have missed.
const SESSION_TTL: Duration = Duration::from_secs(6 * 3_600);
/// Time until events are requested again that could not be stored. A session that fails later keeps its step.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);
/// Time between two checks whether the rules that refused context have changed.
const RULES_INTERVAL: Duration = Duration::from_secs(10);
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
/// Notes of this time share their requests: live, and during a backfill.
const BATCH_DELAY: Duration = Duration::from_millis(500);
const BACKFILL_BATCH_DELAY: Duration = Duration::from_secs(2);
/// Wants that are not requested again until all work is done.
const MAX_ASKED: usize = 100_000;

pub(super) struct Session<'r> {
    pub relay: &'r UpstreamRelay,
    pub context: &'r RelayContext,
    pub client: RelayClient,
    pub max_values: usize,
    pub max_subscriptions: usize,
    pub watched: Mutex<Watched>,
    pub watched_changed: Notify,
    /// The most events that the relay has returned for one filter.
    pub largest_answer: AtomicUsize,
    /// An event could not be stored, so no progress is saved.
    pub has_failed: AtomicBool,
    asked: Mutex<RecentSet<u64>>,
}

impl RelayContext {
    /// Runs beside the relay's main connection.
    pub(crate) async fn run(&self, relay: &UpstreamRelay, main: &RelayClient) -> Infallible {
        let (mut step, mut failures) = (0_usize, 0_u32);
        loop {
            while !self.pending.lock().has_work {
                self.wake.notified().await;
            }
            let started_at = Instant::now();
            let result = match Box::pin(self.connect(relay, main, step)).await {
                Ok(session) => {
                    let result = tokio::select! {
                        result = Box::pin(session.work()) => result,
                        result = Box::pin(session.listen()) => result,
                        why = session.client.closed() => Err(why.into()),
                    };
                    match result {
                        _ if started_at.elapsed() >= SESSION_TTL => (step, failures) = (0, 0),
                        _ if started_at.elapsed() >= RETRY_INTERVAL => failures = 0,
                        Ok(()) | Err(BackfillError::Store(_) | BackfillError::OverQuota) => {}
                        Err(_) => step = (step + 1) % STEPS.len(),
                    }
                    result
                }
                Err(error) => Err(error),
            };
            self.pending.lock().has_work = true;
            if let Err(error) = result {
                let problem = Some(error.to_string());
                if mem::replace(&mut self.status.lock().problem, problem.clone()) != problem {
                    let (stream, url) = (&*relay.source.stream, &*self.url);
                    tracing::warn!(stream, url, %error, "cannot fetch context; retrying");
                }
                failures += 1;
                sleep(doubled(
                    MIN_BACKOFF,
                    failures.saturating_sub(STEPS.len() as u32),
                    RETRY_INTERVAL,
                ))
                .await;
            }
        }
    }

    /// Makes the passes wait for the backfill of a new main connection.
    pub(crate) fn reset(&self) {
        self.pending.lock().backfilled.clear();
    }

    async fn connect<'r>(
        &'r self,
        relay: &'r UpstreamRelay,
        main: &RelayClient,
        step: usize,
    ) -> Result<Session<'r>, BackfillError> {
        if self.stream.quota.left().await? == 0 {
            return Err(BackfillError::OverQuota);
        }
        let ((values, subscriptions), mut limits) = (STEPS[step], main.limits().clone());
        let max_values = values.min(limits.filter_bytes() / BYTES_PER_VALUE);
        // One is for fetching.
        let max_subscriptions =
            limits.max_subscriptions.map_or(subscriptions, |max| subscriptions.min(max - 1));
        let mut options = relay.options.clone();
        if step > 0 {
            limits.max_message_length =
                Some(limits.filter_bytes().min((max_values + 4) * BYTES_PER_VALUE));
            options.allow_long_messages();
        }
        let client =
            RelayClient::open_with_limits(main.url(), &options, Some(limits), &relay.tasks).await?;
        if main.is_authenticated() {
            // Until then, the relay may hide events. Some send a challenge only when they refuse something.
            let _ = timeout(CHALLENGE_TIMEOUT, client.authenticated()).await;
        }
        Ok(Session {
            client,
            relay,
            context: self,
            max_values,
            max_subscriptions,
            watched: Mutex::new(Watched::new(!self.stream.config.follow.is_empty())),
            watched_changed: Notify::new(),
            largest_answer: AtomicUsize::new(0),
            has_failed: AtomicBool::new(false),
            asked: Mutex::new(RecentSet::new(MAX_ASKED)),
        })
    }
}

impl Session<'_> {
    /// Requests context until the session must be replaced.
    async fn work(&self) -> Result<(), BackfillError> {
        let Self { relay, context, .. } = *self;
        let (mut passes, mut passed) = (Vec::<Pass<'_>>::new(), HashSet::new());
        let (started_at, mut passed_at) = (Instant::now(), Instant::now());
        let is_catching_up = || *relay.state().borrow() == RelayState::CatchingUp;
        loop {
            let (notes, forwarded, backfilled) = {
                let mut pending = context.pending.lock();
                let is_due = self.poll_interval().is_some_and(|time| passed_at.elapsed() >= time);
                if is_due || pending.has_lost_notes && passes.is_empty() {
                    (passes, passed, pending.has_lost_notes) = Default::default();
                }
                (
                    mem::take(&mut pending.notes),
                    mem::take(&mut pending.forwarded),
                    pending.backfilled.clone(),
                )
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
                passes.push(Pass::load(relay, part).await?);
            }
            self.bring(notes, None).await?;
            self.retry_refused().await?;
            let forwarded = forwarded.iter().flat_map(|wants| wants.iter().cloned()).collect();
            let forwarded = self.missing(forwarded).await?;
            self.bring_with_profiles(forwarded, None, false).await?;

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
                self.bring(notes, since).await?;
                if !self.has_failed.load(Ordering::Relaxed) {
                    pass.save().await?;
                }
                passes.retain(|pass| pass.until.is_some());
                passed_at = Instant::now();
                continue;
            }

            let has_failed = self.has_failed.load(Ordering::Relaxed);
            let problem = has_failed.then_some("some events could not be stored; retrying");
            let problem = problem.or((!passes.is_empty()).then_some(DailyQuota::REACHED));
            context.status.lock().problem = problem.map(str::to_owned);
            if started_at.elapsed() >= if has_failed { RETRY_INTERVAL } else { SESSION_TTL } {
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
                    || pending.backfilled != backfilled;
            }
            let pause = if context.pending.lock().refused.is_empty() {
                RETRY_INTERVAL
            } else {
                RULES_INTERVAL
            };
            let _ = timeout(self.poll_interval().unwrap_or(pause), context.wake.notified()).await;
            sleep(if is_catching_up() { BACKFILL_BATCH_DELAY } else { BATCH_DELAY }).await;
        }
    }

    async fn retry_refused(&self) -> Result<(), BackfillError> {
        let rules = self.context.pending.lock().refusing_rules;
        if rules == self.relay.source.rules_version() {
            return Ok(());
        }
        let wants = Vec::from_iter(mem::take(&mut self.context.pending.lock().refused));
        let result = self.bring_with_profiles(wants.clone(), None, false).await;
        result.inspect_err(|_| self.context.add_refused(wants.into_iter(), rules))
    }

    /// Requests the context of notes, and subscribes to that of the recent ones.
    async fn bring(&self, notes: Vec<Note>, since: Option<u64>) -> Result<(), BackfillError> {
        let wants = self.not_asked(notes.iter().flat_map(|note| note.wants.iter().cloned()));
        let has_recent = self.watch(notes);
        self.bring_with_profiles(wants, since, has_recent).await
    }

    /// Context brings only the profiles of its authors, so that it cannot grow without end.
    async fn bring_with_profiles(
        &self,
        wants: Vec<Want>,
        since: Option<u64>,
        are_recent: bool,
    ) -> Result<(), BackfillError> {
        let authors = self.fetch(wants, since).await?;
        let profiles = self.not_asked(
            authors.iter().flat_map(|author| context::profile(*author)).map(Want::Event),
        );
        if are_recent {
            self.watch(authors.into_iter().map(Note::of_profile).collect());
        }
        self.fetch(profiles, None).await.map(drop)
    }

    /// Sorts wants, and leaves out those that were just requested or are live.
    fn not_asked(&self, wants: impl Iterator<Item = Want>) -> Vec<Want> {
        let is_live = self.poll_interval().is_none();
        let (mut asked, watched) = (self.asked.lock(), self.watched.lock());
        let wants =
            BTreeSet::from_iter(wants.filter(|want| {
                !(asked.contains(&want.key()) || is_live && watched.contains(want))
            }));
        wants.iter().for_each(|want| asked.insert(want.key()));
        Vec::from_iter(wants)
    }
}
