//! Decides whether a direct message of a local client goes to the inboxes of its recipients.

use super::OwnerService;
use crate::{
    clock::unix_now,
    deliveries::{MAX_RECIPIENTS, destination},
    pipeline::{
        ClientApp, LocalReason, Origin, Outcome, PublishResult, RelayHost, Target,
        event::refusals::{Cause, Grounds, Subject},
        rights::{Action, viewer::parties},
    },
    protocol::{
        Event, Reason,
        inbox::{MAX_WRAP_AGE_S, MAX_WRAP_BYTES},
    },
    store::owners::{client_facts::ClientFact, deliveries::Destination},
};

/// Gift wraps are backdated by up to two days (NIP-59). An older one may be a copy, which is stored even if it has no
/// way to its recipient.
const MAX_NEW_AGE_S: u64 = 3 * 86_400;

impl OwnerService {
    pub(super) async fn publish_message(
        &self,
        wrap: Event,
        origin: Origin,
        app: ClientApp,
    ) -> PublishResult {
        let owners = self.setup.store.owners();
        let is_owner = origin
            .viewer()
            .is_some_and(|viewer| viewer.keys().iter().any(|key| owners.contains(key)));
        if wrap.is_protected() || !is_owner && app.host != RelayHost::Loopback {
            let why = (app.host == RelayHost::Localhost).then(|| LocalReason::Localhost.text());
            return self.only_store(wrap, origin, why).await;
        }

        let (id, subject) = (wrap.id, Subject::of(&wrap, &origin));
        let age_s = unix_now().saturating_sub(wrap.created_at);
        let to = match self.destinations(&wrap).await {
            Ok(to) if age_s > MAX_WRAP_AGE_S && !to.is_empty() => {
                return self
                    .only_store(wrap, origin, Some("inboxes take no message that old"))
                    .await;
            }
            Ok(to) => to,
            Err(reason) if age_s > MAX_NEW_AGE_S => {
                return self.only_store(wrap, origin, Some(&reason.text)).await;
            }
            Err(reason) => {
                return self.refuse(subject, Grounds::unverified(Cause::Routing, reason));
            }
        };
        let outcome = self.submit(wrap, origin, Target::ROUTED).await;

        // A held message is queued now, because nothing says later which client has sent it. It leaves once it is stored.
        let is_held = matches!(outcome, Outcome::Refused(Cause::Review, _)) && outcome.is_settled();
        if to.is_empty() || outcome.refusal().is_some() && !is_held {
            return (outcome, None);
        }
        match self.setup.deliveries.enqueue(id, to).await {
            Ok(()) if is_held => (outcome, None),
            Ok(()) => (outcome, Some("queued for the recipient's gateway".into())),
            Err(reason) => self.refuse(subject, Grounds::verified(Cause::Routing, reason)),
        }
    }

    /// Stores a gift wrap without delivering it, and tells the client why.
    async fn only_store(&self, wrap: Event, origin: Origin, why: Option<&str>) -> PublishResult {
        let outcome = self.submit(wrap, origin, Target::ROUTED).await;
        let why = why.filter(|_| outcome.ok() == (true, "".into()));
        (outcome, why.map(|why| format!("stored here only: {why}").into()))
    }

    /// The inboxes for a gift wrap; none if its recipient reads it here.
    async fn destinations(&self, wrap: &Event) -> Result<Vec<Destination>, Reason> {
        let (now, mut to, mut has_card) = (unix_now(), Vec::new(), false);
        let mut is_read_here =
            self.setup.inbox.store_undeliverable || !self.setup.routing.route(wrap, now).is_empty();
        let recipients: Vec<_> = parties(wrap).take(MAX_RECIPIENTS).collect();
        let rights = self.setup.rights.rights().snapshot();
        for &user in &recipients {
            is_read_here |= self.setup.store.owners().contains(&user)
                || rights.permits(&user, Action::Read)
                    && self.clients.lock().knows(ClientFact::User(user), now);
            let cards = self
                .setup
                .deliveries
                .cards(user)
                .await
                .map_err(|_| Reason::error("the store failed"))?;
            has_card |= !cards.is_empty();
            to.extend(self.setup.deliveries.usable(cards).await.iter().map(destination));
        }
        let why = match recipients.last() {
            _ if !to.is_empty() && wrap.json().len() <= MAX_WRAP_BYTES => return Ok(to),
            _ if is_read_here => return Ok(Vec::new()),
            _ if !to.is_empty() => format!("inboxes take at most {} KiB", MAX_WRAP_BYTES >> 10),
            _ if has_card => {
                "the recipient's inbox cannot be reached with this gateway's settings \
                              (inbox.direct, endpoint.iroh_relays)"
                    .to_owned()
            }
            Some(user) => format!("no inbox is known for {}", user.npub()),
            None => "the gift wrap names no recipient".to_owned(),
        };
        Err(Reason::error(format!("{why}; nothing was sent")))
    }
}
