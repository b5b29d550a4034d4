//! Sessions on the port for phones. Nothing is served until an owner has authenticated (NIP-42); from then on
//! the session is like that of a local client. A guest gets only the topic of the URL.
//!
//! Messages that arrive before AUTH are held briefly, because some clients (Damus) publish as soon as they
//! connect, and give up after any `OK false`.

use std::{pin::pin, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt};
use nostr_gateway_pipeline::{Scope, refusals::Cause};
use nostr_gateway_protocol::{
    Event, Prefix, PublicKey, Reason,
    client_message::{self, ClientMessage, MessageError},
};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};
use tokio_util::sync::CancellationToken;

use super::{Authenticated, ClientInfo, CompletedTask, Session, SessionEnd, open};
use crate::{Relay, client_stream::ClientStream, metered_stream::Metered};

/// Other clients authenticate only after `auth-required:`, and nostr-tools waits 4.4 seconds for an answer.
const HOLD_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_HELD_MESSAGES: usize = 500;
/// Leaves time to confirm in a signer app.
const AUTH_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) const OWNERS_ONLY: &str = "this address serves only the owners of the gateway";
const UNCONFIRMED: &str =
    "the gateway was restored; its operator must confirm this key (`nostr-gateway access list`)";

/// An owner, and the messages that arrived before their AUTH.
struct Admitted {
    owner: PublicKey,
    held: Vec<Utf8Bytes>,
}

/// Serves one connection until the client leaves, the gateway stops, or the port is switched `off`.
pub(crate) async fn run_for_owner(
    stream: Box<Metered<ClientStream>>,
    client: Box<ClientInfo>,
    relay: Arc<Relay>,
    shutdown: CancellationToken,
    off: CancellationToken,
) {
    let mut session = open(stream, client, relay).await;
    let admitted = tokio::select! {
        admitted = session.admit() => admitted,
        () = sleep(AUTH_TIMEOUT) => Err(SessionEnd::NotOwner),
        () = shutdown.cancelled() => Err(SessionEnd::Stopping),
        () = off.cancelled() => Err(SessionEnd::PhoneOff),
    };
    let end = match admitted {
        Ok(admitted) => session.serve_owner(admitted, &shutdown, &off).await,
        Err(end) => {
            // An AUTH in flight must not take effect.
            session.in_flight.clear();
            end
        }
    };
    session.finish(end).await;
    tracing::debug!("disconnected");
}

impl Relay {
    /// Whether this key is an owner's, and does not wait for a confirmation after a restore.
    pub(crate) fn serves_phone_of(&self, key: &PublicKey) -> bool {
        self.owners.contains(key) && !self.private.is_unconfirmed_owner(key)
    }
}

impl Session {
    /// Waits for the AUTH of an owner. Other messages are held, and refused if it does not follow in time.
    async fn admit(&mut self) -> Result<Admitted, SessionEnd> {
        self.challenge().await?;
        let mut refusal = Reason::new(Prefix::AuthRequired, OWNERS_ONLY);
        let mut held: Vec<Utf8Bytes> = Vec::new();
        // Set by the first held message. Once it has passed, messages are refused at once.
        let mut deadline: Option<Instant> = None;
        loop {
            self.out.flush().await?;
            let next = self.out.socket.next();
            let received = match deadline.filter(|_| !held.is_empty()) {
                Some(deadline) => timeout_at(deadline, next).await.ok(),
                None => Some(next.await),
            };
            let text = match received {
                Some(Some(Ok(Message::Text(text)))) => text,
                // Pings, errors and the end of the connection.
                Some(other) => {
                    self.receive(other).await?;
                    continue;
                }
                None => {
                    self.refuse_held(&mut held, &refusal).await?;
                    continue;
                }
            };
            if self.exceeds_rate(text.len()).is_some() {
                return Err(SessionEnd::Flooding);
            }
            let message = client_message::parse(&text, self.relay.config.max_filters);
            if let Ok(ClientMessage::Auth(event)) = message {
                // A client with several accounts may send the owner's AUTH after the others.
                if let Some(owner) = self.authenticate_owner(*event, &mut refusal).await? {
                    return Ok(Admitted { owner, held });
                }
                continue;
            }
            deadline.get_or_insert_with(|| Instant::now() + HOLD_TIMEOUT);
            held.push(text);
            let bytes: usize = held.iter().map(|text| text.len()).sum();
            if held.len() > MAX_HELD_MESSAGES || bytes > self.relay.config.max_message_bytes {
                self.refuse_held(&mut held, &refusal).await?;
            }
        }
    }

