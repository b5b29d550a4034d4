//! Identifies the client behind a connection: its address behind reverse proxies, and whether to trust it.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use hyper::{
    HeaderMap, Uri,
    header::{HOST, HeaderValue, ORIGIN, USER_AGENT},
    http::uri::Authority,
};
use nostr_gateway_pipeline::{
    ClientApp, Identity, QueryClient, RelayHost, Role, WriterId,
    rights::{self, AccessConfig, Listener, sites::is_site},
};
use nostr_gateway_protocol::{OwnUrls, is_global};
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
    /// It comes through a proxy or a tunnel.
    pub is_proxied: bool,
}

/// The setting that has opened a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListenerKind {
    Relay,
    Tls,
    Proxy,
    Phone,
}

/// An accepted TCP connection: its number, and its remote and local address.
#[derive(Clone, Copy)]
pub(super) struct Accepted {
    pub connection: u64,
    pub peer: IpAddr,
    pub here: Option<SocketAddr>,
    pub listener: ListenerKind,
}

#[cfg(any(test, fuzz_checks))]
impl From<IpAddr> for Accepted {
    fn from(peer: IpAddr) -> Self {
        Self { connection: 1, peer, here: None, listener: ListenerKind::Relay }
    }
}

pub(super) fn is_forwarded(headers: &HeaderMap) -> bool {
    FORWARDING.iter().any(|name| headers.contains_key(*name))
}

/// The `Origin` header, if there is exactly one.
fn only_origin(headers: &HeaderMap) -> Option<&str> {
    let mut origins = headers.get_all(ORIGIN).iter();
    origins.next().filter(|_| origins.next().is_none())?.to_str().ok()
}

/// Whether a `Host` header is loopback, or the address of the connection.
fn names_this_machine(host: &HeaderValue, here: Option<SocketAddr>) -> bool {
    let Ok(host) = Authority::try_from(host.as_bytes()) else { return false };
    let name = host.host().trim_end_matches('.');
    let is_here = |ip: IpAddr| {
        ip.is_loopback()
            || ip.is_unspecified()
            || here.is_some_and(|here| here.ip().to_canonical() == ip)
    };
    name.rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("localhost"))
        || read(name).is_some_and(is_here)
}

impl Client {
    /// Decides what a connection is. `X-Forwarded-For` is read only from trusted proxies. The client is then
    /// the last address that is not a proxy, because clients can forge everything before it. The other
    /// forwarding headers are never read: the proxy may pass on what a client wrote.
    pub fn of(
        Accepted { peer, here, listener, .. }: Accepted,
        headers: &HeaderMap,
        config: &RelayConfig,
    ) -> Self {
        let peer = peer.to_canonical();
        let is_proxy =
            |address: IpAddr| config.trusted_proxies.iter().any(|proxy| proxy.contains(address));
        // Only `Host` shows a plain tunnel, and its visitors can forge that.
        let is_tunneled = peer.is_loopback()
            && !headers.get_all(HOST).iter().all(|host| names_this_machine(host, here));
        let mut is_proxied =
            listener == ListenerKind::Proxy || is_tunneled || is_forwarded(headers);
        // A proxy without a port of its own may have omitted the header.
        is_proxied |= is_proxy(peer) && (config.proxy_listen.is_empty() || !peer.is_loopback());
        let local = listener == ListenerKind::Relay && peer.is_loopback() && !is_proxied;
        let (mut address, mut unnamed) = (peer, is_proxied && is_proxy(peer));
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
        // Otherwise plugins would take visitors for local programs, and blocking them would block those.
        if address.is_loopback()
            && (listener == ListenerKind::Proxy || is_tunneled && !is_proxy(peer))
        {
            address = Ipv4Addr::UNSPECIFIED.into();
        }
        Self { address, local, unnamed, is_proxied }
    }

    /// Whether the client is a program on this machine, and not a web page.
    ///
    /// Browsers send `Origin` when they open a websocket (RFC 6455 §4.1), but not with every plain request.
    /// `Sec-Fetch-Site` then shows that the request comes from a page. For browsers without that header,
    /// `Host` must be an IP address or a name of this relay (`own`): any other name that resolves to this
    /// machine is DNS rebinding.
    pub fn is_local_program(&self, uri: &Uri, headers: &HeaderMap, own: &OwnUrls) -> bool {
        if !self.local || headers.contains_key(ORIGIN) {
            return false;
        }

        let by_name = uri.authority().map(|authority| authority.as_str().as_bytes());
        let mut hosts = headers.get_all(HOST).iter().map(|host| host.as_bytes()).chain(by_name);
        headers.get_all(FETCH_SITE).iter().all(|site| site == "none")
            && hosts.all(|host| std::str::from_utf8(host).is_ok_and(|host| own.is_host(host)))
    }

    /// What the rights of the client depend on, apart from its URL and its keys.
    pub fn facts(
        &self,
        trusted: bool,
        headers: &HeaderMap,
        access: &AccessConfig,
    ) -> rights::Client {
        rights::Client {
            listener: if self.local { Listener::Local } else { Listener::Remote },
            identity: self.identity(trusted, headers, !access.shares_drafts()),
            address: Some(self.address),
            origin: only_origin(headers).map(str::to_owned),
            ..rights::Client::default()
        }
    }

    /// What kind of reader the client is. `trusted` is for local programs and the own page.
    /// With `has_visitors`, clients on other machines read only their own drafts.
    fn identity(&self, trusted: bool, headers: &HeaderMap, has_visitors: bool) -> Identity {
        if trusted {
            return Role::Program.into();
        }
        if !self.local && has_visitors {
            // It can claim any origin, and the visitors of a tunnel share their address.
            let origin = headers.get(ORIGIN).map(|origin| origin.to_str().unwrap_or_default());
            let is_shared =
                self.unnamed || self.address.is_loopback() || self.address.is_unspecified();
            let writer = (!is_shared).then(|| {
                WriterId::of(&format!("{}{}", grouped(self.address), origin.unwrap_or_default()))
            });
            let role = if origin.is_some() { Role::Page } else { Role::Remote };
            return Identity { writer, ..role.into() };
        }
        if !self.local && !headers.contains_key(ORIGIN) {
            let writer = Some(WriterId::of(&grouped(self.address).to_string()));
            return Identity { writer, ..Role::Remote.into() };
        }
        let origin = only_origin(headers).filter(|origin| is_site(origin));
        let site = origin.filter(|_| self.local).map(Into::into);
        Identity { writer: origin.map(WriterId::of), site, ..Role::Page.into() }
    }

    /// Identifies the program, in a way that survives restarts and updates of a browser.
    pub fn app(&self, headers: &HeaderMap) -> ClientApp {
        let header = |name| headers.get(name).map_or(&[][..], HeaderValue::as_bytes);
        let name = Authority::try_from(header(HOST)).map(|host| host.host().to_ascii_lowercase());
        let name = name.unwrap_or_default();
        let host = match name.trim_end_matches('.') {
            _ if self.is_proxied => RelayHost::Other,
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

    /// The client as which its queries are scheduled.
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
mod tests;
