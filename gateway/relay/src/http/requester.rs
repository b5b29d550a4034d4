//! Collects what an HTTP request shows about its client, for websockets and for requests about files.

use futures_util::future::BoxFuture;
use hyper::{Request, body::Incoming};
use nostr_gateway_pipeline::{Viewer, rights};

use crate::{Relay, forwarded::Client, homepage::RequestSource};

/// A client of any port but that for phones.
pub(super) struct Requester {
    pub facts: rights::Client,
    /// `Some` for the gateway's own page, on this machine or with a session. The future ends with the session.
    pub page_session: Option<BoxFuture<'static, ()>>,
}

impl Requester {
    pub fn of(client: &Client, request: &Request<Incoming>, relay: &Relay) -> Self {
        let headers = request.headers();
        let page = relay.page.as_ref();
        let page_session =
            page.and_then(|page| page.trust(headers, RequestSource::of(client, headers, relay)));

        let is_own_page = page_session.is_some();
        let is_trusted =
            is_own_page || client.is_local_program(request.uri(), headers, &relay.own_urls);
        let facts = client.facts(is_trusted, headers, relay.rights.snapshot().access());
        Self { facts: rights::Client { is_own_page, ..facts }, page_session }
    }
}

impl Relay {
    /// What a client may do before it has proven any key.
    pub(super) fn viewer_without_keys(&self, facts: &rights::Client) -> Viewer {
        rights::decide(&self.rights.snapshot(), facts.clone().into(), [].into())
    }
}
