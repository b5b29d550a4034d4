//! Identifies the client behind a connection: its address behind reverse proxies, and whether to trust it.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    net::{IpAddr, SocketAddr},
};

use hyper::{
    HeaderMap, Uri,
    header::{HOST, HeaderValue, ORIGIN, USER_AGENT},
    http::uri::Authority,
};
use nostr_gateway_pipeline::{
    ClientApp, Identity, QueryClient, RelayHost, Role, WriterId, sites::is_site,
};
use nostr_gateway_protocol::{Network, OwnUrls, is_global};
use sha2::{Digest, Sha256};

use super::{config::RelayConfig, rate_limits::grouped};

/// Headers in which proxies name the client.
const FORWARDING: [&str; 3] = ["x-forwarded-for", "forwarded", "x-real-ip"];
/// The header in which browsers say how a request's page relates to the target (Fetch Metadata).
const FETCH_SITE: &str = "sec-fetch-site";

/// The client behind a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Client {
    /// The address for limits and blocks. IPv4-mapped IPv6 addresses are converted to IPv4.
    pub address: IpAddr,
    /// A program on this machine that connects directly, not through a proxy.
    pub local: bool,
    /// A trusted proxy that does not name its client in `X-Forwarded-For`.
    pub unnamed: bool,
}

impl Client {
    /// `peer` is the remote address of the TCP connection. `X-Forwarded-For` is read only if `peer` is one
    /// of `proxies`. The client is then the last address that is not a proxy, because clients can forge
    /// everything before it. The other forwarding headers are never read: the proxy may pass on what a client
    /// wrote. A connection with a forwarding header is never local. Neither is one from a trusted proxy's
    /// address without it: if the proxy omits the header, all its clients would be local.
    pub fn of(peer: IpAddr, headers: &HeaderMap, proxies: &[Network]) -> Self {
        let peer = peer.to_canonical();
        let is_proxy = |address: IpAddr| proxies.iter().any(|proxy| proxy.contains(address));
        let is_forwarded = FORWARDING.iter().any(|name| headers.contains_key(*name));
        let (mut address, mut unnamed) = (peer, is_proxy(peer));
        let local = peer.is_loopback() && !unnamed && !is_forwarded;
        if unnamed {
            let lines: Vec<_> = headers.get_all(FORWARDING[0]).iter().collect();
            let hops = lines.iter().rev().flat_map(|line| line.as_bytes().rsplit(|b| *b == b','));
            for hop in hops {
                // Not written by a trusted proxy, so the last proxy counts as the client.
                let Some(hop) = std::str::from_utf8(hop).ok().and_then(read) else { break };
                (address, unnamed) = (hop, false);
                if !is_proxy(hop) {
                    break;
                }
            }
        }
        Self { address, local, unnamed }
    }

    /// Whether the client may read private topics without authenticating. Local programs may, but web pages
    /// only if their origin is in `origins`.
    ///
    /// Browsers send `Origin` when they open a websocket (RFC 6455 §4.1), but not with every plain request.
    /// `Sec-Fetch-Site` then shows that the request comes from a page. For browsers without that header,
    /// `Host` must be an IP address or a name of this relay (`own`): any other name that resolves to this
    /// machine is DNS rebinding.
    pub fn is_trusted(
        &self,
        uri: &Uri,
        headers: &HeaderMap,
        origins: &[String],
        own: &OwnUrls,
    ) -> bool {
        if !self.local {
            return false;
        }
        let is_listed = |page: &HeaderValue| origins.iter().any(|origin| page == origin.as_str());
        if headers.contains_key(ORIGIN) {
            return headers.get_all(ORIGIN).iter().all(is_listed);
        }
        let by_name = uri.authority().map(|authority| authority.as_str().as_bytes());
        let mut hosts = headers.get_all(HOST).iter().map(|host| host.as_bytes()).chain(by_name);
        headers.get_all(FETCH_SITE).iter().all(|site| site == "none")
            && hosts.all(|host| std::str::from_utf8(host).is_ok_and(|host| own.is_host(host)))
    }

