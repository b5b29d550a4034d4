//! Decides how far the client of an HTTP request is trusted, once for websockets and for requests about files.
//!
//! Websockets on the port for phones have their own rule (`phone.rs`): they get no rights before they prove a key.

use futures_util::future::BoxFuture;
use hyper::{Request, body::Incoming};
use nostr_gateway_pipeline::Identity;

use crate::{
    Relay,
    forwarded::{Client, ListenerKind},
    homepage::RequestSource,
};

/// What follows from the request alone, before the client has proven any key.
pub(super) struct RequestRights {
    /// It is a local program, or a page in `relay.trusted_origins`.
    pub is_trusted_client: bool,
    /// `Some` for the gateway's own page, on this machine or with a session. The future ends with the session.
    pub page_session: Option<BoxFuture<'static, ()>>,
    pub identity: Identity,
}

impl RequestRights {
    pub fn of(
        client: &Client,
        listener: ListenerKind,
        request: &Request<Incoming>,
        relay: &Relay,
    ) -> Self {
        let headers = request.headers();
        let origins = &relay.config.trusted_origins;
        let is_trusted_client = client.is_trusted(request.uri(), headers, origins, &relay.own_urls);
        let page_session = match &relay.page {
            // The port for phones does not serve the page.
            Some(page) if listener != ListenerKind::Phone => {
                page.trust(headers, RequestSource::of(client, headers, relay))
            }
            _ => None,
        };
        let is_trusted = is_trusted_client || page_session.is_some();
        let identity = client.identity(is_trusted, headers, relay.access.has_visitors());
        Self { is_trusted_client, page_session, identity }
    }

    pub const fn is_own_page(&self) -> bool {
        self.page_session.is_some()
    }
}
