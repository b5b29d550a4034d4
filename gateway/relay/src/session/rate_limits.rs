//! Applies rate limits to a session's messages, and answers those that exceed them.

use nostr_gateway_pipeline::{QueryClient, event::refusals::Cause};
use nostr_gateway_protocol::{
    Reason,
    client_message::{self, ClientMessage, MessageError},
};

use super::{Session, SessionEnd};
use crate::rate_limits::{ClientRateLimits, RateLimited};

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
        let message = client_message::parse(text, self.relay.config.max_filters);
        match &message {
            Ok(ClientMessage::Event(event)) => {
                self.record_refusal(event, Cause::Limit, &limited.reason)
            }
            Ok(_) => {}
            Err(error) => self.record_malformed(text, error),
        }
        let reason = self.refuse_or_close(limited)?;
        match message {
            close @ Ok(ClientMessage::Close { .. } | ClientMessage::NegClose { .. }) => {
                self.handle_message(close).await
            }
            _ => self.refuse(MessageError::naming(text, reason)).await,
        }
    }

    /// The limit on ids, authors, kinds and tag values in the open queries of this connection, and its setting.
    pub(super) fn max_filter_values(&self) -> (usize, &'static str) {
        let config = &self.relay.config;
        match self.viewer.load().client() {
            Some(QueryClient::Address(_)) => {
                (config.max_filter_values_remote, "relay.max_filter_values_remote")
            }
            _ => (config.max_filter_values, "relay.max_filter_values"),
        }
    }

    /// Counts a refusal. Returns its reason, or ends the session if there were too many.
    pub(super) fn refuse_or_close(&self, limited: RateLimited) -> Result<Reason, SessionEnd> {
        self.relay.count_limited("messages");
        if limited.flooding { Err(SessionEnd::Flooding) } else { Ok(limited.reason) }
    }
}