    /// What the client may read. `trusted` is the result of [`Self::is_trusted`].
    pub fn identity(&self, trusted: bool, headers: &HeaderMap) -> Identity {
        if trusted {
            return Role::Program.into();
        }
        if !self.local && !headers.contains_key(ORIGIN) {
            let writer = Some(WriterId::of(&grouped(self.address).to_string()));
            return Identity { role: Role::Remote, writer, site: None };
        }
        let mut origins = headers.get_all(ORIGIN).iter();
        let only = origins.next().filter(|_| origins.next().is_none());
        let origin = only.and_then(|origin| origin.to_str().ok()).filter(|origin| is_site(origin));
        let site = origin.filter(|_| self.local).map(Into::into);
        Identity { role: Role::Page, writer: origin.map(WriterId::of), site }
    }

    /// Identifies the program, in a way that survives restarts and updates of a browser.
    pub fn app(&self, headers: &HeaderMap) -> ClientApp {
        let header = |name| headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
        let name = Authority::try_from(header(HOST)).map(|host| host.host().to_ascii_lowercase());
        let name = name.unwrap_or_default();
        let host = match name.trim_end_matches('.') {
            _ if self.unnamed || FORWARDING.iter().any(|name| headers.contains_key(*name)) => {
                RelayHost::Other
            }
            "localhost" => RelayHost::Localhost,
            name if read(name).is_some_and(|address| address.is_loopback()) => RelayHost::Loopback,
            _ => RelayHost::Other,
        };
        let agent: Vec<_> =
            header(USER_AGENT).iter().copied().filter(u8::is_ascii_alphabetic).collect();
        let address = grouped(self.address).to_string();
        let hash = |parts: &[&[u8]]| {
            let hash = Sha256::digest(parts.join(&b'\n'));
            hash.first_chunk().map_or(0, |bytes| i64::from_be_bytes(*bytes))
        };
        // `localhost` may be IPv4 or IPv6.
        let machine = if self.local { &[][..] } else { address.as_bytes() };
        ClientApp {
            id: hash(&[address.as_bytes(), name.as_bytes(), header(ORIGIN), &agent]),
            program: hash(&[machine, header(ORIGIN), &agent]),
            is_anonymous: agent.is_empty() && header(ORIGIN).is_empty(),
            is_own_page: false,
            host,
        }
    }

    /// URLs that name this relay for this client: the address that it connected to (`here`), and a published port
    /// of a container, which only the `Host` header shows.
    ///
    /// A hostile relay that passes on a challenge also chooses that header. So it counts only for loopback
    /// names, which no relay on another machine has, and only from private networks.
    pub fn urls(
        &self,
        here: Option<SocketAddr>,
        headers: &HeaderMap,
        config: &RelayConfig,
    ) -> OwnUrls {
        let mut urls = OwnUrls::default();
        if config.open_address().is_none() {
            return urls;
        }
        if let Some(here) = here.map(|here| SocketAddr::new(here.ip().to_canonical(), here.port()))
            && (self.local || !here.ip().is_loopback())
        {
            urls = urls.and(&format!("ws://{here}"));
        }
        if !is_global(self.address)
            && self.app(headers).host != RelayHost::Other
            && let Some(host) =
                headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok())
        {
            urls = urls.and(&format!("ws://{}:{}", host.host(), host.port_u16().unwrap_or(80)));
        }
        urls
    }

    /// The client as which its queries are scheduled. `trusted` is the result of [`Self::is_trusted`].
    pub fn for_queries(&self, connection: u64, trusted: bool, headers: &HeaderMap) -> QueryClient {
        if !self.local {
            return QueryClient::Address(grouped(self.address));
        }
        if trusted {
            return QueryClient::Connection(connection);
        }
        let origin = headers.get(ORIGIN).and_then(|origin| origin.to_str().ok());
        let mut hash = DefaultHasher::new();
        site(origin.unwrap_or_default()).hash(&mut hash);
        QueryClient::WebPage(hash.finish())
    }
}

/// The registered domain of an origin, roughly: a page can use any number of subdomains.
fn site(origin: &str) -> &str {
    let host = origin.split_once("://").map_or(origin, |(_, host)| host);
    let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
    let with_port = host.rsplit_once(':').filter(|(_, port)| is_port(port));
    let host = with_port.map_or(host, |(host, _)| host).trim_end_matches('.');
    if host.parse::<IpAddr>().is_ok() {
        return host;
    }
    let before = host.rmatch_indices('.').nth(1);
    before.and_then(|(dot, _)| host.get(dot + 1..)).unwrap_or(host)
}

