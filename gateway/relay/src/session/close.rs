//! Ends a session: answers the events in flight, and tells the client the reason.

use std::time::Duration;

use futures_util::StreamExt;
use nostr_gateway_pipeline::refusals::{Cause, Grounds};
use nostr_gateway_protocol::{
    Reason,
    client_message::{self, MessageError},
};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use super::{Session, phone::OWNERS_ONLY};
use crate::frame_writer::ClientGone;

/// How long to wait for events in flight when a session ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

const TOPIC_LEFT: &str = "the gateway has left this topic";
const DISALLOWED: &str = "this site may no longer use this topic";
const PHONE_OFF: &str = "the gateway no longer serves phones";

/// Why a session ends.
pub(super) enum SessionEnd {
    /// The client closed the connection, or it broke.
    Left,
    /// The client does not read, or writing to it failed.
    Gone,
    Stopping,
    /// The gateway left the topic of the connection's URL.
    TopicLeft,
    /// The operator no longer lets this web site use that topic.
    Disallowed,
    /// On the port for phones: no owner has authenticated, or the key is no longer an owner's.
    NotOwner,
    /// That port was closed.
    PhoneOff,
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
            // The page's session also stops when it is signed out. The page reconnects after any end.
            SessionEnd::Stopping if self.app.is_own_page => {
                Some((CloseCode::Away, "signed out, or the gateway is shutting down"))
            }
            // The client should come back, after our restart or its own sleep. applesauce takes any Close frame
            // as final, whatever its code, and subscribes again only after a connection that broke.
            SessionEnd::Stopping | SessionEnd::Idle => {
                self.out.disconnect().await;
                None
            }
            SessionEnd::TopicLeft
            | SessionEnd::Disallowed
            | SessionEnd::NotOwner
            | SessionEnd::PhoneOff => {
                let why = match end {
                    SessionEnd::TopicLeft => TOPIC_LEFT,
                    SessionEnd::Disallowed => DISALLOWED,
                    SessionEnd::NotOwner => OWNERS_ONLY,
                    _ => PHONE_OFF,
                };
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
