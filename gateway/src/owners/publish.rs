//! Applies the rule to events that clients publish on `/`.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use nostr_gateway_sys::tasks;
use tokio::time::sleep;

use super::{
    OwnerService, OwnerSetup,
    clients::{FACT_TTL_S, ttl_of},
    deferred::EPHEMERAL_WAIT,
    rule::{self, Evidence},
};
use crate::{
    clock::unix_now,
    pipeline::{
        Candidate, ClientApp, EventWriter, LocalReason, Origin, Outcome, PublishResult, RelayHost,
        Remark, RootPublisher, SharingRule, Target, Viewer,
        config::SharedAuthors,
        event::refusals::{Cause, Grounds, Subject},
        rights::owners::{MAX_FRESH_AGE_S, explained},
    },
    protocol::{Event, EventId, PublicKey, Reason, inbox, kinds, references},
    store::owners::client_facts::ClientFact,
    upstream::follow::lists::RELAY_LIST,
};

const NO_TOPIC: &str = "no route, hashtag or default topic (topics.default) applies to it";
const NO_WRITE_RELAY: &str = "warning: this list has no write relay that the outbox can use, so your \
                              notes now reach only the people they mention; add a public relay";
/// Not `auth-required`: clients would authenticate and send it again.
const PROTECTED: &str = "this relay passes notes on, and \"Protected\" (NIP-70) forbids that; \
                         switch it off and send again";

/// What was found out about an event on `/` before it entered the pipeline.
struct Publication {
    id: EventId,
    author: PublicKey,
    kind: u16,
    app: ClientApp,
    evidence: Evidence,
    rule: SharingRule,
    /// Neither its kind nor its tags keep it local.
    is_shareable: bool,
    is_cached: bool,
    has_no_way_out: bool,
    /// It is a relay list without a usable write relay.
    stops_outbox: bool,
    /// The relays for a request to vanish.
    known_relays: BTreeSet<String>,
}

