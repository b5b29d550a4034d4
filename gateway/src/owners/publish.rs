//! Applies the rule to events that clients publish on `/`, and shares held events when their time is over.

use std::{sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use tokio::time::sleep;

use super::{
    OwnerService,
    clients::{FACT_TTL_S, MAX_FACTS},
    rule::{self, Evidence, MAX_FRESH_AGE_S},
};
use crate::{
    clock::unix_now,
    pipeline::{
        Candidate, ClientApp, LocalReason, Origin, Outcome, PublishResult, RelayHost,
        RootPublisher, StoreError, Target,
        config::SharedAuthors,
        refusals::{Cause, Grounds, Subject},
    },
    protocol::{Event, EventId, PublicKey, Reason, inbox, kinds},
    store::owners::{
        client_facts::ClientFact,
        local_events::{HeldEvent, LocatedEvent},
    },
};

/// A cache shows itself within this time, because it also writes old events.
const HOLD: Duration = Duration::from_secs(5);
/// Changes in this time are handled together.
const MIN_ROUND_INTERVAL: Duration = Duration::from_millis(100);
/// Targets of a deletion that are looked up, before its signature is checked.
const MAX_TARGETS: usize = 10;
/// Not `auth-required`: clients would authenticate and send it again.
const PROTECTED: &str = "this relay passes notes on, and \"Protected\" (NIP-70) forbids that; \
                         switch it off and send again";

impl RootPublisher for OwnerService {
    fn publish(
        &self,
        event: Event,
        origin: Origin,
        app: ClientApp,
    ) -> BoxFuture<'_, PublishResult> {
        match event.kind {
            kinds::GIFT_WRAP => Box::pin(self.publish_message(event, origin, app)),
            _ => Box::pin(self.publish_event(event, origin, app)),
        }
    }

    fn authenticated(&self, key: PublicKey) {
        self.learn(ClientFact::User(key));
    }

    fn is_connected(&self) -> bool {
        self.setup.discovers
            || !self.setup.gossip.peers().is_empty()
            || self.setup.streams.sends_events()
    }

    fn is_localhost_a_cache(&self) -> bool {
        self.setup.from == SharedAuthors::Clients
    }
}

impl OwnerService {
    async fn publish_event(&self, event: Event, origin: Origin, app: ClientApp) -> PublishResult {
        let (routing, now) = (&self.setup.routing, unix_now());
        let (id, author, kind) = (event.id, event.pubkey, event.kind);
        if kinds::barred_for_good(&event).is_some() {
            if event.is_protected()
                && !self.setup.store_protected
                && routing.has_default()
                && routing.route(&event, now).is_empty()
            {
                return self.refuse(
                    Subject::of(&event, &origin),
                    Grounds::unverified(Cause::Access, Reason::blocked(PROTECTED)),
                );
            }
            return (self.submit(event, origin, Target::Routed).await, None);
        }
        let evidence = self.evidence(&event, &origin, app, now);
        let mut local = match routing.is_personal(&event) {
            true => Some(LocalReason::Personal),
            false => rule::decide(self.setup.from, app, evidence),
        };
        if kind == kinds::DELETION {
            local = Box::pin(self.follow_targets(&event, local)).await;
        }
        if local.is_none()
            && rule::may_be_copy(self.setup.from, app, evidence)
            && Box::pin(self.is_private(id)).await
        {
            // The same answer as for a new event, because this client may not know about the private one.
            return (
                self.submit(event, origin, Target::Local(LocalReason::CachingClient)).await,
                None,
            );
        }
        // Local events still enter private topics, and requests follow their targets.
        let reported = local.filter(|reason| {
            !matches!(reason, LocalReason::Held { .. })
                && !matches!(kind, kinds::DELETION | kinds::VANISH)
                && !routing.private.are_all_private(&routing.route(&event, now))
        });
        let outcome = self.submit(event, origin, local.map_or(Target::Routed, Target::Local)).await;
        if outcome.refusal().is_some() {
            return (outcome, None);
        }
        self.observe(app, author, evidence, local);
        if matches!(outcome, Outcome::Stored(_) | Outcome::Joined(_)) {
            self.stats.lock().record(id, author, app, evidence, reported);
        }
        if evidence.is_owner && local.is_none() && !evidence.is_ephemeral {
            if matches!(kind, inbox::CARD | kinds::DELETION) {
                self.cards_changed.notify_one();
            }
            // A cache also writes its user's old events, which the relays already have.
            if (evidence.is_fresh || app.host != RelayHost::Localhost)
                && let Err(reason) = Box::pin(self.queue_for_relays(id, author)).await
            {
                return (outcome, Some(format!("not sent to your relays: {}", reason.text).into()));
            }
        }
        let is_new = !matches!(outcome, Outcome::Duplicate | Outcome::Joined(_));
        let text =
            reported.filter(|_| is_new).map(|why| format!("stored here only: {}", why.text()));
        (outcome, text.map(Into::into))
    }

    /// Refuses an event outside of the pipeline, and records that.
    pub(super) fn refuse(&self, subject: Subject, grounds: Grounds) -> PublishResult {
        let outcome = Outcome::Refused(grounds.reason.clone());
        self.setup.relays.ingest.refusals().record(subject, grounds);
        (outcome, None)
    }

