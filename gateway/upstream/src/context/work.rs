//! Requests the context of new and of stored notes, and saves progress as long as every response is complete.
//!
//! After a failure, the session goes on with its other requests. The next session then repeats all requests since
//! progress was last saved.

use std::{
    collections::{BTreeSet, HashSet},
    mem,
    sync::atomic::Ordering,
    time::Duration,
};

use nostr_gateway_pipeline::{StoreError, traits::store::upstream::QueryPartId};
use nostr_gateway_protocol::{PublicKey, context::Want};
use nostr_gateway_sys::clock::unix_now;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    LIVE_S, Note,
    note::person_of,
    pass::Batch,
    passes::Passes,
    people,
    session::{Failure, RETRY_INTERVAL, Session},
};
use crate::{
    backfill::BackfillError,
    relays::Priority,
    streams::{quota::DailyQuota, relay_status::RelayState},
};

/// A new session drops notes that are no longer live, and finds what the subscriptions have missed.
const SESSION_TTL: Duration = Duration::from_secs(6 * 3_600);
/// Time between two checks whether the rules that refused context have changed.
const RULES_INTERVAL: Duration = Duration::from_secs(10);
/// How long new notes are collected for one batch of requests: normally, and during a backfill.
const BATCH_DELAY: Duration = Duration::from_millis(500);
const BACKFILL_BATCH_DELAY: Duration = Duration::from_secs(2);
/// How long passes go on before their answers are confirmed.
const MAX_UNSAVED_TIME: Duration = Duration::from_secs(10);