impl Publication {
    /// Chooses the text for the OK of an accepted event.
    fn explain(&self, outcome: Outcome, mut remark: Option<Remark>) -> PublishResult {
        if self.stops_outbox && self.evidence.is_owner && matches!(outcome, Outcome::Stored(_)) {
            return (outcome, Some(NO_WRITE_RELAY.into()));
        }

        if self.has_no_way_out && matches!(outcome, Outcome::Stored(_) | Outcome::Shadowed) {
            remark.get_or_insert(Remark::Undeliverable(NO_TOPIC));
        }
        explained((outcome, remark))
    }
}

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

    fn uses_private_topic(&self, app: ClientApp) {
        if self.clients.lock().learn(ClientFact::UsesPrivate(app.program), ttl_of(app), unix_now())
        {
            self.clients_changed.notify_one();
        }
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
        let now = unix_now();

        // Before the pipeline asks the author to authenticate in vain.
        let refusal_of_protected = self.refusal_of_protected(&event.pubkey);
        if let Some(why) = refusal_of_protected
            && event.is_protected()
            && !self.may_have_own_place(&event, &origin, now)
        {
            let grounds = Grounds::unverified(Cause::Access, Reason::blocked(why));
            return self.refuse(Subject::of(&event, &origin), grounds);
        }

        let publication = self.prepare(&event, &origin, app, refusal_of_protected, now).await;
        let candidate = Candidate { event, origin, target: Target::Routed(publication.rule) };
        let (outcome, remark) = self.setup.relays.ingest.submit_explained(candidate).await;
        if outcome.refusal().is_some() {
            return (outcome, None);
        }

        self.record(&publication, &outcome, remark.as_ref());
        if let Err(reason) = self.pass_on(&publication).await {
            return (outcome, Some(format!("not sent to your relays: {}", reason.text).into()));
        }
        publication.explain(outcome, remark)
    }

    /// Why a protected event (NIP-70) of this author is refused, if its usual way leads to other relays or gateways.
    fn refusal_of_protected(&self, author: &PublicKey) -> Option<&'static str> {
        let OwnerSetup { routing, deliveries, store, store_protected, .. } = &self.setup;
        let goes_to_outbox = deliveries.outbox().config.enabled && store.owners().contains(author);
        let is_passed_on = routing.has_default() || goes_to_outbox;
        (is_passed_on && !store_protected).then_some(PROTECTED)
    }

    /// Whether a route, a room, or a private event that it answers or replaces may take an event off the usual way.
    fn may_have_own_place(&self, event: &Event, origin: &Origin, now: u64) -> bool {
        if !self.setup.routing.route(event, now).is_empty() {
            return true;
        }
        let Some(viewer) = origin.viewer() else { return false };

        let may_follow_another =
            || event.identifier().is_some() || !references::of(event).is_empty();
        viewer.writes_to_room(event)
            || (!viewer.private_topics().is_empty() && may_follow_another())
    }

    /// Applies the rule, and saves what is still needed once the pipeline owns the event. Rare steps are boxed,
    /// because this future is allocated for every event.
    async fn prepare(
        &self,
        event: &Event,
        origin: &Origin,
        app: ClientApp,
        refusal_of_protected: Option<&'static str>,
        now: u64,
    ) -> Publication {
        let OwnerSetup { routing, deliveries, from, .. } = &self.setup;
        let evidence = self.evidence(event, origin, app, now);
        let is_shareable =
            kinds::barred_for_good(event).is_none() && routing.local_reason(event).is_none();
        let local = if is_shareable { rule::decide(*from, app, evidence) } else { None };

        // A cache also writes its user's old events, which the relays already have.
        let is_cached = !evidence.is_fresh && app.host == RelayHost::Localhost;

        // The client may be about to send it to a private topic, or it may answer a private event that is missing here.
        let waits = is_shareable
            && !(is_cached && local.is_none())
            && origin.viewer().is_some_and(|viewer| self.uses_private(viewer, app, event, now));
        let awaits_history = is_shareable
            && !evidence.is_ephemeral
            && local.is_none_or(|why| why == LocalReason::NewAuthor)
            && routing.private.is_catching_up()
            && Box::pin(self.names_unknown(event)).await;

        // An ephemeral event cannot wait in the store.
        if waits && evidence.is_ephemeral {
            Box::pin(sleep(EPHEMERAL_WAIT)).await;
        }

        let has_no_way_out = self.has_no_way_out(event, evidence, now)
            && !Box::pin(self.answers_in_topic(event)).await;
        let uses_outbox = deliveries.outbox().config.enabled;
        let stops_outbox = event.kind == RELAY_LIST
            && uses_outbox
            && deliveries.relays_in(event, "write").is_empty();

        // A request to vanish deletes its author's relay list. If the store fails, it refuses the request, too.
        let known_relays = if event.kind == kinds::VANISH {
            Box::pin(deliveries.relays_to_vanish_from(event)).await.unwrap_or_default()
        } else {
            BTreeSet::new()
        };

        let rule = SharingRule {
            local,
            client: app.id,
            is_fresh: evidence.is_fresh,
            waits,
            awaits_history,
            uses_outbox,
            refusal_of_protected,
        };
        Publication {
            id: event.id,
            author: event.pubkey,
            kind: event.kind,
            app,
            evidence,
            rule,
            is_shareable,
            is_cached,
            has_no_way_out,
            stops_outbox,
            known_relays,
        }
    }

    /// Learns from an accepted event about its client, and counts it for `status`.
    fn record(&self, publication: &Publication, outcome: &Outcome, remark: Option<&Remark>) {
        let Publication { id, author, app, evidence, rule, is_shareable, .. } = *publication;
        if is_shareable {
            self.observe(app, author, evidence, rule.local, rule.waits);
        }

        if matches!(outcome, Outcome::Stored(_) | Outcome::AddedToTopic(_)) {
            let local = if let Some(Remark::Local(reason)) = remark { Some(*reason) } else { None };
            self.stats.lock().record(id, author, app, evidence, local);
        }
    }

    /// Hands an owner's shared event to the inboxes and the outbox.
    async fn pass_on(&self, publication: &Publication) -> Result<(), Reason> {
        let Publication { id, author, kind, evidence, rule, is_shareable, is_cached, .. } =
            *publication;
        let is_shared = is_shareable && (rule.local.is_none() || kind == kinds::DELETION);
        if !evidence.is_owner || !is_shared || evidence.is_ephemeral {
            return Ok(());
        }

        if matches!(kind, inbox::CARD | kinds::DELETION) {
            self.cards_changed.notify_one();
        }
        if rule.uses_outbox && !is_cached {
            let known_relays = publication.known_relays.clone();
            Box::pin(self.setup.deliveries.queue_for_relays(id, author, known_relays)).await?;
        }
        Ok(())
    }

    /// Whether the client may send the same event to a private topic in a moment.
    fn uses_private(&self, viewer: &Viewer, app: ClientApp, event: &Event, now: u64) -> bool {
        // A local program may use all of them, so it counts only once it does. A phone cannot be recognized, because
        // its address changes. And a client may authenticate only where it is asked to, so the author counts, too.
        let is_local_program = viewer.is_trusted() && (app.is_own_page || !viewer.is_phone());
        let is_member = !is_local_program
            && self
                .setup
                .routing
                .private
                .rights()
                .snapshot()
                .admits_to_private_topic(viewer, event.pubkey);
        is_member || self.clients.lock().knows(ClientFact::UsesPrivate(app.program), now)
    }

    /// Whether the gateway has public topics, but neither they nor any relay would get a shared event. New
    /// versions and requests follow other events, and plugins may route.
    fn has_no_way_out(&self, event: &Event, evidence: Evidence, now: u64) -> bool {
        let OwnerSetup { routing, from, streams, .. } = &self.setup;
        !routing.has_default()
            && *from != SharedAuthors::All
            && !routing.joined.all().is_empty()
            && event.class() == kinds::Class::Regular
            && !matches!(event.kind, kinds::DELETION | kinds::VANISH)
            && routing.route(event, now).is_empty()
            && !streams.sends_events()
            && !(self.setup.deliveries.outbox().config.enabled && evidence.is_owner)
    }

    /// Whether an event enters a topic as an answer.
    async fn answers_in_topic(&self, event: &Event) -> bool {
        let (store, event) = (self.setup.store.clone(), event.clone());
        let topics = tasks::blocking(move || store.context_topics(&event)).await;
        topics.is_ok_and(|topics| {
            topics.iter().flatten().any(|topic| self.setup.routing.joined.contains(topic.as_str()))
        })
    }

    /// Refuses an event outside of the pipeline, and records that.
    pub(super) fn refuse(&self, subject: Subject, grounds: Grounds) -> PublishResult {
        let outcome = Outcome::Refused(grounds.cause, grounds.reason.clone());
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

    fn evidence(&self, event: &Event, origin: &Origin, app: ClientApp, now: u64) -> Evidence {
        let mut clients = self.clients.lock();
        clients.limit_ttl(ClientFact::Caches(app.id), ttl_of(app), now);
        Evidence {
            is_owner: self.setup.store.owners().contains(&event.pubkey),
            is_authenticated: origin.viewer().is_some_and(|viewer| viewer.is_author(event)),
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
        waits: bool,
    ) {
        let has_work = match local {
            Some(LocalReason::NewAuthor) => true,
            _ if evidence.is_known_author => {
                self.learn(ClientFact::Author(app.id, author));
                false
            }
            Some(_) if !evidence.is_fresh => {
                self.clients.lock().record_old(app, author, unix_now())
            }
            _ => false,
        };
        if has_work || waits {
            self.clients_changed.notify_one();
        }
    }

    pub(super) fn learn(&self, fact: ClientFact) {
        if self.clients.lock().learn(fact, FACT_TTL_S, unix_now()) {
            self.clients_changed.notify_one();
        }
    }
}
