//! The relays of mailboxes, as private topics see them. Only sealed slots pass through here.

use std::sync::Arc;

use futures_util::{future::BoxFuture, stream::BoxStream};
use nostr_gateway_protocol::{Event, Filter, private::mailbox::RelayError};

use crate::StoreError;

/// Why a relay is contacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayUse {
    /// The operator has just named it, and waits for the result.
    Probe,
    /// The operator has named it.
    Chosen,
    /// It is on the card of another member, and must pass the address checks.
    Listed,
}

pub trait MailRelays: Send + Sync {
    /// Opens a connection that carries nothing else, and never authenticates. It ends when it is dropped.
    fn connect<'a>(
        &'a self,
        url: &'a str,
        usage: RelayUse,
    ) -> BoxFuture<'a, Result<Arc<dyn MailConnection>, RelayError>>;

    /// Lets the next attempt to connect skip the backoff, unless the relay has asked for that pause.
    fn end_backoff(&self, url: &str);
}

/// Tells right before an event is sent whether it still may be.
pub type LastCheck<'a> = BoxFuture<'a, Result<bool, StoreError>>;

pub trait MailConnection: Send + Sync {
    /// The stored slots that a filter with authors and `d` tags selects. An incomplete answer is an error.
    fn fetch<'a>(&'a self, filter: &'a Filter) -> BoxFuture<'a, Result<Vec<Event>, RelayError>>;

    /// Sends an event in its turn. Returns false if the last check has kept it back.
    fn send<'a>(
        &'a self,
        event: Arc<Event>,
        last_check: LastCheck<'a>,
    ) -> BoxFuture<'a, Result<bool, RelayError>>;

    /// New events. The stream ends if the relay refuses them, and must be read during all other requests.
    fn subscribe(&self, filter: Filter) -> BoxFuture<'_, BoxStream<'static, Event>>;

    /// Waits until the connection is lost.
    fn closed(&self) -> BoxFuture<'_, ()>;
}
