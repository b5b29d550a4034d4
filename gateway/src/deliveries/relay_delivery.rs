//! Sends the queued events of one relay, and records what became of each.

use std::time::Duration;

use nostr_gateway_pipeline::traits::store::upstream::SUPERSEDED;

use nostr_gateway_protocol::Event;

use super::{
    Deliveries,
    dispatcher::{Retry, Timing},
    outbox::barred,
    relay_lists::discover_relays,
};
use crate::{
    pipeline::{
        StoreError,
        traits::store::context::{OUTDATED, is_outdated},
    },
    protocol::EventId,
    store::owners::{deferred_sharing::LocatedEvent, deliveries::Destination},
    upstream::relays::{
        Access, Connection, Delay, Outgoing, Priority, Purpose, SendResult, Unavailable,
        Withholding,
    },
};

/// The stream as which plugins see these events. No `[[upstream]]` can have this name.
const STREAM: &str = "@outbox";

impl Deliveries {
    /// URLs from lists must not lead into the local network, unlike those of the configuration.
    pub(super) async fn visit(
        &self,
        url: &str,
        purpose: Purpose,
    ) -> Result<Connection, Unavailable> {
        let services = &self.setup.relays;
        let config = &self.outbox().config;
        let mut options = services.options.clone();
        options.only_global =
            !config.allow_private_relays && !discover_relays(config).contains(url);

        // Inboxes often demand authentication with any key, and then judge an event by its author.
        let relay = services.relays.get(url);
        options.has_throwaway_key = purpose != Purpose::Lookup && relay.demands_auth();
        let access = Access { is_secondary: true, ..Access::new(options) };
        relay.connect(&access, purpose, &self.setup.tasks).await
    }

    pub(super) async fn send_to_relay(
        &self,
        to: &Destination,
        events: &[LocatedEvent],
        purpose: Purpose,
    ) -> Result<(), Retry> {
        let was_anonymous = !self.setup.relays.relays.get(&to.target).demands_auth();
        let relay = self
            .visit(&to.target, purpose)
            .await
            .map_err(|unavailable| retry(unavailable.error.to_string(), unavailable.retry_after))?;
        // Before sending, because a relay may store an event without answering.
        let copies =
            events.iter().map(|stored| (stored.event.clone(), to.target.clone())).collect();
        self.setup.store.save_relay_copies(copies).await?;
        // The reason and the delay of the event that may be sent again first.
        let mut next: Option<(String, Duration)> = None;
        for stored in events {
            let id = stored.event.id;
            let (cause, text, retry_after) = match self.send_one(&relay, stored).await {
                SendResult::Later { cause, text, retry_after } => (cause, text, retry_after),
                result => {
                    self.record(id, to, result).await?;
                    continue;
                }
            };
            if was_anonymous && relay.relay().demands_auth() {
                return Err(retry(text, Duration::ZERO));
            }

            if matches!(cause, Delay::Unclear(_) | Delay::ConnectionLost) {
                self.setup.store.deliveries().count_attempt(id, to.clone()).await?;
            }
            match cause {
                Delay::PluginFailed | Delay::StoreFailed => return Err(text.into()),
                Delay::RateLimited => return Err(retry(text, retry_after)),
                // The others need not wait as long as this one.
                Delay::ConnectionLost if relay.is_closed() && events.len() > 1 => {
                    return Err(retry(text, Duration::ZERO));
                }
                _ if next.as_ref().is_some_and(|(_, earlier)| *earlier <= retry_after) => {}
                _ => next = Some((text, retry_after)),
            }
        }
        next.map_or(Ok(()), |(text, retry_after)| Err(retry(text, retry_after)))
    }

    /// An owner's events are never hidden, but they may have been before, or their author is no owner any more.
    pub(super) async fn is_kept_back(&self, event: &Event) -> Result<bool, StoreError> {
        let marks = self.setup.store.kept_back_marks(&[event]).await?;
        Ok(marks.values().any(|marks| !marks.is_empty()))
    }

    async fn send_one(&self, relay: &Connection, stored: &LocatedEvent) -> SendResult {
        if let Some(why) = barred(stored) {
            return SendResult::Withheld(Withholding::Barred(why));
        }
        let outgoing = Outgoing {
            event: stored.event.clone(),
            stream: STREAM.into(),
            topics: stored.placement.topics.clone(),
            origin: stored.origin.clone(),
            priority: Priority::Owner,
            is_of_owner: true,
        };
        let look_up = async {
            if is_outdated(&*self.setup.store, &stored.event).await? {
                return Ok(Some(Withholding::Barred(OUTDATED)));
            }
            if self.is_kept_back(&stored.event).await? {
                return Ok(Some(Withholding::Barred("it is hidden or kept back")));
            }
            Ok(match self.setup.store.locate(stored.event.id).await? {
                Some(now) => barred(&now).map(Withholding::Barred),
                None => Some(Withholding::Removed),
            })
        };
        relay.send(&outgoing, look_up).await
    }

    /// Ends a delivery, unless the result asks for a retry.
    async fn record(
        &self,
        id: EventId,
        to: &Destination,
        result: SendResult,
    ) -> Result<(), StoreError> {
        match result {
            SendResult::Accepted { .. } => self.finish(id, to, None).await,
            SendResult::Superseded => self.withhold(id, to, SUPERSEDED).await,
            SendResult::Refused { text, .. } => self.finish(id, to, Some(&text)).await,
            SendResult::Withheld(Withholding::Barred(why)) => self.withhold(id, to, why).await,
            SendResult::Withheld(Withholding::Plugin(_)) => {
                self.withhold(id, to, "a plugin withheld it").await
            }
            SendResult::Withheld(Withholding::Removed) => {
                self.setup.store.deliveries().finish_as_removed(id).await
            }
            SendResult::Later { .. } => Ok(()),
        }
    }
}

fn retry(why: String, delay: Duration) -> Retry {
    Retry { why, timing: Timing::After(delay) }
}
