//! Keeps the subscriptions for context open, and submits the wanted events among those that they return.

use std::{future::poll_fn, task::Poll, time::Duration};

use nostr_gateway_protocol::{Event, Filter, context::Want};
use nostr_gateway_sys::backoff::doubled;
use tokio::time::{Instant, sleep_until};

use super::{Note, live::OVERLAP_EVENTS, session::Session};
use crate::{
    backfill::BackfillError,
    receive::relay_query::is_broad,
    relays::{Diagnosis, Reply, RequestFailure, Subscription},
};

const MAX_BATCH: usize = 256;
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(900);
/// After so many refusals in a row, context is polled until the relay accepts the subscriptions.
const POLL_AFTER: u32 = 3;
/// The subscriptions that a relay is assumed to allow, until it shows a limit.
const USUAL_SUBSCRIPTIONS: usize = 8;
/// A subscription without events for this long is replaced, because the relay may have lost it. Secondary relays are too
/// many for that, and wait for their next session.
const MAX_SILENCE: Duration = Duration::from_secs(300);

struct Open {
    filters: Vec<Filter>,
    subscription: Subscription,
    is_live: bool,
    has_events: bool,
    /// The highest `created_at` among them.
    newest: u64,
    /// The same for the quiet subscription that it replaces.
    newest_before: Option<u64>,
    /// When it is replaced, unless an event comes first. `None` at a secondary relay.
    renew_at: Option<Instant>,
    /// It stays open only until its successors are live.
    is_replaced: bool,
    /// Why it has ended.
    refusal: Option<RequestFailure>,
}

impl Open {
    /// Whether it asks for whole kinds, and has got not even one stored event.
    fn seems_ignored(&self) -> bool {
        self.is_live && !self.has_events && self.filters.iter().any(is_broad)
    }

    fn is_due_for_renewal(&self, now: Instant) -> bool {
        self.is_live && self.renew_at.is_some_and(|at| at <= now)
    }

    /// When it is replaced, unless the relay begins or goes on with the stored events.
    fn deadline(&self, timeout: Duration) -> Option<Instant> {
        let unfinished = self.subscription.unfinished_since().map(|since| since + timeout);
        self.subscription.answer_deadline().or(unfinished)
    }
}

struct Listener<'s, 'r> {
    session: &'s Session<'r>,
    open: Vec<Open>,
    /// The filters of the subscriptions for all but the newest notes.
    large: Vec<Vec<Filter>>,
    /// When the subscriptions are brought up to date.
    update_at: Option<Instant>,
    /// Refusals since all subscriptions were last live.
    refusals: u32,
    /// The subscriptions must be chosen again, because the relay's limits have changed, or context is polled.
    must_rebuild: bool,
}

impl Session<'_> {
    /// Returns only with an error.
    pub async fn listen(&self) -> Result<(), BackfillError> {
        self.context.status.lock().polling = false;
        let mut listener = Listener {
            session: self,
            open: Vec::new(),
            large: Vec::new(),
            update_at: None,
            refusals: 0,
            must_rebuild: false,
        };
        loop {
            listener.step().await?;
        }
    }
}

