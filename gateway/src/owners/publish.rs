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
        Remark, RootPublisher, SharingRule, Target, Viewer, WayOut,
        config::SharedAuthors,
        event::refusals::{Cause, Grounds, Subject},
        rights::owners::{MAX_FRESH_AGE_S, explained},
    },
    protocol::{Event, PublicKey, Reason, inbox, kinds, references},
    store::owners::client_facts::ClientFact,
    upstream::follow::lists::RELAY_LIST,
};

const NO_TOPIC: &str = "no route, hashtag or default topic (topics.default) applies to it";
const NO_WRITE_RELAY: &str = "warning: this list has no write relay that the outbox can use, so your \
                              notes now reach only the people they mention; add a public relay";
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
        let (routing, now) = (&self.setup.routing, unix_now());
        let (id, author, kind) = (event.id, event.pubkey, event.kind);
        let is_passed_on = routing.has_default()
            || self.setup.deliveries.outbox().config.enabled
                && self.setup.store.owners().contains(&author);
        let refusal_of_protected =
            (!self.setup.store_protected && is_passed_on).then_some(PROTECTED);
        let has_private_topics =
            origin.viewer().is_some_and(|viewer| !viewer.private_topics().is_empty());
        // Before the pipeline asks the author to authenticate in vain.
        if let Some(why) = refusal_of_protected.filter(|_| event.is_protected())
            && routing.route(&event, now).is_empty()
            && !origin.viewer().is_some_and(|viewer| viewer.writes_to_room(&event))
            && (!has_private_topics
                || event.identifier().is_none() && references::of(&event).is_empty())
        {
            let grounds = Grounds::unverified(Cause::Access, Reason::blocked(why));
            return self.refuse(Subject::of(&event, &origin), grounds);
        }
        let evidence = self.evidence(&event, &origin, app, now);
        let is_shareable =
            kinds::barred_for_good(&event).is_none() && routing.local_reason(&event).is_none();
        let local = rule::decide(self.setup.from, app, evidence).filter(|_| is_shareable);
        // A cache also writes its user's old events, which the relays already have.
        let is_cached = !evidence.is_fresh && app.host == RelayHost::Localhost;
        let waits = is_shareable
            && !(is_cached && local.is_none())
            && origin.viewer().is_some_and(|viewer| self.uses_private(viewer, app, now));
        let awaits_history = is_shareable
            && !evidence.is_ephemeral
            && local.is_none_or(|why| why == LocalReason::NewAuthor)
            && routing.private.is_catching_up()
            && Box::pin(self.names_unknown(&event)).await;
        if waits && evidence.is_ephemeral {
            Box::pin(sleep(EPHEMERAL_WAIT)).await;
        }
        let has_no_way_out = self.has_no_way_out(&event, evidence, now)
            && !Box::pin(self.answers_in_topic(&event)).await;
        let rule = SharingRule {
            local,
            client: app.id,
            is_fresh: evidence.is_fresh,
            waits,
            awaits_history,
            uses_outbox: self.setup.deliveries.outbox().config.enabled,
            refusal_of_protected,
        };
        let target = Target::Routed(rule);
        let known_relays = if kind == kinds::VANISH {
            // If the store fails, it refuses the request, too.
            Box::pin(self.setup.deliveries.relays_to_vanish_from(&event)).await.unwrap_or_default()
        } else {
            BTreeSet::new()
        };
        let stops_outbox = kind == RELAY_LIST
            && self.setup.deliveries.outbox().config.enabled
            && self.setup.deliveries.relays_in(&event, "write").is_empty();
        let ingest = &self.setup.relays.ingest;
        let (outcome, mut remark) =
            ingest.submit_explained(Candidate { event, origin, target }).await;
        if outcome.refusal().is_some() {
            return (outcome, None);
        }
        if is_shareable {
            self.observe(app, author, evidence, local, waits);
        }
        if matches!(outcome, Outcome::Stored(_) | Outcome::AddedToTopic(_)) {
            let reported =
                if let Some(Remark::Local(reason)) = remark { Some(reason) } else { None };
            self.stats.lock().record(id, author, app, evidence, reported);
        }
        let is_shared = local.is_none() || kind == kinds::DELETION;
        if evidence.is_owner && is_shareable && is_shared && !evidence.is_ephemeral {
            if matches!(kind, inbox::CARD | kinds::DELETION) {
                self.cards_changed.notify_one();
            }
            if rule.uses_outbox
                && !is_cached
                && let Err(reason) =
                    Box::pin(self.setup.deliveries.queue_for_relays(id, author, known_relays)).await
            {
                return (outcome, Some(format!("not sent to your relays: {}", reason.text).into()));
            }
        }
        if stops_outbox && evidence.is_owner && matches!(outcome, Outcome::Stored(_)) {
            return (outcome, Some(NO_WRITE_RELAY.into()));
        }
        if has_no_way_out && matches!(outcome, Outcome::Stored(_) | Outcome::Shadowed) {
            remark.get_or_insert(Remark::Undeliverable(NO_TOPIC));
        }
        explained((outcome, remark))
    }

    /// Whether the client may send the same event to a private topic in a moment.
    fn uses_private(&self, viewer: &Viewer, app: ClientApp, now: u64) -> bool {
        let private = &self.setup.routing.private;
        let mut usable = viewer.private_topics().iter();
        // A local program may use all of them, so it counts only once it does.
        let is_member = !viewer.is_trusted()
            && usable.any(|name| private.way_out(name) == WayOut::PrivateTopic);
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
