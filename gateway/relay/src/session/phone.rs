//! Sessions on the port for phones. Nothing is served until an owner has authenticated (NIP-42); from then on
//! the session is like that of a local client. A guest gets only the topic of the URL.
//!
//! Messages that arrive before AUTH wait briefly, because some clients (Damus) publish as soon as they
//! connect, and give up after any `OK false`.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use nostr_gateway_pipeline::{
    Scope,
    event::refusals::Cause,
    rights::{CloseCause, Right, RightState},
};
use nostr_gateway_protocol::{
    Event, Prefix, PublicKey, Reason,
    client_message::{self, ClientMessage, MessageError},
};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_tungstenite::tungstenite::{Message, Utf8Bytes};

use super::{Authenticated, ClientInfo, CompletedTask, Session, SessionEnd, open};
use crate::{Relay, client_stream::ClientStream, metered_stream::Metered};

/// Other clients authenticate only after `auth-required:`, and nostr-tools waits 4.4 seconds for an answer.
const PENDING_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_PENDING_MESSAGES: usize = 500;
/// Leaves time to confirm in a signer app.
const AUTH_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) const OWNERS_ONLY: &str = "this address serves only the owners of the gateway";
const UNCONFIRMED: &str =
    "the gateway was restored; its operator must confirm this key (`nostr-gateway access list`)";

/// Serves one connection until the client leaves, the gateway stops, or the port is closed.
pub(crate) async fn run_for_owner(
    stream: Box<Metered<ClientStream>>,
    client: Box<ClientInfo>,
    relay: Arc<Relay>,
) {
    let mut session = open(stream, client, relay).await;
    let viewer = session.viewer.clone();
    let mut closers = std::mem::take(&mut session.closers);
    let admitted = tokio::select! {
        admitted = session.admit() => admitted,
        () = sleep(AUTH_TIMEOUT) => Err(SessionEnd::Closed(CloseCause::NotOwner)),
        () = viewer.token().cancelled() => {
            Err(viewer.close_cause().map_or(SessionEnd::Stopping, SessionEnd::Closed))
        }
        cause = closers.next() => Err(SessionEnd::Closed(cause)),
    };
    session.closers = closers;

    let end = match admitted {
        Ok(pending) => session.serve_admitted(pending).await,
        Err(end) => {
            // An AUTH in flight must not take effect.
            session.in_flight.clear();
            end
        }
    };
    session.finish(end).await;
    tracing::debug!("disconnected");
}

impl Session {
    /// The answer to an AUTH with a key that this port does not serve.
    pub(super) fn refusal_of_phone(&self, key: &PublicKey) -> Reason {
        let state = self.relay.rights.snapshot().state(&Right::Owner(*key));
        Reason::restricted(if state == Some(RightState::Unconfirmed) {
            UNCONFIRMED
        } else {
            OWNERS_ONLY
        })
    }

    /// Waits for the AUTH of an owner or a guest, and returns the messages that arrived before it. These are refused
    /// if it does not follow in time.
    async fn admit(&mut self) -> Result<Vec<Utf8Bytes>, SessionEnd> {
        self.challenge().await?;
        let mut refusal = Reason::new(Prefix::AuthRequired, OWNERS_ONLY);
        let mut pending: Vec<Utf8Bytes> = Vec::new();
        // Set by the first pending message. Once it has passed, messages are refused at once.
        let mut deadline: Option<Instant> = None;
        loop {
            self.out.flush().await?;
            let next = self.out.socket.next();
            let received = match deadline.filter(|_| !pending.is_empty()) {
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
                    self.refuse_pending(&mut pending, &refusal).await?;
                    continue;
                }
            };
            if self.exceeds_rate(text.len()).is_some() {
                return Err(SessionEnd::Flooding);
            }
            let message = client_message::parse(&text, self.relay.config.max_filters);
            if let Ok(ClientMessage::Auth(event)) = message {
                // A client with several accounts may send the owner's AUTH after the others.
                self.authenticate_phone(*event, &mut refusal).await?;
                if self.viewer.load().is_served() {
                    return Ok(pending);
                }
                continue;
            }
            deadline.get_or_insert_with(|| Instant::now() + PENDING_TIMEOUT);
            pending.push(text);
            let bytes: usize = pending.iter().map(|text| text.len()).sum();
            if pending.len() > MAX_PENDING_MESSAGES || bytes > self.relay.config.max_message_bytes {
                self.refuse_pending(&mut pending, &refusal).await?;
            }
        }
    }

    /// Answers an AUTH. The signature is checked first, so that the answer does not tell who the owners are.
    /// A stranger's key changes `refusal`, and is not added to the connection.
    async fn authenticate_phone(
        &mut self,
        event: Event,
        refusal: &mut Reason,
    ) -> Result<(), SessionEnd> {
        // On a phone, a loopback URL names another relay there, which could pass the challenge on.
        let names_this_relay = event.tag_values("relay").any(|url| {
            self.viewer.load().urls().contains(url)
                || self.relay.own_urls.contains_from_elsewhere(url)
        });
        if !names_this_relay {
            let why = "the relay tag does not name this relay (`nostr-gateway phone status`)";
            let key = Err(Reason::invalid(why));
            self.authenticated(Authenticated { id: event.id, key }).await?;
            return Ok(());
        }
        self.authenticate(event).await?;
        let Some(CompletedTask::Authenticated(Authenticated { id, key })) =
            self.in_flight.next().await
        else {
            return Ok(());
        };

        if let Ok(key) = &key {
            *refusal = self.refusal_of_phone(key);
        }
        self.authenticated(Authenticated { id, key }).await
    }

    async fn refuse_pending(
        &mut self,
        pending: &mut Vec<Utf8Bytes>,
        reason: &Reason,
    ) -> Result<(), SessionEnd> {
        for text in std::mem::take(pending) {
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

    async fn serve_admitted(&mut self, pending: Vec<Utf8Bytes>) -> SessionEnd {
        // Web pages keep their limits, as on this machine.
        if self.viewer.load().is_trusted() {
            self.rates = None;
        }
        self.enter_topic().await;
        for text in pending {
            if let Err(end) = self.receive(Some(Ok(Message::Text(text)))).await {
                return end;
            }
        }
        self.serve().await
    }

    /// Looks up the topic of the URL, as the other ports do before the upgrade.
    async fn enter_topic(&mut self) {
        let Scope::Topic(name) = self.scope.clone() else { return };
        let (relay, viewer) = (self.relay.clone(), self.viewer.load_full());
        let is_private = relay.private.contains(&name);
        if is_private {
            self.is_unjoined =
                !viewer.may_read_topic(&name) && !relay.rights.snapshot().has_readers(&name);
        } else {
            let may_join = viewer.is_trusted() && !relay.topics.contains(name.as_str());
            if let Some(handler) = relay.visit_handler.clone().filter(|_| may_join)
                && let Err(why) = handler.visit(name.clone()).await
            {
                tracing::debug!(%why, "cannot join the topic of the URL");
            }
            match relay.topics.enter(&name) {
                Some(visit) => return self.closers.add_visit(visit),
                None => self.is_unjoined = true,
            }
        }
        if let Some(site) = viewer.site()
            && !viewer.may_read_topic(&name)
        {
            relay.site_requests.record(site, &name, is_private);
        }
    }
}
