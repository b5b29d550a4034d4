//! Ends a session: answers the events in flight, and tells the client the reason.

use std::{future::poll_fn, task::Poll, time::Duration};

use futures_util::{FutureExt, StreamExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    Scope, Visit,
    event::refusals::{Cause, Grounds},
    rights::CloseCause,
};
use nostr_gateway_protocol::{
    Reason,
    client_message::{self, MessageError},
};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use super::{Session, phone::OWNERS_ONLY};
use crate::frame_writer::ClientGone;

/// How long to wait for events in flight when a session ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What closes a connection besides a change of rights, which its viewer reports. Most connections have none.
#[derive(Default)]
pub(crate) struct Closers(Vec<BoxFuture<'static, CloseCause>>);

impl Closers {
    pub fn add(&mut self, when: impl Future<Output = ()> + Send + 'static, cause: CloseCause) {
        self.0.push(when.map(move |()| cause).boxed());
    }

    /// Keeps the visit of a public topic until the gateway leaves that topic.
    pub fn add_visit(&mut self, visit: Visit) {
        self.add(async move { visit.left().await }, CloseCause::TopicLeft);
    }

    /// Completes with the first of them. The session must end then.
    pub(super) fn next(&mut self) -> impl Future<Output = CloseCause> {
        poll_fn(|context| {
            let mut polled = self.0.iter_mut().map(|closer| closer.poll_unpin(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
    }
}

/// Why a session ends.
pub(super) enum SessionEnd {
    /// The client closed the connection, or it broke.
    Left,
    /// The client does not read, or writing to it failed.
    Gone,
    Stopping,
    Closed(CloseCause),
    TooLong,
    Idle,
    Protocol,
    /// A text message that is not UTF-8.
    Text,
    /// The client keeps exceeding its rate limits.
    Flooding,
}

impl From<ClientGone> for SessionEnd {
    fn from(_: ClientGone) -> Self {
        Self::Gone
    }
}

impl Session {
    fn text_of(&self, cause: CloseCause) -> &'static str {
        match cause {
            CloseCause::Blocked => "your address is blocked",
            CloseCause::NotOwner => OWNERS_ONLY,
            CloseCause::Revoked
                if self.viewer.load().site().is_some() && self.scope != Scope::All =>
            {
                "this site may no longer use this topic"
            }
            CloseCause::Revoked | CloseCause::Narrowed => "this client may no longer read here",
            CloseCause::TopicLeft => "the gateway has left this topic",
            CloseCause::SignedOut => "signed out",
            CloseCause::PhoneOff => "the gateway no longer serves phones",
        }
    }

    /// Answers the events in flight, then ends the connection.
    pub(super) async fn finish(&mut self, end: SessionEnd) {
        // Published events are processed to the end, even if the client has already left.
        let ended = async {
            while let Some(done) = self.in_flight.next().await {
                if !matches!(end, SessionEnd::Left | SessionEnd::Gone)
                    && self.done(done).await.is_err()
                {
                    break;
                }
            }
        };
        // With a timeout, because the store may be stuck.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, ended).await;
        let farewell = match end {
            // Writing has already failed or timed out.
            SessionEnd::Gone => None,
            // Sends what is pending, including the reply to the client's Close frame (RFC 6455 §5.5.1).
            // Errors do not matter, because the client may have left.
            SessionEnd::Left => {
                let _ = self.out.flush().await;
                None
            }
            // The client should come back, as after our restart or its own sleep. applesauce takes any Close frame
            // as final, whatever its code, and subscribes again only after a connection that broke.
            SessionEnd::Stopping | SessionEnd::Idle | SessionEnd::Closed(CloseCause::Narrowed) => {
                self.out.disconnect().await;
                None
            }
            SessionEnd::Closed(cause) => {
                let why = self.text_of(cause);
                // Many clients show notices, but not close reasons.
                let _ = self.send(client_message::notice(why)).await;
                Some((CloseCode::Away, why))
            }
            SessionEnd::TooLong => {
                let max = self.relay.config.max_message_bytes;
                let reason = Reason::invalid(format!(
                    "message larger than {max} bytes (relay.max_message_bytes)"
                ));
                let excerpt = self.out.socket.get_mut().skip_oversized().await;
                let error = MessageError::naming(&excerpt, reason.clone());
                self.record_unparsed(&excerpt, &error, Grounds::unverified(Cause::Limit, reason));
                // If this fails, the close frame still gives the reason.
                let _ = self.refuse(error).await;
                Some((CloseCode::Size, "the message is too long"))
            }
            SessionEnd::Text => Some((CloseCode::Invalid, "text messages are UTF-8")),
            SessionEnd::Flooding => {
                Some((CloseCode::Policy, "rate-limited: far too many messages"))
            }
            SessionEnd::Protocol => Some((CloseCode::Protocol, "websocket protocol error")),
        };
        if let Some((code, reason)) = farewell {
            self.out.close(code, reason).await;
            self.out.linger().await;
        }
    }
}