impl Session<'_> {
    /// Requests all context that is wanted now.
    pub async fn work_once(&self) -> Result<(), BackfillError> {
        let mut passes = Passes::new(self.relay, self.context);
        self.catch_up(&mut passes).await?;
        match self.failure.lock().take() {
            Some((Failure::Unanswered(cause), _)) => Err(cause.into()),
            Some((Failure::NotStored, _)) => Err(BackfillError::NotTaken(1)),
            None if passes.is_empty() => Ok(()),
            None => Err(BackfillError::OverQuota),
        }
    }

    /// Requests context until the session must be replaced.
    pub async fn work(&self) -> Result<(), BackfillError> {
        let Self { relay, context, .. } = *self;
        let mut passes = Passes::new(relay, context);
        let ends_at = Instant::now() + if self.is_shared { RETRY_INTERVAL } else { SESSION_TTL };
        let started_at = unix_now();
        let is_catching_up = || *relay.state().borrow() == RelayState::CatchingUp;
        loop {
            let backfilled = self.catch_up(&mut passes).await?;
            passes.save_if_due().await?;
            self.is_filling_gap.store(false, Ordering::Relaxed);
            let retry_at = self.failure.lock().as_ref().map(|(_, retry_at)| *retry_at);
            if retry_at.is_none() {
                self.has_succeeded.store(true, Ordering::Relaxed);
                // Only the quota makes `catch_up` leave a pass unfinished.
                context.status.lock().problem =
                    if passes.is_empty() { None } else { Some(DailyQuota::REACHED.to_owned()) };
            }
            let left = retry_at.unwrap_or(ends_at).saturating_duration_since(Instant::now());
            // Timers stand still while a laptop sleeps.
            if left.is_zero() || unix_now().abs_diff(started_at) > SESSION_TTL.as_secs() {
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
            let wake_at = Instant::now() + self.poll_interval().unwrap_or(pause).min(left);
            let wake_at = passes.next_save().map_or(wake_at, |at| at.min(wake_at));
            let _ = timeout_at(wake_at, context.wake.notified()).await;
            sleep(if is_catching_up() { BACKFILL_BATCH_DELAY } else { BATCH_DELAY }).await;
        }
    }

    /// Processes the pending notes and the passes. Returns the backfilled queries, whose passes have been started.
    async fn catch_up(
        &self,
        passes: &mut Passes<'_>,
    ) -> Result<HashSet<QueryPartId>, BackfillError> {
        loop {
            let backfilled = self.bring_pending(passes).await?;
            // Older notes leave a quarter of the quota to the live ones.
            let quota = &self.context.stream.quota;
            let oldest = if quota.left().await? > quota.max() / 4 {
                0
            } else {
                unix_now().saturating_sub(LIVE_S)
            };
            let Some(pass) = passes.next(oldest) else {
                self.save_progress(passes).await?;
                self.fetch_deletions().await?;
                return Ok(backfilled);
            };
            for batch in pass.read().await? {
                self.bring_batch(batch).await?;
            }
            passes.advance();

            // Short passes share one probe.
            let is_due = passes.saved_at.elapsed() >= MAX_UNSAVED_TIME;
            if is_due || self.batch.is_confirmed() {
                self.save_progress(passes).await?;
            }
        }
    }

    /// Saves how far the passes and the new notes have come, unless a request has failed.
    async fn save_progress(&self, passes: &mut Passes<'_>) -> Result<(), BackfillError> {
        let is_answered = self.is_all_answered().await?;
        if is_answered {
            self.context.pending.lock().finish_taken();
        }
        Ok(passes.save(is_answered).await?)
    }

    /// Starts the passes that are due, and requests the context of new notes. Returns the backfilled queries.
    async fn bring_pending(
        &self,
        passes: &mut Passes<'_>,
    ) -> Result<HashSet<QueryPartId>, BackfillError> {
        let context = self.context;
        let told_until = context.stream.told_until();
        let (notes, forwarded, backfilled) = {
            let mut pending = context.pending.lock();
            let is_due = self.poll_interval().is_some_and(|time| passes.read_at.elapsed() >= time);
            let has_missed = pending.has_lost_notes || pending.has_gap;
            if is_due || (has_missed && passes.is_empty()) {
                passes.restart();
                if mem::take(&mut pending.has_lost_notes) {
                    passes.find_lost_notes();
                }
                if mem::take(&mut pending.has_gap) {
                    self.is_filling_gap.store(true, Ordering::Relaxed);
                    self.asked.lock().clear();
                }
            }
            let (notes, forwarded) = pending.take();
            (notes, forwarded, pending.backfilled.clone())
        };
        passes.start(&backfilled).await?;
        let has_notes = !notes.is_empty();
        let (recent, old) = notes.into_iter().partition(Note::is_recent);
        self.bring(recent, None, Priority::Live).await?;
        self.bring(old, None, Priority::History).await?;
        self.retry_refused().await?;
        let forwarded = forwarded.iter().flat_map(|wants| wants.iter().cloned()).collect();
        let forwarded = self.missing(forwarded).await?;
        // Profiles go to index relays, which must get no subscriptions for other kinds.
        let has_notes_only = forwarded.iter().all(|want| person_of(want).is_none());
        self.bring_with_profiles(forwarded, None, has_notes_only, Priority::History).await?;
        if has_notes && !context.pending.lock().has_lost_notes {
            passes.asked_until(told_until);
        }
        Ok(backfilled)
    }

    async fn bring_batch(&self, batch: Batch) -> Result<(), BackfillError> {
        // Index relays have no passes, so they are asked for profiles only this way.
        if batch.is_refetch && self.context.stream.is_following() && self.relay.source.is_public() {
            let people = self.people_of(&batch.notes).await?;
            let profiles = people.into_iter().flat_map(people::wants_of).collect();
            self.context.stream.discover(self.missing(profiles).await?);
        }

        let before = self.transferred.load(Ordering::Relaxed);
        let brought = self.bring(batch.notes, batch.since, Priority::History).await;
        if batch.is_look_back {
            let bytes = self.transferred.load(Ordering::Relaxed) - before;
            self.relay.backfill.look_back_quota.charge(bytes);
        }
        brought
    }

    async fn retry_refused(&self) -> Result<(), BackfillError> {
        let rules = self.context.pending.lock().refusing_rules;
        if rules == self.relay.source.rules_version() || self.has_failed() {
            return Ok(());
        }
        let wants = Vec::from_iter(mem::take(&mut self.context.pending.lock().refused));
        let are_recent = false;
        let result =
            self.bring_with_profiles(wants.clone(), None, are_recent, Priority::History).await;
        if result.is_err() || self.has_failed() {
            self.context.add_refused(wants.into_iter(), rules);
        }
        result
    }

    /// Requests the context of notes, and subscribes to that of the recent ones. With `since`, it was
    /// requested before.
    async fn bring(
        &self,
        mut notes: Vec<Note>,
        since: Option<u64>,
        priority: Priority,
    ) -> Result<(), BackfillError> {
        let is_following = self.context.stream.is_following();
        let is_followed = |person: &PublicKey| self.is_followed_here(person);
        let mut leads = Vec::new();
        for note in &mut notes {
            note.wants.retain(|want| !person_of(want).as_ref().is_some_and(is_followed));
            leads.append(&mut note.leads);
        }
        let mut people =
            if since.is_some() { self.people_of(&notes).await? } else { BTreeSet::new() };
        people.retain(|person| !is_followed(person));
        let mut wants = self.not_asked(notes.iter().flat_map(|note| note.wants.iter().cloned()));
        let has_recent = notes.iter().any(Note::is_recent);
        if has_recent {
            notes.extend(people.iter().copied().map(Note::of_profile));
        }
        self.watch(notes).await;
        if let Some(since) = since {
            wants.retain(|want| person_of(want).is_none());
            people.retain(|person| self.is_first_request(*person));
            self.fetch_changes(&Vec::from_iter(people), since, priority).await?;
        }
        self.bring_with_profiles(wants, since, has_recent, priority).await?;
        if is_following && self.relay.source.is_public() && !leads.is_empty() {
            let named = leads.iter().map(|lead| Want::Event(lead.reference.clone()));
            let missing = self.missing(named.collect()).await?;
            leads
                .retain(|lead| missing.binary_search(&Want::Event(lead.reference.clone())).is_ok());
            self.context.stream.add_leads(leads);
        }
        Ok(())
    }

    /// Context brings only the profiles of its authors, so that it cannot grow without end.
    async fn bring_with_profiles(
        &self,
        wants: Vec<Want>,
        since: Option<u64>,
        are_recent: bool,
        priority: Priority,
    ) -> Result<(), BackfillError> {
        let (profiles, others) = wants.into_iter().partition(|want| person_of(want).is_some());
        let mut wants = [others, self.needed_profiles(profiles).await?].concat();
        wants.sort_unstable();
        let mut authors = self.fetch(wants, since, priority).await?;
        authors.retain(|author| !self.is_followed_here(author));
        let profiles = self.not_asked(authors.iter().copied().flat_map(people::wants_of));
        let profiles = self.needed_profiles(profiles).await?;
        if are_recent {
            self.watch(authors.into_iter().map(Note::of_profile).collect()).await;
        }
        self.fetch(profiles, None, priority).await.map(drop)
    }

    /// Whether the stream's own queries cover this person's profile, and their requests to delete or to vanish.
    pub fn is_followed_here(&self, person: &PublicKey) -> bool {
        let config = &self.context.stream.config;
        // Only a timeline reads the profiles of the keys in `follow`.
        self.context.stream.is_following()
            && self.context.demand.borrow().names_author(person)
            && (config.local || !config.follow.contains(person))
    }

    /// With `follow`, leaves out stored profiles, which each of many relays would send again.
    async fn needed_profiles(&self, wants: Vec<Want>) -> Result<Vec<Want>, StoreError> {
        if self.context.stream.is_following() { self.missing(wants).await } else { Ok(wants) }
    }

    /// Records a request for a person's changes. Returns whether it was not just made.
    fn is_first_request(&self, person: PublicKey) -> bool {
        // Inverted, so that it differs from the key of a request for the profile itself.
        let [profile, _] = people::wants_of(person);
        let key = !profile.key();
        let mut asked = self.asked.lock();
        let is_first = !asked.contains(&key);
        asked.insert(key);
        is_first
    }

    /// Sorts wants, and leaves out those that were just requested or are live.
    fn not_asked(&self, wants: impl Iterator<Item = Want>) -> Vec<Want> {
        let is_live =
            self.poll_interval().is_none() && !self.is_filling_gap.load(Ordering::Relaxed);
        let mut asked = self.asked.lock();
        let watched = self.watched.lock();
        let wants =
            BTreeSet::from_iter(wants.filter(|want| {
                !(asked.contains(&want.key()) || is_live && watched.contains(want))
            }));
        wants.iter().for_each(|want| asked.insert(want.key()));
        Vec::from_iter(wants)
    }
}
