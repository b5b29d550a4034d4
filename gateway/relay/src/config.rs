//! Configuration of the client-facing relay: `[relay]`, `[access]` and `[rates]`.

use std::net::SocketAddr;

use nostr_gateway_protocol::{Network, PublicKey};
use serde::{Deserialize, Serialize};

/// `[relay]`. The NIP-11 document announces these limits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RelayConfig {
    /// Addresses and ports of the listeners.
    pub listen: OneOrMany<SocketAddr>,
    /// The URLs under which clients reach this relay, like `wss://relay.example.org`; empty if they only use
    /// the listener's own address. NIP-42 and NIP-62 events must name one.
    pub url: OneOrMany<String>,
    /// Origins of web pages that may read private topics without authenticating, as in the `Origin` header.
    pub trusted_origins: Vec<String>,
    /// Reverse proxies whose `X-Forwarded-For` header is trusted.
    pub trusted_proxies: Vec<Network>,
    /// Public keys that may manage this relay over HTTP (NIP-86). Empty disables the API.
    pub admins: Vec<PublicKey>,
    /// Public keys of the gateway's own users, in addition to those of `owner add`.
    pub owners: Vec<PublicKey>,
    /// Accept protected events (NIP-70) on `/`, although they are not shared like other notes.
    pub store_protected: bool,
    /// NIP-11 `name`.
    pub name: String,
    /// NIP-11 `description`.
    pub description: String,
    /// NIP-11 `contact`; empty to leave out.
    pub contact: String,
    /// NIP-11 `pubkey`: the operator's key, in hexadecimal or as npub; empty to leave out.
    pub pubkey: String,
    /// NIP-11 `icon`, a URL; empty to leave out.
    pub icon: String,
    /// Concurrent connections; also limited by the system's open file limit.
    pub max_connections: usize,
    /// Open subscriptions per connection.
    pub max_subscriptions: usize,
    /// Filters per REQ.
    pub max_filters: usize,
    /// Ids, authors, kinds and tag values in all subscriptions of a connection from this machine.
    pub max_filter_values: usize,
    /// The same for other machines.
    pub max_filter_values_remote: usize,
    /// Maximum number of stored events per filter; larger limits are reduced to this.
    pub max_limit: u64,
    /// Stored events returned for a filter without a limit.
    pub default_limit: u64,
    /// Maximum number of events in one reconciliation (NIP-77).
    pub max_negentropy_events: usize,
    /// Maximum size of a websocket message from a client, in bytes.
    pub max_message_bytes: usize,
    /// A client that does not answer pings is disconnected after twice this many seconds.
    pub idle_timeout_s: u64,
    /// Seconds after which a client that does not read is disconnected.
    pub reader_patience_s: u64,
    /// Write live events to idle connections directly, without waking their tasks.
    pub direct_delivery: bool,
    /// Serve the web page.
    pub page: bool,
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

    /// The first listener that other machines may be able to reach.
    pub fn open_address(&self) -> Option<&SocketAddr> {
        self.listen.iter().find(|address| !address.ip().to_canonical().is_loopback())
    }
}

impl Default for RelayConfig {
    fn default() -> Self {
        Self {
            listen: OneOrMany::One(SocketAddr::from(([127, 0, 0, 1], 4869))),
            url: OneOrMany::One(String::new()),
            trusted_origins: Vec::new(),
            trusted_proxies: Vec::new(),
            admins: Vec::new(),
            owners: Vec::new(),
            store_protected: false,
            name: "nostr-gateway".to_owned(),
            description: "A local relay that is a window onto peer-to-peer topics".to_owned(),
            contact: String::new(),
            pubkey: String::new(),
            icon: String::new(),
            max_connections: 20_000,
            max_subscriptions: 100,
            max_filters: 50,
            max_filter_values: 100_000,
            max_filter_values_remote: 20_000,
            max_limit: 5_000,
            default_limit: 500,
            max_negentropy_events: 500_000,
            max_message_bytes: 1_048_576,
            idle_timeout_s: 120,
            reader_patience_s: 30,
            direct_delivery: true,
            page: true,
        }
    }
}

/// `[access]`: read and write access.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessConfig {
    /// REQ, COUNT and NEG-OPEN.
    pub read: AccessRule,
    /// EVENT. Requests to vanish (NIP-62) are always accepted.
    pub write: AccessRule,
    /// The keys for [`AccessRule::List`], in addition to those allowed over NIP-86.
    pub pubkeys: Vec<PublicKey>,
}

/// Which clients may read or write.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessRule {
    /// Not configured: everyone. Only valid while the relay is reachable from this machine alone.
    #[default]
    #[serde(rename = "")]
    Unstated,
    /// Everyone.
    Open,
    /// Clients that authenticated with any key (NIP-42).
    Authenticated,
    /// Clients that authenticated with a key on the list (NIP-42).
    List,
}

/// `[rates]`: limits for clients on other machines; 0 is unlimited.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RatesConfig {
    /// Connections per address. For all limits here, an IPv6 /64 counts as one address.
    pub connections_per_ip: u32,
    /// Open subscriptions per address.
    pub subscriptions_per_ip: u32,
    /// Filters in all open subscriptions of one address.
    pub filters_per_ip: u32,
    /// Messages per second and connection.
    pub messages_per_s: u32,
    /// Bytes of messages per second and connection.
    pub bytes_per_s: u32,
    /// Messages per second and address.
    pub messages_per_s_per_ip: u32,
    /// Bytes of messages per second and address.
    pub bytes_per_s_per_ip: u32,
    /// Events per minute and address.
    pub events_per_minute_per_ip: u32,
    /// Burst size for messages and bytes, in seconds of their rates.
    pub burst_s: u32,
}

impl Default for RatesConfig {
    fn default() -> Self {
        Self {
            connections_per_ip: 100,
            subscriptions_per_ip: 2_000,
            filters_per_ip: 10_000,
            messages_per_s: 100,
            bytes_per_s: 1_048_576,
            messages_per_s_per_ip: 500,
            bytes_per_s_per_ip: 4_194_304,
            events_per_minute_per_ip: 3_000,
            burst_s: 10,
        }
    }
}
