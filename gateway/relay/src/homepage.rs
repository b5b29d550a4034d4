//! What the relay needs of the web page on its port, and the checks of `Host` and `Origin` for it.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::{
    HeaderMap, Request, Response,
    body::Incoming,
    header::{HOST, HeaderValue, ORIGIN},
};
use nostr_gateway_pipeline::RelayHost;
use nostr_gateway_protocol::OwnUrls;

use super::{Relay, config::RelayConfig, forwarded::Client};

/// All requests of the page, except for the document and its websockets, have paths that start with this.
pub const PAGE_PATH: &str = "/page/";

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestSource {
    /// Another site, a program, or a host name that is not this relay's (DNS rebinding).
    Foreign,
    /// The gateway's own page, on another machine or behind a proxy.
    RemotePage,
    /// The gateway's own page, in a browser on this machine.
    LocalPage,
}

/// The web page.
pub trait Homepage: Send + Sync + 'static {
    /// The HTML document.
    fn document(&self) -> Response<Full<Bytes>>;

    /// Answers a request below [`PAGE_PATH`].
    fn answer(
        &self,
        request: Request<Incoming>,
        source: RequestSource,
    ) -> BoxFuture<'_, Response<Full<Bytes>>>;

    /// `Some` if a websocket with these headers may read what a local program may, until the future ends.
    fn trust(&self, headers: &HeaderMap, source: RequestSource) -> Option<BoxFuture<'static, ()>>;

    /// The subprotocol to confirm, if the page has asked for one.
    fn subprotocol(&self, headers: &HeaderMap) -> Option<HeaderValue>;
}

impl RequestSource {
    /// A relay for other machines has no local page: a tunnel that adds no header makes everyone look local.
    pub(super) fn of(client: &Client, headers: &HeaderMap, relay: &Relay) -> Self {
        let serves_others =
            relay.config.urls().next().is_some() || relay.rights.snapshot().access().demands_auth();
        match Self::by_headers(client, headers, &relay.config, &relay.own_urls) {
            Self::LocalPage if serves_others => Self::RemotePage,
            source => source,
        }
    }

    /// Browsers send `Origin` with every POST and websocket, and pages cannot change it or `Host`.
    fn by_headers(
        client: &Client,
        headers: &HeaderMap,
        config: &RelayConfig,
        own: &OwnUrls,
    ) -> Self {
        let single = |name| {
            let mut values = headers.get_all(name).iter();
            values.next().filter(|_| values.next().is_none())?.to_str().ok()
        };
        let (Some(host), Some(origin)) = (single(HOST), single(ORIGIN)) else {
            return Self::Foreign;
        };
        let Some(rest) = origin.strip_prefix("http").filter(|_| own.is_host(host)) else {
            return Self::Foreign;
        };
        if rest.strip_prefix("://") == Some(host)
            && client.local
            && client.app(headers).host != RelayHost::Other
        {
            return Self::LocalPage;
        }
        // A proxy may change `Host`, or remove its port.
        let is_own = rest.strip_prefix("://") == Some(host)
            || OwnUrls::new(config.urls()).contains(&format!("ws{rest}"));
        if is_own { Self::RemotePage } else { Self::Foreign }
    }
}

#[cfg(test)]
mod tests {
    use super::{RequestSource::*, *};
    use crate::config::OneOrMany;

    #[test]
    fn only_the_own_origin_is_the_page() {
        let url = OneOrMany::One("wss://relay.example:8443".to_owned());
        let config = RelayConfig { url, ..RelayConfig::default() };
        let own = OwnUrls::new(config.urls());
        for (peer, host, origin, expected) in [
            ("127.0.0.1", "127.0.0.1:4869", "http://127.0.0.1:4869", LocalPage),
            ("::1", "localhost:4869", "http://localhost:4869", LocalPage),
            ("127.0.0.1", "127.0.0.1:4869", "http://127.0.0.1:8080", Foreign),
            ("127.0.0.1", "127.0.0.1:4869", "http://localhost:4869", Foreign),
            ("127.0.0.1", "127.0.0.1:4869", "https://site.example", Foreign),
            ("127.0.0.1", "127.0.0.1:4869", "null", Foreign),
            ("127.0.0.1", "site.example:4869", "http://site.example:4869", Foreign),
            // A container's published port, and a phone.
            ("172.17.0.1", "127.0.0.1:4869", "http://127.0.0.1:4869", RemotePage),
            ("192.168.1.9", "192.168.1.2:4869", "http://192.168.1.2:4869", RemotePage),
            // Proxies that do not name their clients.
            ("127.0.0.1", "relay.example", "https://relay.example:8443", RemotePage),
            ("127.0.0.1", "127.0.0.1:4869", "https://relay.example:8443", RemotePage),
            ("127.0.0.1", "relay.example", "https://relay.example", Foreign),
        ] {
            let headers = [(HOST, host), (ORIGIN, origin)];
            let headers = headers.map(|(name, value)| (name, HeaderValue::from_static(value)));
            let headers = HeaderMap::from_iter(headers);
            let client =
                Client::of(peer.parse::<std::net::IpAddr>().unwrap().into(), &headers, &config);
            let source = RequestSource::by_headers(&client, &headers, &config, &own);
            assert_eq!(source, expected, "{peer} {host} {origin}");
        }
    }
}
