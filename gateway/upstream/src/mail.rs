//! Connects the mailboxes of private topics with their relays.

use std::{collections::HashSet, sync::Arc};

use futures_util::{
    FutureExt, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use nostr_gateway_pipeline::traits::mail_relays::{
    LastCheck, MailConnection, MailRelays, RelayUse,
};
use nostr_gateway_protocol::{Event, Filter, PublicKey, private::mailbox::RelayError};
use nostr_gateway_sys::tasks::Tasks;
use tokio::sync::watch;

use crate::{
    RelayClientOptions, Relays,
    follow::{AddressRefusal, AddressRules},
    relays::{
        AUTH_DISABLED, Access, Answer, Connection, Delay, Priority, Purpose, RelayClientError,
        Reply, RequestFailure, SendResult, Subscription,
    },
};

/// No slot is longer. Longer events are dropped, so that an answer takes little memory.
const MAX_SLOT_EVENT_BYTES: usize = 48 << 10;

pub struct MailConnector {
    pub relays: Relays,
    /// Without a key, so that no connection authenticates.
    pub options: RelayClientOptions,
    /// For the relays of other members.
    pub address_rules: watch::Receiver<AddressRules>,
    /// They outlast the streams, because mail is sent while the gateway stops.
    pub tasks: Tasks,
}

impl MailConnector {
    async fn open(&self, url: &str, usage: RelayUse) -> Result<Connection, RelayError> {
        let mut options = RelayClientOptions::clone(&self.options);
        if usage == RelayUse::Listed {
            let rules = self.address_rules.borrow().clone();
            rules.read(url).map_err(refused_address)?;
            options.only_global = !rules.private;
        }
        let access = Access { is_private: true, ..Access::new(options) };
        let purpose = if usage == RelayUse::Probe { Purpose::Command } else { Purpose::Stream };
        let connected = self.relays.get(url).connect(&access, purpose, &self.tasks).await;
        connected.map_err(|unavailable| unreachable(&unavailable.error))
    }
}

impl MailRelays for MailConnector {
    fn connect<'a>(
        &'a self,
        url: &'a str,
        usage: RelayUse,
    ) -> BoxFuture<'a, Result<Arc<dyn MailConnection>, RelayError>> {
        Box::pin(
            async move { Ok(Arc::new(self.open(url, usage).await?) as Arc<dyn MailConnection>) },
        )
    }

    fn end_backoff(&self, url: &str) {
        self.relays.get(url).network_changed();
    }
}

fn refused(text: &str) -> RelayError {
    RelayError::Refused(text.replace(AUTH_DISABLED, "mail never authenticates"))
}

fn refused_address(refusal: AddressRefusal) -> RelayError {
    let setting = match refusal {
        AddressRefusal::Private | AddressRefusal::Port => " (outbox.allow_private_relays)",
        AddressRefusal::Onion => " (outbox.allow_onion_relays)",
        _ => "",
    };
    RelayError::Unreachable(format!("not contacted: {}{setting}", refusal.label()))
}

fn unreachable(error: &RelayClientError) -> RelayError {
    RelayError::Unreachable(error.to_string())
}

impl MailConnection for Connection {
    fn fetch<'a>(&'a self, filter: &'a Filter) -> BoxFuture<'a, Result<Vec<Event>, RelayError>> {
        Box::pin(async move {
            let (mut events, mut ids) = (Vec::new(), HashSet::new());
            let mut filter = filter.clone();
            loop {
                let earlier = events.len();
                let pages = pages(&filter, self.limits().events);
                if pages.is_empty() {
                    return Ok(events);
                }

                let fetch = Connection::fetch(self, &pages, Priority::Owner).for_each(|event| {
                    if event.json().len() <= MAX_SLOT_EVENT_BYTES && ids.insert(event.id) {
                        events.push(event);
                    }
                });
                match fetch.await.map_err(|error| unreachable(&error))? {
                    // Replaced versions count in the relay's limit, and may have displaced other slots.
                    Answer::Complete { .. }
                        if has_replaced_version(&events[earlier..])
                            && remove_found(&mut filter, &events) => {}
                    Answer::Complete { .. } => return Ok(events),
                    // A letter may be longer than the relay's read budget.
                    Answer::Partial(RequestFailure::Cut) if remove_found(&mut filter, &events) => {}
                    Answer::Partial(cause) | Answer::Refused(cause) => {
                        return Err(refused(&cause.to_string()));
                    }
                }
            }
        })
    }

