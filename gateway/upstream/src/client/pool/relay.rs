//! Publishes events and runs small queries on a connection of the pool.

use std::{sync::Arc, time::Duration};

use futures_util::StreamExt;
use nostr_gateway_protocol::{Event, Filter};
use nostr_sdk::{
    JsonUtil, Relay,
    pool::{
        relay::{Error, ReqExitPolicy},
        transport::error::TransportError,
    },
};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{LostEvents, Slot, transport};
use crate::{
    client::{Ack, RelayClientError, RemoteLimits, sanitize::sanitize},
    losses::{ENDS_CONNECTION, LARGE_EVENT_BYTES},
};

/// How long nostr-sdk waits for an OK. Queries get the same time.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Events in the answer to one query.
const MAX_EVENTS: usize = 500;

/// A connection to a relay. The pool keeps it open while this exists.
pub struct PooledRelay {
    pub(super) relay: Relay,
    pub(super) limits: RemoteLimits,
    pub(super) losses: Arc<Mutex<LostEvents>>,
    pub(super) _slot: Arc<Slot>,
}

impl PooledRelay {
    /// The limits that the relay announces.
    pub fn limits(&self) -> &RemoteLimits {
        &self.limits
    }

    /// A key that sorts events last if the relay may close the connection on them.
    pub fn send_order(&self, event: &Event) -> (bool, usize) {
        (self.losses.lock().contains(event.id), event.json().len().max(LARGE_EVENT_BYTES))
    }

    /// Publishes an event and waits for the relay's OK. An event that the relay's NIP-11 document rules out is
    /// not sent, but returned as not accepted. So is one that has ended the connection repeatedly.
    ///
    /// # Errors
    /// When there is no answer in time, or the connection has ended.
    pub async fn publish(&self, event: &Event) -> Result<Ack, RelayClientError> {
        let refused = |message: String| Ack { accepted: false, message };
        if let Some(message) = self.limits.refusal(event) {
            return Ok(refused(message));
        }
        let converted_event = match transport::to_sdk(event) {
            Ok(converted_event) => converted_event,
            Err(error) => return Ok(refused(format!("invalid: not sent: {error}"))),
        };
        // nostr-sdk would queue the event, and wait in vain.
        if !self.relay.is_connected() {
            return Err(converted(Error::NotConnected));
        }
        let result = self.relay.send_event(&converted_event).await;
        let len = event.json().len();
        let mut losses = self.losses.lock();
        let ack = match result {
            Ok(_) => Ack { accepted: true, message: String::new() },
            Err(Error::RelayMessage(message)) => refused(message),
            Err(Error::NotConnected) if losses.record_loss(event.id, len) => {
                return Ok(refused(format!("{ENDS_CONNECTION} ({len} bytes)")));
            }
            Err(error) => return Err(converted(error)),
        };
        losses.record_answer(event.id);
        Ok(ack)
    }

    /// Adds the stored events that match to `found`, unverified. Returns whether the answer was complete.
    pub async fn query(&self, filter: &Filter, found: &mut Vec<Event>) -> bool {
        let json = serde_json::to_string(filter).unwrap_or_default();
        let Ok(filter) = nostr_sdk::Filter::from_json(json) else { return false };
        // The stream of nostr-sdk ends alike with EOSE, its own timeout and the end of the connection.
        let opening =
            self.relay.stream_events(filter, ANSWER_TIMEOUT * 2, ReqExitPolicy::ExitOnEOSE);
        let Ok(mut events) = opening.await else { return false };
        let reading = async {
            for _ in 0..MAX_EVENTS {
                match events.next().await {
                    Some(Ok(event)) => found.extend(Event::parse(&event.as_json()).ok()),
                    Some(Err(_)) => break,
                    None => return self.relay.is_connected(),
                }
            }
            false
        };
        timeout(ANSWER_TIMEOUT, reading).await.unwrap_or(false)
    }
}

/// Converts an error of nostr-sdk. Those of our connector come back as they were.
pub(super) fn converted(error: Error) -> RelayClientError {
    match error {
        Error::Transport(TransportError::Backend(cause)) => {
            match cause.downcast::<RelayClientError>() {
                Ok(error) => *error,
                Err(other) => RelayClientError::Ended(sanitize(&other.to_string())),
            }
        }
        Error::Timeout => RelayClientError::Unanswered(ANSWER_TIMEOUT),
        Error::NotConnected => RelayClientError::Ended("the connection ended".to_owned()),
        other => RelayClientError::Ended(sanitize(&other.to_string())),
    }
}
