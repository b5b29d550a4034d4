//! Applies rate limits to a session's messages, and answers those that exceed them.

use super::{Session, SessionEnd};
use crate::{
    protocol::{
        Reason,
        client_message::{self, ClientMessage},
    },
    relay::rate_limits::{ClientRateLimits, RateLimited},
};

impl Session {
    /// Counts a message before it is parsed, with its size on the wire.
    pub(super) fn exceeds_rate(&mut self, bytes: usize) -> Option<RateLimited> {
        let bytes = self.out.socket.get_mut().account(bytes);
        self.message_rates()?.message(bytes).err()
    }

    /// The limits on messages and events. Authenticated owners have none.
    pub(super) fn message_rates(&self) -> Option<&ClientRateLimits> {
        let is_owner =
            || self.viewer.load().keys().iter().any(|key| self.relay.owners.contains(key));
        self.rates.as_deref().filter(|_| !is_owner())
    }

    /// Refuses a message with the matching answer: OK, CLOSED or NEG-ERR, otherwise NOTICE (NIP-01).
    /// Requests that only close something are still carried out.
    pub(super) async fn refuse_for_rate(
        &mut self,
        text: &str,
        limited: RateLimited,
    ) -> Result<(), SessionEnd> {
        let reason: &Reason = &self.refuse_or_close(limited)?;
        let answer = match client_message::parse(text, self.relay.config.max_filters) {
            Ok(ClientMessage::Event(event) | ClientMessage::Auth(event)) => {
                client_message::ok(&event.id, false, &reason.to_string())
            }
            Ok(ClientMessage::Req { subscription, .. }) => {
                // CLOSED also ends a subscription that was open under this id.
                self.close_subscription(&subscription.as_str().into());
                client_message::closed(&subscription, reason)
            }
            Ok(ClientMessage::Count { subscription, .. }) => {
                client_message::closed(&subscription, reason)
            }
            Ok(
                ClientMessage::NegOpen { subscription, .. }
                | ClientMessage::NegMessage { subscription, .. },
            ) => {
                self.close_negentropy(&subscription.as_str().into());
                client_message::neg_error(&subscription, reason)
            }
            Ok(ClientMessage::Close { subscription }) => {
                self.close_subscription(&subscription.into());
                return Ok(());
            }
            Ok(ClientMessage::NegClose { subscription }) => {
                self.close_negentropy(&subscription.into());
                return Ok(());
            }
            Err(_) => client_message::notice(&reason.to_string()),
        };
        self.send(answer).await
    }

    /// Counts a refusal. Returns its reason, or ends the session if there were too many.
    pub(super) fn refuse_or_close(&self, limited: RateLimited) -> Result<Reason, SessionEnd> {
        self.relay.count_limited("messages");
        if limited.flooding { Err(SessionEnd::Flooding) } else { Ok(limited.reason) }
    }
}