impl Listener<'_, '_> {
    async fn step(&mut self) -> Result<(), BackfillError> {
        let Session { client, watched_changed, .. } = self.session;
        let answers = self.open.iter().filter_map(|open| open.deadline(client.answer_timeout()));
        let live = self.open.iter().filter(|open| open.is_live && !open.is_replaced);
        let renewal = live.filter_map(|open| open.renew_at).min();
        let deadline = answers.chain(self.update_at.or(renewal)).min();
        tokio::select! {
            // Received events first, because those of a replaced subscription would be lost.
            biased;
            events = receive(&mut self.open) => self.submit(events).await?,
            // The old subscriptions are read until the new ones can be sent.
            () = watched_changed.notified() => {
                self.update_at.get_or_insert_with(|| client.next_request_at());
            }
            () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                self.handle_deadlines().await?;
            }
        }
        self.check_renewed();
        if self.open.iter().any(Open::seems_ignored) {
            self.give_up_broad_filters();
        }
        if self.open.iter().all(|open| open.is_live || open.is_replaced) {
            self.open.retain(|open| !open.is_replaced);
        }
        if let Some(at) = self.open.iter().position(|open| open.refusal.is_some()) {
            self.handle_refusal(at).await?;
        } else if self.refusals > 0
            && self.update_at.is_none()
            && self.open.iter().all(|open| open.is_live)
        {
            self.refusals = 0;
            self.session.subscribed.send_replace(self.session.watched.lock().version);
            self.session.context.add(|pending| pending.has_gap = true);
        }
        Ok(())
    }

    /// Has a pass fill the gap, if a new subscription has a stored event that the quiet one has missed.
    fn check_renewed(&mut self) {
        for open in self.open.iter_mut().filter(|open| open.is_live) {
            if open.newest_before.take().is_some_and(|before| open.newest > before) {
                self.session.context.add(|pending| pending.has_gap = true);
            }
        }
    }

    fn give_up_broad_filters(&mut self) {
        let mut watched = self.session.watched.lock();
        if !std::mem::replace(&mut watched.are_broad_filters_ignored, true) {
            self.must_rebuild = true;
            self.update_at = Some(self.session.client.next_request_at());
        }
    }

    async fn submit(&self, events: Vec<Event>) -> Result<(), BackfillError> {
        let session = self.session;
        let is_watched = |want: &Want| session.watched.lock().contains(want);
        for note in session.admit(events, is_watched).await?.into_iter().map(Note::of_profile) {
            if !note.wants.iter().all(is_watched) {
                session.context.add_note(note);
            }
        }
        Ok(())
    }

    async fn handle_deadlines(&mut self) -> Result<(), BackfillError> {
        let now = Instant::now();
        let timeout = self.session.client.answer_timeout();
        for open in &mut self.open {
            if open.deadline(timeout).is_some_and(|deadline| deadline <= now) {
                open.refusal = Some(open.subscription.silence());
                return Ok(());
            }
        }
        if self.open.iter().any(|open| open.is_due_for_renewal(now) && !open.is_replaced) {
            self.update_at.get_or_insert(now);
        }
        if self.update_at.take_if(|at| *at <= now).is_none() {
            return Ok(());
        }
        let must_rebuild = std::mem::take(&mut self.must_rebuild);
        let version = self.session.watched.lock().version;
        let wanted = self.session.subscriptions(&mut self.large, must_rebuild);
        self.subscribe(wanted).await?;
        if self.refusals == 0 {
            self.session.subscribed.send_replace(version);
        }
        Ok(())
    }

    /// Opens the missing subscriptions, and ends the others: afterwards, if the relay has room for both.
    async fn subscribe(&mut self, mut wanted: Vec<Vec<Filter>>) -> Result<(), BackfillError> {
        let client = self.session.client;
        let now = Instant::now();
        let mut quiet = Vec::new();
        for open in &mut self.open {
            open.is_replaced = !wanted.contains(&open.filters) || open.is_due_for_renewal(now);
            if open.is_due_for_renewal(now) {
                quiet.push((open.filters.clone(), open.newest));
            }
        }
        wanted.retain(|filters| {
            self.open.iter().all(|open| open.filters != *filters || open.is_replaced)
        });
        let max = client.limits().subscriptions.unwrap_or(USUAL_SUBSCRIPTIONS);
        // One stays free for short requests.
        let has_room = self.open.len() + wanted.len() < max && self.refusals == 0;
        if !has_room {
            self.open.retain(|open| !open.is_replaced);
        }
        // Without a gap, stored events are not needed. Some relays send no EOSE for a limit of 0.
        let limit = Some(if has_room { 1 } else { OVERLAP_EVENTS });
        for filters in wanted {
            let limited = filters.iter().map(|filter| Filter { limit, ..filter.clone() });
            let subscription = client.subscribe(limited.collect()).await?;
            let newest_before =
                quiet.iter().find(|(of, _)| *of == filters).map(|(_, newest)| *newest);
            self.open.push(Open {
                filters,
                subscription,
                is_live: false,
                has_events: false,
                newest: 0,
                newest_before,
                renew_at: (!client.is_secondary()).then(|| Instant::now() + MAX_SILENCE),
                is_replaced: false,
                refusal: None,
            });
        }
        Ok(())
    }

    async fn handle_refusal(&mut self, at: usize) -> Result<(), BackfillError> {
        let Session { client, context, .. } = self.session;
        let Open { subscription, is_live, refusal, .. } = self.open.swap_remove(at);
        // Requests need not wait for the next attempt: a pass fills the gap afterwards.
        self.session.subscribed.send_replace(u64::MAX);
        // Those that have ended together count once.
        self.open.retain(|open| open.refusal.is_none() && !open.is_replaced);
        if let Some(cause @ (RequestFailure::Closed(_) | RequestFailure::Notice(_))) = refusal
            && !is_live
        {
            let mut diagnosing = std::pin::pin!(client.diagnose(subscription, cause));
            let diagnosis = loop {
                // Unread events would block the answers to its probes.
                tokio::select! {
                    diagnosis = &mut diagnosing => break diagnosis?,
                    events = receive(&mut self.open) => self.submit(events).await?,
                }
            };
            self.open.retain(|open| open.refusal.is_none());
            self.must_rebuild |= diagnosis == Diagnosis::Narrowed;
        }
        let backoff = doubled(MIN_BACKOFF, self.refusals, MAX_BACKOFF);
        self.update_at = Some((Instant::now() + backoff).max(client.next_request_at()));
        self.refusals = self.refusals.saturating_add(1);
        if self.refusals >= POLL_AFTER {
            self.must_rebuild = true;
            context.status.lock().polling = true;
            context.wake.notify_one();
        }
        Ok(())
    }
}

/// Waits until any subscription has a reply, and returns the events among the replies. Safe to cancel.
async fn receive(open: &mut [Open]) -> Vec<Event> {
    poll_fn(|context| {
        let mut events = Vec::new();
        let mut has_reply = false;
        for open in open.iter_mut() {
            while events.len() < MAX_BATCH
                && open.refusal.is_none()
                && let Poll::Ready(Some(reply)) = open.subscription.poll_next(context)
            {
                has_reply = true;
                match reply {
                    Reply::Event(event) => {
                        open.has_events = true;
                        open.newest = open.newest.max(event.created_at);
                        if let Some(renew_at) = &mut open.renew_at {
                            *renew_at = Instant::now() + MAX_SILENCE;
                        }
                        events.push(event);
                    }
                    Reply::Eose { .. } => open.is_live = true,
                    Reply::Refused(cause) => open.refusal = Some(cause),
                }
            }
        }
        if has_reply { Poll::Ready(events) } else { Poll::Pending }
    })
    .await
}