/// Parses an address as proxies write it, with or without a port.
fn read(text: &str) -> Option<IpAddr> {
    let text = text.trim();
    let bare = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
    let address = bare.parse().ok().or_else(|| Some(text.parse::<SocketAddr>().ok()?.ip()));
    address.map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, value.parse().unwrap());
        }
        headers
    }

    fn seen(peer: &str, lines: &[(&'static str, &str)], proxies: &[&str]) -> (String, bool) {
        let proxies: Vec<_> = proxies.iter().map(|text| Network::parse(text).unwrap()).collect();
        let client = Client::of(peer.parse().unwrap(), &headers(lines), &proxies);
        (client.address.to_string(), client.local)
    }

    #[test]
    fn forwarded_addresses_count_only_from_trusted_proxies() {
        let proxies = ["127.0.0.1", "10.0.0.0/8", "2001:db8:ffff::/48"];
        const XFF: &str = "x-forwarded-for";
        for (peer, line, expected) in [
            ("127.0.0.1", "203.0.113.7", "203.0.113.7"),
            // The client forged the first address.
            ("127.0.0.1", "198.51.100.1, 203.0.113.7", "203.0.113.7"),
            ("127.0.0.1", "198.51.100.1,203.0.113.7 , 10.1.2.3", "203.0.113.7"),
            ("10.9.9.9", "[2001:db8::1]:4711", "2001:db8::1"),
            ("::ffff:10.9.9.9", "::ffff:203.0.113.7", "203.0.113.7"),
            ("127.0.0.1", "203.0.113.7:80", "203.0.113.7"),
            // If all are proxies, the first one is the client.
            ("127.0.0.1", "10.0.0.1, 10.0.0.2", "10.0.0.1"),
            ("127.0.0.1", "198.51.100.1, unknown", "127.0.0.1"),
            ("127.0.0.1", "unknown, 10.0.0.2", "10.0.0.2"),
            ("127.0.0.1", "", "127.0.0.1"),
            // Not proxies.
            ("203.0.113.9", "198.51.100.1", "203.0.113.9"),
            ("::1", "198.51.100.1", "::1"),
            ("192.168.1.1", "127.0.0.1", "192.168.1.1"),
        ] {
            let found = seen(peer, &[(XFF, line)], &proxies);
            assert_eq!(found, (expected.to_owned(), false), "{peer} {line}");
        }
        let two = seen("127.0.0.1", &[(XFF, "198.51.100.1"), (XFF, "203.0.113.7")], &proxies);
        assert_eq!(two.0, "203.0.113.7", "the lines are one list");
    }

    #[test]
    fn forwarded_connections_are_not_local() {
        assert_eq!(seen("127.0.0.1", &[], &[]), ("127.0.0.1".to_owned(), true));
        assert!(seen("::1", &[], &[]).1);
        // It may be the proxy without the header.
        assert_eq!(seen("127.0.0.1", &[], &["127.0.0.1"]), ("127.0.0.1".to_owned(), false));
        assert!(!seen("::ffff:127.0.0.1", &[], &["127.0.0.0/8"]).1);
        assert!(seen("127.0.0.2", &[], &["127.0.0.1"]).1, "not the proxy's address");
        assert!(!seen("192.168.1.2", &[], &["192.168.1.2"]).1);
        for header in FORWARDING {
            // Also from proxies that are not configured, and if the header names a loopback address.
            assert!(!seen("127.0.0.1", &[(header, "127.0.0.1")], &[]).1, "{header}");
            assert!(!seen("127.0.0.1", &[(header, "127.0.0.1")], &["127.0.0.1"]).1, "{header}");
        }
    }

    #[test]
    fn proxies_that_do_not_name_their_clients_are_detected() {
        let proxy = "127.0.0.1".parse().unwrap();
        let is_unnamed = |lines: &[(&'static str, &str)], proxies: &[Network]| {
            Client::of(proxy, &headers(lines), proxies).unnamed
        };
        for (header, client, expected) in [
            ("forwarded", "for=203.0.113.7", true),
            ("x-real-ip", "203.0.113.7", true),
            ("x-forwarded-for", "unknown", true),
            ("x-forwarded-for", "203.0.113.7", false),
        ] {
            let line = [(header, client)];
            assert_eq!(is_unnamed(&line, &[Network::host(proxy)]), expected, "{header}: {client}");
            assert!(!is_unnamed(&line, &[]), "not a proxy");
        }
    }

    #[test]
    fn only_listed_web_pages_are_trusted() {
        let address = "127.0.0.1".parse().unwrap();
        let local = Client { address, local: true, unnamed: false };
        let origins = ["https://client.example.org".to_owned()];
        let trusted = |client: &Client, lines: &[(&'static str, &str)]| {
            client.is_trusted(&Uri::from_static("/"), &headers(lines), &origins, &own())
        };
        assert!(trusted(&local, &[]));
        assert!(trusted(&local, &[("origin", "https://client.example.org")]));
        for page in ["https://evil.example", "null", "", "https://client.example.org.evil.example"]
        {
            assert!(!trusted(&local, &[("origin", page)]), "{page}");
        }
        let both = [("origin", "https://client.example.org"), ("origin", "https://evil.example")];
        assert!(!trusted(&local, &both));
        let remote = Client { local: false, ..local };
        assert!(!trusted(&remote, &[]));
        assert!(!trusted(&remote, &[("origin", "https://client.example.org")]));
    }

    #[test]
    fn queries_are_grouped_by_site_or_address() {
        let local = Client { address: "127.0.0.1".parse().unwrap(), local: true, unnamed: false };
        let page = |origin| local.for_queries(1, false, &headers(&[("origin", origin)]));
        let evil = page("https://evil.example");
        for same in ["https://a.b.evil.example:8443", "http://evil.example.", "evil.example"] {
            assert_eq!(page(same), evil, "{same}");
        }
        for other in ["https://example", "null", "http://127.0.0.1:80", "http://[::1]:80", ""] {
            assert_ne!(page(other), evil, "{other}");
        }
        assert_ne!(page("http://127.0.0.1"), page("http://127.1.0.1"));
        assert_eq!(local.for_queries(7, true, &headers(&[])), QueryClient::Connection(7));

        let from = |address: &str| {
            let remote = Client { address: address.parse().unwrap(), local: false, unnamed: false };
            remote.for_queries(1, false, &headers(&[("origin", address)]))
        };
        assert_eq!(from("2001:db8::1"), from("2001:db8::2"), "remote: the origin is ignored");
        assert_ne!(from("203.0.113.1"), from("203.0.113.2"));
    }

    fn own() -> OwnUrls {
        OwnUrls::new(["wss://relay.example.org", "ws://127.0.0.1:4869"])
    }

    #[test]
    fn web_pages_without_an_origin_header_are_detected() {
        let local = Client { address: "127.0.0.1".parse().unwrap(), local: true, unnamed: false };
        let origins = ["https://client.example.org".to_owned()];
        let asks = |uri: &'static str, lines: &[(&'static str, &str)]| {
            local.is_trusted(&Uri::from_static(uri), &headers(lines), &origins, &own())
        };
        // Typed by the user, or not sent by a browser.
        assert!(asks("/", &[("sec-fetch-site", "none")]));
        for site in ["cross-site", "same-site", "same-origin", "", "?"] {
            assert!(!asks("/", &[("sec-fetch-site", site)]), "{site}");
            let named = [("sec-fetch-site", site), ("origin", "https://client.example.org")];
            assert!(asks("/", &named), "a listed page may be on another site: {site}");
        }
        assert!(!asks("/", &[("sec-fetch-site", "none"), ("sec-fetch-site", "cross-site")]));
        for host in [
            "127.0.0.1:4869",
            "127.0.0.1",
            "localhost:4869",
            "LOCALHOST.",
            "[::1]:4869",
            "192.168.1.2:80",
            "relay.example.org",
            "Relay.Example.org:8443",
        ] {
            assert!(asks("/", &[("host", host)]), "{host}");
        }
        for host in [
            "evil.example:4869",
            "localhost.evil.example",
            "127.0.0.1.evil.example:4869",
            "relay.example.org.evil.example",
            "relay.example.org@evil.example",
            "[evil]",
            "",
        ] {
            assert!(!asks("/", &[("host", host)]), "{host}");
            assert!(!asks("/", &[("host", "127.0.0.1:4869"), ("host", host)]), "{host}");
        }
        // The host of the request line counts as well.
        assert!(!asks("http://evil.example/", &[("host", "127.0.0.1:4869")]));
        assert!(asks("http://127.0.0.1:4869/", &[("host", "127.0.0.1:4869")]));
    }
}
