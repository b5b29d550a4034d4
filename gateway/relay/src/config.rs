//! Configuration of the client-facing relay: `[relay]`, `[tls]`, `[access]` and `[rates]`.

use std::{net::SocketAddr, path::PathBuf};

pub use nostr_gateway_pipeline::rights::{AccessConfig, AccessRule};
use nostr_gateway_pipeline::{
    rights::viewer::ClientHeaders,
    section,
    settings::{Unit, checks},
};
use nostr_gateway_protocol::{Network, PublicKey};
use serde::{Deserialize, Serialize};

section! {
    /// The relay that Nostr clients connect to (WebSocket).
    RelayConfig ["relay"] {
        /// Address and port, or a list of them. Desktop clients look for a local relay on port 4869. With
        /// any address but a loopback one, other machines can connect, and `[access]` must be set.
        /// 127.0.0.1 and 0.0.0.0 also listen on `[::1]`, for "localhost". A list is used exactly as
        /// written.
        listen: OneOrMany<SocketAddr> = OneOrMany::One(SocketAddr::from(([127, 0, 0, 1], 4869))),
            WordOrTexts(&[], checks::address);
        /// Address and port that `nostr-gateway phone on` opens. It serves only owners and guests, and only from
        /// private networks, so `[access]` need not be set.
        phone_listen: SocketAddr = SocketAddr::from(([0, 0, 0, 0], 4871)), Text(checks::address);
        /// Addresses and ports for tunnels and reverse proxies, like `["127.0.0.1:4872"]`. Their clients are
        /// never local, so `[access]` must be set.
        proxy_listen: Vec<SocketAddr> = Vec::new(), Texts(checks::address);
        /// The URL under which clients on other machines reach this relay, like `wss://relay.example.org`;
        /// a list if there are several, empty if there is none. Authentication (NIP-42, NIP-98) and
        /// requests to vanish (NIP-62) must name one of them, or the address that the client connected to.
        url: OneOrMany<String> = OneOrMany::One(String::new()),
            WordOrTexts(&[], checks::websocket_url_or_empty);
        /// Origins of web pages that count as local programs, like `["https://client.example.org"]`: they
        /// read all private topics and drafts without authenticating. Any other page can connect, too, but
        /// sees no private topic unless it is allowed.
        trusted_origins: Vec<String> = Vec::new(), Texts(checks::origin);
        /// Reverse proxies, as addresses or networks like `10.0.0.0/8`, whose X-Forwarded-For header
        /// contains the client's address. The header is ignored from all other addresses. `[access]` must
        /// be set for clients behind them. Connections from these addresses without the header are
        /// untrusted, even on this machine, unless proxies have `proxy_listen`.
        trusted_proxies: Vec<Network> = Vec::new(), Texts(checks::network);
        /// Public keys, as 64 hex digits or `npub1...`, that may manage this relay over HTTP (NIP-86).
        /// Empty disables this.
        admins: Vec<PublicKey> = Vec::new(), PublicKeys;
        /// Your own public keys, as 64 hex digits or `npub1...`, in addition to those of `nostr-gateway
        /// owner add`. Their events are shared at once, never evicted, and not rejected by plugins;
        /// previous versions of their lists are kept.
        owners: Vec<PublicKey> = Vec::new(), PublicKeys;
        /// Accept protected events (NIP-70) on `/` that enter no private topic. They are not shared, and
        /// clients do not show that.
        store_protected: bool = false, Switch;
        /// The name that clients show (NIP-11). It needs no restart. Changes made over HTTP (NIP-86) override `name`,
        /// `description` and `icon`.
        name: String = "nostr-gateway".to_owned(), Text(checks::any);
        /// The description that clients show.
        description: String = "A local relay that is a window onto peer-to-peer topics".to_owned(),
            Text(checks::any);
        /// A URI to contact the operator; empty for none.
        contact: String = String::new(), Text(checks::any);
        /// The operator's public key, as 64 hex digits or `npub1...`; empty for none.
        pubkey: String = String::new(), Text(checks::public_key_or_empty);
        /// The `http://` or `https://` URL of an image; empty for none.
        icon: String = String::new(), Text(checks::http_url_or_empty);
        /// Concurrent connections; also limited by the system's open file limit. Further connections wait.
        max_connections: usize = 20_000, Number(1, 100_000);
        /// Open subscriptions per connection.
        max_subscriptions: usize = 100, Number(1, 10_000);
        /// Filters per REQ.
        max_filters: usize = 50, Number(1, 1_000);
        /// Ids, authors, kinds and tag values in all subscriptions of one connection from this machine. A
        /// tag value counts once more for each 64 bytes.
        max_filter_values: usize = 100_000, Number(1, 10_000_000);
        /// Ids, authors, kinds and tag values in all subscriptions of one connection from another machine,
        /// counted like `max_filter_values`.
        max_filter_values_remote: usize = 20_000, Number(1, 10_000_000);
        /// Stored events that one filter may return. A larger limit in a filter is lowered to this.
        max_limit: u64 = 5_000, Number(1, 1_000_000);
        /// Stored events for a filter without a limit, unless it names more ids; at most `max_limit`.
        default_limit: u64 = 500, Number(1, 1_000_000);
        /// Tell all clients in EOSE whether a result is complete (NIP-67). With `false`, only other gateways
        /// get this hint, because some libraries, such as Nostrify, ignore an EOSE that has it.
        eose_hints: bool = false, Switch;
        /// Events that one synchronization may cover (NIP-77). If there are more, the client gets an error.
        /// It takes 40 bytes of memory per event, and there is memory for four synchronizations
        /// of this size.
        max_negentropy_events: usize = 500_000, Number(1, 10_000_000);
        /// Largest message from a client, in bytes; at least `limits.max_event_bytes`.
        max_message_bytes: usize = 2_097_152, Amount(Unit::Bytes, 1_024, 67_108_864);
        /// A connection that answers no pings is closed after twice this many seconds. All connections are
        /// pinged within this time, and at least every 50 seconds.
        idle_timeout_s: u64 = 120, Amount(Unit::Seconds, 10, 3_600);
        /// Seconds after which a client that does not read is disconnected.
        reader_patience_s: u64 = 30, Amount(Unit::Seconds, 1, 600);
        /// Write live events directly to idle connections, without waking their tasks. With `false`, they
        /// arrive a little later.
        direct_delivery: bool = true, Switch;
        /// Show a web page to browsers that open the relay's address. Only those that `nostr-gateway open`
        /// has signed in can change anything.
        page: bool = true, Switch;
        /// Let the web page load profile pictures and the pictures in notes. Their servers, which the
        /// authors choose, learn your IP address and when you read. Visitors never get pictures. It needs no restart.
        page_pictures: bool = false, Switch;
    }
}