    fn send<'a>(
        &'a self,
        event: Arc<Event>,
        last_check: LastCheck<'a>,
    ) -> BoxFuture<'a, Result<bool, RelayError>> {
        Box::pin(async move {
            match self.send_mail(&event, last_check).await {
                SendResult::Accepted { .. } | SendResult::Superseded => Ok(true),
                SendResult::Withheld(_) => Ok(false),
                SendResult::Later { cause: Delay::RateLimited, text, retry_after } => {
                    Err(RelayError::RateLimited(text, retry_after.as_secs() + 1))
                }
                SendResult::Later { text, .. } | SendResult::Refused { text, .. } => {
                    Err(refused(&text))
                }
            }
        })
    }

    fn subscribe(&self, filter: Filter) -> BoxFuture<'_, BoxStream<'static, Event>> {
        Box::pin(async move {
            match Connection::subscribe(self, vec![filter]).await {
                Ok(subscription) => stream::unfold(subscription, next_event).boxed(),
                Err(_) => stream::empty().boxed(),
            }
        })
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        Connection::closed(self).map(|why| drop(self.end(why))).boxed()
    }
}

async fn next_event(mut subscription: Subscription) -> Option<(Event, Subscription)> {
    loop {
        match subscription.next().await? {
            Reply::Event(event) => return Some((event, subscription)),
            Reply::Eose { .. } => {}
            Reply::Refused(_) => return None,
        }
    }
}

/// Cuts a filter so that no part selects more slots than the relay returns for one.
fn pages(filter: &Filter, max_events: Option<u64>) -> Vec<Filter> {
    let [(letter, slots)] = filter.tags.as_slice() else { return vec![filter.clone()] };
    let size = max_events.and_then(|max| usize::try_from(max).ok()).unwrap_or(usize::MAX);

    // A filter with several boxes selects one slot of each.
    if let Some(authors) = filter.authors.as_ref().filter(|authors| authors.len() > 1) {
        let page = |part: &[PublicKey]| Filter { authors: Some(part.to_vec()), ..filter.clone() };
        return authors.chunks(size.max(1)).map(page).collect();
    }

    let page =
        |slots: &[String]| Filter { tags: vec![(*letter, slots.to_vec())], ..filter.clone() };
    slots.chunks(size.max(1)).map(page).collect()
}

fn has_replaced_version(events: &[Event]) -> bool {
    let mut addresses = HashSet::new();
    events.iter().any(|event| !addresses.insert((event.pubkey, event.identifier())))
}

/// Takes what these events answer out of a filter: slots of one box, or boxes whose heads it selects. Returns whether
/// it had any of them.
fn remove_found(filter: &mut Filter, events: &[Event]) -> bool {
    let [(_, slots)] = filter.tags.as_mut_slice() else { return false };
    let is_found = |author: Option<PublicKey>, slot: &str| {
        let is_of_box = |event: &&Event| author.is_none_or(|author| event.pubkey == author);
        events.iter().filter(is_of_box).any(|event| event.identifier() == Some(slot))
    };

    // The head of one box says nothing of the others, which may have a removal.
    if let Some(authors) = filter.authors.as_mut().filter(|authors| authors.len() > 1) {
        let count = authors.len();
        authors.retain(|author| !slots.iter().all(|slot| is_found(Some(*author), slot)));
        if authors.is_empty() {
            slots.clear();
        }
        return authors.len() < count;
    }

    let count = slots.len();
    slots.retain(|slot| !is_found(None, slot));
    slots.len() < count
}