    /// Answers an AUTH. The signature is checked first, so that the answer does not tell who the owners are.
    /// A stranger's key changes `refusal`, and is not added to the connection.
    async fn authenticate_owner(
        &mut self,
        event: Event,
        refusal: &mut Reason,
    ) -> Result<Option<PublicKey>, SessionEnd> {
        // On a phone, a loopback URL names another relay there, which could pass the challenge on.
        let names_this_relay = event.tag_values("relay").any(|url| {
            self.viewer.load().urls().contains(url)
                || self.relay.own_urls.contains_from_elsewhere(url)
        });
        if !names_this_relay {
            let why = "the relay tag does not name this relay (`nostr-gateway phone status`)";
            let key = Err(Reason::invalid(why));
            self.authenticated(Authenticated { id: event.id, key }).await?;
            return Ok(None);
        }
        self.authenticate(event).await?;
        let Some(CompletedTask::Authenticated(Authenticated { id, mut key })) =
            self.in_flight.next().await
        else {
            return Ok(None);
        };
        let other = key.as_ref().ok().filter(|key| !self.relay.serves_phone_of(key));
        if other.is_some_and(|key| self.is_guest(key)) {
            self.viewer.make_visitor();
        } else if let Some(other) = other {
            let is_unconfirmed = self.relay.owners.contains(other);
            *refusal = Reason::restricted(if is_unconfirmed { UNCONFIRMED } else { OWNERS_ONLY });
            key = Err(refusal.clone());
        }
        let owner = key.as_ref().ok().copied();
        self.authenticated(Authenticated { id, key }).await?;
        Ok(owner)
    }

    async fn refuse_held(
        &mut self,
        held: &mut Vec<Utf8Bytes>,
        reason: &Reason,
    ) -> Result<(), SessionEnd> {
        for text in std::mem::take(held) {
            match client_message::parse(&text, self.relay.config.max_filters) {
                Ok(ClientMessage::Close { .. } | ClientMessage::NegClose { .. }) => continue,
                Ok(ClientMessage::Event(event)) => {
                    self.record_refusal(&event, Cause::Access, reason)
                }
                _ => {}
            }
            self.refuse(MessageError::naming(&text, reason.clone())).await?;
        }
        Ok(())
    }

    async fn serve_owner(
        &mut self,
        Admitted { owner, held }: Admitted,
        shutdown: &CancellationToken,
        off: &CancellationToken,
    ) -> SessionEnd {
        // Web pages keep their limits, as on this machine.
        if self.viewer.load().is_trusted() {
            self.rates = None;
        }
        self.enter_topic().await;
        for text in held {
            if let Err(end) = self.receive(Some(Ok(Message::Text(text)))).await {
                return end;
            }
        }
        // `topic disallow` closes the connections of a guest.
        let (owners, is_guest) = (self.relay.owners.clone(), self.viewer.load().is_visitor());
        let removed = async move {
            let mut changes = owners.changes();
            while is_guest || owners.contains(&owner) {
                // It cannot fail, because `owners` keeps the sender.
                let _ = changes.changed().await;
            }
        };
        // The topic is left, or the site is disallowed; `serve` tells which.
        let left = match (&self.visit, &self.scope) {
            (Some(visit), _) => visit.left().boxed(),
            (None, Scope::Topic(name)) if self.viewer.load().site().is_some() => {
                self.viewer.clone().loses(name.clone()).boxed()
            }
            (None, _) => std::future::pending().boxed(),
        };
        let token = shutdown.child_token();
        let mut serving = pin!(self.serve(&token));
        let cause = tokio::select! {
            // Nothing more is served once a right has ended.
            biased;
            () = removed => SessionEnd::NotOwner,
            () = left => SessionEnd::TopicLeft,
            () = off.cancelled() => SessionEnd::PhoneOff,
            end = &mut serving => return end,
        };
        token.cancel();
        match serving.await {
            SessionEnd::Stopping => cause,
            end => end,
        }
    }

    /// Looks up the topic of the URL, as the other ports do before the upgrade.
    async fn enter_topic(&mut self) {
        let Scope::Topic(name) = self.scope.clone() else { return };
        let (relay, viewer) = (self.relay.clone(), self.viewer.load_full());
        let is_private = relay.private.contains(&name);
        if is_private {
            self.is_unjoined = !viewer.may_read_topic(&name) && !relay.private.has_readers(&name);
        } else {
            let may_join = viewer.is_trusted() && !relay.topics.contains(name.as_str());
            if let Some(handler) = relay.visit_handler.clone().filter(|_| may_join)
                && let Err(why) = handler.visit(name.clone()).await
            {
                tracing::debug!(%why, "cannot join the topic of the URL");
            }
            self.visit = relay.topics.enter(&name);
            self.is_unjoined = self.visit.is_none();
        }
        if let Some(site) = viewer.site()
            && self.visit.is_none()
            && !viewer.may_read_topic(&name)
        {
            relay.site_requests.record(site, &name, is_private);
        }
    }
}