/// A setting that is a single value or a list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum OneOrMany<T> {
    One(T),
    Many(Vec<T>),
}

impl<T> std::ops::Deref for OneOrMany<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Many(values) => values,
        }
    }
}

impl RelayConfig {
    /// The configured URLs.
    pub fn urls(&self) -> impl Iterator<Item = &str> {
        self.url.iter().map(String::as_str).filter(|url| !url.is_empty())
    }

    /// Whether the client with these headers gets the hints of NIP-67. Gateways of all releases understand them.
    pub(crate) fn sends_eose_hints_to(&self, client: &ClientHeaders) -> bool {
        self.eose_hints || client.is_gateway()
    }

    /// The first listener that other machines may be able to reach.
    pub fn open_address(&self) -> Option<&SocketAddr> {
        self.listen.iter().find(|address| !address.ip().to_canonical().is_loopback())
    }
}

section! {
    /// `wss://` without a reverse proxy. The certificate comes from files or from ACME.
    TlsConfig ["tls"] {
        /// Addresses and ports for `wss://`, like `["0.0.0.0:443", "[::]:443"]`; empty for none. With any
        /// address but a loopback one, `[access]` must be set.
        listen: Vec<SocketAddr> = Vec::new(), Texts(checks::address);
        /// PEM file with the certificate, followed by its intermediate certificates. It is loaded again when
        /// it changes.
        certificate: PathBuf = PathBuf::new(), Text(checks::any);
        /// PEM file with the private key of `certificate`.
        key: PathBuf = PathBuf::new(), Text(checks::any);
        /// Instead of using `certificate` and `key`, get and renew a certificate for the `wss://` names in
        /// `relay.url`. This accepts the terms of the ACME server, which must reach `listen` at port 443 of
        /// these names.
        acme: bool = false, Switch;
        /// The directory URL of the ACME server.
        acme_directory: String = "https://acme-v02.api.letsencrypt.org/directory".to_owned(),
            Text(checks::http_url);
        /// PEM file with additional CA certificates for your own ACME server; empty for none.
        acme_ca_file: PathBuf = PathBuf::new(), Text(checks::any);
    }
}

section! {
    /// Limits for web pages and clients on other machines. An IPv6 /64 counts as one address. Beyond a limit
    /// the answer is `rate-limited: ...`; a client that gets more than 100 of these in a minute is disconnected.
    RatesConfig ["rates"] {
        /// Connections per address; 0 is unlimited. Further ones get HTTP status 429.
        connections_per_ip: u32 = 100, Number(0, 100_000);
        /// Open subscriptions per address; 0 is unlimited.
        subscriptions_per_ip: u32 = 2_000, Number(0, 1_000_000);
        /// Filters in all open subscriptions per address; 0 is unlimited.
        filters_per_ip: u32 = 10_000, Number(0, 10_000_000);
        /// Messages per second and connection; 0 is unlimited.
        messages_per_s: u32 = 100, Number(0, 1_000_000);
        /// Bytes of messages per second and connection; 0 is unlimited.
        bytes_per_s: u32 = 1_048_576, Amount(Unit::Bytes, 0, 100_000_000);
        /// Messages per second and address; 0 is unlimited.
        messages_per_s_per_ip: u32 = 500, Number(0, 1_000_000);
        /// Bytes of messages per second and address; 0 is unlimited.
        bytes_per_s_per_ip: u32 = 4_194_304, Amount(Unit::Bytes, 0, 100_000_000);
        /// Events per minute and address; 0 is unlimited.
        events_per_minute_per_ip: u32 = 3_000, Number(0, 10_000_000);
        /// A client may send this many seconds' worth of messages and bytes at once. Each rate of bytes times
        /// this must be at least `relay.max_message_bytes`. If that setting has its default, a smaller
        /// product causes only a warning, as long as it is at least 1 MiB.
        // The largest rate (100 million) times 40 still fits the token buckets.
        burst_s: u32 = 10, Amount(Unit::Seconds, 1, 40);
    }
}