    pub(super) fn submit(
        &self,
        event: Event,
        origin: Origin,
        target: Target,
    ) -> impl Future<Output = Outcome> {
        self.setup.relays.ingest.submit(Candidate { event, origin, target })
    }

    async fn is_private(&self, id: EventId) -> bool {
        !matches!(
            self.setup.store.locate(id).await,
            Ok(None | Some(LocatedEvent { is_private: false, .. }))
        )
    }

    /// A deletion is shared if a client has shared one of its targets, and local if all of them are personal.
    async fn follow_targets(
        &self,
        request: &Event,
        usual: Option<LocalReason>,
    ) -> Option<LocalReason> {
        let (mut reason, mut are_local) = (None, request.tag_values("a").next().is_none());
        for (n, id) in request.tag_values("e").filter_map(EventId::parse).enumerate() {
            if n == MAX_TARGETS {
                return usual;
            }
            let target = self.setup.store.locate(id).await.ok().flatten();
            let origin = target
                .filter(|target| target.event.pubkey == request.pubkey)
                .map(|target| target.origin);
            if origin.as_deref() == Some("client") {
                return None;
            }
            reason = origin.as_deref().and_then(LocalReason::of_log_name);
            // Other local events may be copies of what relays have.
            are_local &= reason == Some(LocalReason::Personal);
        }
        reason.filter(|_| are_local).or(usual)
    }

    fn evidence(&self, event: &Event, origin: &Origin, app: ClientApp, now: u64) -> Evidence {
        let clients = self.clients.lock();
        Evidence {
            is_owner: self.setup.store.owners().contains(&event.pubkey),
            is_authenticated: matches!(origin, Origin::Client { viewer, .. } if viewer.keys().contains(&event.pubkey)),
            is_known_author: clients.knows(ClientFact::Author(app.id, event.pubkey), now),
            client_caches: clients.knows(ClientFact::Caches(app.id), now),
            is_fresh: event.created_at.abs_diff(now) <= MAX_FRESH_AGE_S,
            is_ephemeral: event.class() == kinds::Class::Ephemeral,
        }
    }

    /// Learns from an accepted event.
    fn observe(
        &self,
        app: ClientApp,
        author: PublicKey,
        evidence: Evidence,
        local: Option<LocalReason>,
    ) {
        let has_work = match local {
            Some(LocalReason::Personal) => false,
            Some(LocalReason::Held { .. }) => true,
            _ if evidence.is_known_author => return self.learn(ClientFact::Author(app.id, author)),
            Some(_) if !evidence.is_fresh => {
                self.clients.lock().record_old(app, author, unix_now())
            }
            _ => false,
        };
        if has_work {
            self.clients_changed.notify_one();
        }
    }

    fn learn(&self, fact: ClientFact) {
        if self.clients.lock().learn(fact, FACT_TTL_S, unix_now()) {
            self.clients_changed.notify_one();
        }
    }

    /// Shares held events, and saves what was learned about clients, until the gateway stops.
    pub(super) async fn release_loop(self: Arc<Self>) {
        let rounds = async {
            loop {
                self.save_facts().await;
                // The store logs why it fails.
                let next = self.release_due().await.unwrap_or(Some(HOLD));
                tokio::select! {
                    () = sleep(next.unwrap_or(Duration::MAX)) => {}
                    () = self.clients_changed.notified(), if next != Some(Duration::ZERO) => {
                        sleep(MIN_ROUND_INTERVAL).await;
                    }
                }
            }
        };
        self.setup.tasks.token().run_until_cancelled(rounds).await;
        self.save_facts().await;
    }

    async fn save_facts(&self) {
        let facts = self.clients.lock().take_unsaved();
        if !facts.is_empty()
            && let Err(error) = self.setup.store.save_client_facts(facts, MAX_FACTS).await
        {
            tracing::debug!(%error, "cannot save what is known about clients");
        }
    }

    /// Returns the time until the next event is due.
    async fn release_due(&self) -> Result<Option<Duration>, StoreError> {
        let held = self.setup.store.held_events().await?;
        let (due, pending): (Vec<_>, Vec<_>) = held.into_iter().partition(|held| held.age >= HOLD);
        if due.is_empty() {
            return Ok(pending.first().map(|held| HOLD.saturating_sub(held.age)));
        }
        let released = join_all(due.into_iter().map(|held| self.release(held))).await;
        self.setup.store.end_hold(released.into_iter().collect::<Result<_, _>>()?).await?;
        Ok(Some(Duration::ZERO))
    }

    async fn release(&self, held: HeldEvent) -> Result<EventId, StoreError> {
        let caches = self.clients.lock().knows(ClientFact::Caches(held.client), unix_now());
        if !caches && let Some(stored) = self.setup.store.locate(held.id).await? {
            if stored.is_private {
                return Ok(held.id);
            }
            let (event, origin) =
                (Arc::unwrap_or_clone(stored.event), Origin::of_log_name("client"));
            self.learn(ClientFact::Author(held.client, event.pubkey));
            let outcome = self.submit(event, origin, Target::Released(held.topics)).await;
            if !outcome.is_settled() {
                return Err(StoreError(outcome.ok().1.into_owned()));
            }
        }
        Ok(held.id)
    }
}
