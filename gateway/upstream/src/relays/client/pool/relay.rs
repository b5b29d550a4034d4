//! Publishes events and sends requests on a connection of the pool, like a `RelayClient`.

use std::{future::ready, sync::Arc, time::Duration};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use nostr_gateway_protocol::{Event, Filter};
use nostr_sdk::{
    JsonUtil, Relay,
    pool::relay::{Error, ReqExitPolicy},
};

use super::transport::{self, CLOSED_PREFIX, Observer};
use crate::relays::client::{Ack, Item, Notice, RelayClientError, sanitize::sanitize};

/// How long nostr-sdk waits for an OK.
const OK_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than any caller waits, because nostr-sdk ends its stream after that as it does after an EOSE.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(180);

pub struct PooledRelay {
    pub(super) relay: Relay,
    pub(super) observer: Arc<Observer>,
}

impl PooledRelay {
    /// Publishes an event and waits for the relay's OK.
    ///
    /// # Errors
    /// When there is no answer in time, or the connection has ended.
    pub async fn publish(&self, event: &Event) -> Result<Ack, RelayClientError> {
        let refused = |message: String| Ack { accepted: false, message };
        let converted = match transport::to_sdk(event) {
            Ok(converted) => converted,
            Err(error) => return Ok(refused(format!("invalid: not sent: {error}"))),
        };
        match self.relay.send_event(&converted).await {
            Ok(_) => Ok(Ack { accepted: true, message: String::new() }),
            Err(Error::RelayMessage(message)) => Ok(refused(message)),
            Err(Error::Timeout) => Err(RelayClientError::Unanswered(OK_TIMEOUT)),
            Err(error) => Err(self.failure(&error)),
        }
    }

    /// Requests stored events. The stream ends without an EOSE if the connection does.
    ///
    /// # Errors
    /// When the connection has ended.
    pub async fn request(
        &self,
        filters: &[Filter],
    ) -> Result<BoxStream<'static, Item>, RelayClientError> {
        let mut converted = Vec::new();
        for filter in filters {
            let json = serde_json::to_string(filter).unwrap_or_default();
            converted
                .push(nostr_sdk::Filter::from_json(json).map_err(|error| self.failure(&error))?);
        }
        let relay = self.relay.clone();
        let observer = self.observer.clone();
        let earlier_notices = observer.notices();
        let opening =
            self.relay.stream_events(converted, REQUEST_TIMEOUT, ReqExitPolicy::ExitOnEOSE);
        let events = opening.await.map_err(|error| self.failure(&error))?;
        let items = events.filter_map(|event| ready(item(event)));
        let end = stream::once(async move {
            let text = observer.notice_after(earlier_notices);
            let notice = text.map(|text| Notice { text, is_for_one_request: true });
            relay.is_connected().then_some(Item::Eose { complete: false, notice })
        });
        Ok(items.chain(end.filter_map(ready)).boxed())
    }

    /// Why the connection has ended, if it has.
    pub fn end_reason(&self) -> Option<RelayClientError> {
        self.observer.end_reason()
    }

    /// Waits until the connection has ended, and returns why.
    pub async fn closed(&self) -> RelayClientError {
        self.observer.ended().await
    }

    pub fn close(&self) {
        self.observer.end(RelayClientError::ClosedHere);
        self.relay.disconnect();
    }

    /// Ends the connection after an error of nostr-sdk, unless it has ended already. Returns why it has.
    fn failure(&self, error: &dyn ToString) -> RelayClientError {
        let why = RelayClientError::Ended(sanitize(&error.to_string()));
        self.observer.end(why.clone());
        self.end_reason().unwrap_or(why)
    }
}

fn item(event: Result<nostr_sdk::Event, Error>) -> Option<Item> {
    match event {
        Ok(event) => Event::parse(&event.as_json()).ok().map(Item::Event),
        Err(Error::RelayMessage(text)) => {
            Some(Item::Closed(text.strip_prefix(CLOSED_PREFIX).unwrap_or(&text).to_owned()))
        }
        Err(error) => Some(Item::Closed(format!("error: {error}"))),
    }
}
