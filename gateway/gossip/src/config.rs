//! The configuration sections `[endpoint]`, `[discovery]` and `[sync]`.

use std::{net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

/// `[endpoint]`: the iroh endpoint.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndpointConfig {
    /// UDP address and port; port 0 picks a free one. Set a port to forward it on a router.
    pub bind: SocketAddr,
    /// Additional addresses to announce, such as the public address of a forwarded port.
    pub external_addresses: Vec<SocketAddr>,
    /// `"default"`, `"disabled"`, one URL of an iroh relay, or a list of URLs.
    pub iroh_relays: IrohRelays,
    /// Base URL of a pkarr relay that resolves endpoint ids to addresses; empty for none.
    pub pkarr_relay: String,
    /// PEM file with additional CA certificates for your own iroh and pkarr relays; empty for none.
    pub ca_file: PathBuf,
    /// Seconds without a packet after which a connection ends. The lower value of its two sides applies.
    pub idle_timeout_s: u32,
}

/// `endpoint.iroh_relays`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "IrohRelaysForm", into = "IrohRelaysForm")]
pub enum IrohRelays {
    Default,
    Disabled,
    Urls(Vec<String>),
}

/// Its form in the file: a word, a URL, or a list of URLs.
#[derive(Clone, Serialize, Deserialize)]
#[serde(untagged)]
enum IrohRelaysForm {
    Word(String),
    List(Vec<String>),
}

impl From<IrohRelaysForm> for IrohRelays {
    fn from(form: IrohRelaysForm) -> Self {
        match form {
            IrohRelaysForm::Word(word) if word == "default" => Self::Default,
            IrohRelaysForm::Word(word) if word == "disabled" => Self::Disabled,
            IrohRelaysForm::Word(url) => Self::Urls(vec![url]),
            IrohRelaysForm::List(urls) => Self::Urls(urls),
        }
    }
}

impl From<IrohRelays> for IrohRelaysForm {
    fn from(relays: IrohRelays) -> Self {
        match relays {
            IrohRelays::Default => Self::Word("default".to_owned()),
            IrohRelays::Disabled => Self::Word("disabled".to_owned()),
            IrohRelays::Urls(urls) => Self::List(urls),
        }
    }
}

impl Default for EndpointConfig {
    fn default() -> Self {
        Self {
            bind: SocketAddr::from(([0, 0, 0, 0], 0)),
            external_addresses: Vec::new(),
            iroh_relays: IrohRelays::Default,
            pkarr_relay: String::new(),
            ca_file: PathBuf::new(),
            idle_timeout_s: 20,
        }
    }
}

/// `[sync]`: reconciliation with neighbors.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SyncConfig {
    /// Seconds between two reconciliations with a neighbor, when nothing triggers an earlier one.
    pub interval_s: u64,
    /// Bytes of events per minute exchanged with one peer, for each direction.
    pub max_bytes_per_minute: u64,
    /// Seconds after which the roster of a private topic needs confirmation; 0 for never.
    pub max_roster_age_s: u64,
}

impl Default for SyncConfig {
    fn default() -> Self {
        Self { interval_s: 60, max_bytes_per_minute: 268_435_456, max_roster_age_s: 259_200 }
    }
}

/// `[discovery]`: how members of a topic find each other.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiscoveryConfig {
    /// Use the Mainline DHT, for topics and for addresses.
    pub dht: bool,
    /// `host:port` of the bootstrap nodes; empty for the public ones.
    pub dht_bootstrap: Vec<String>,
    /// Publish private addresses in the DHT. Only for a DHT of your own.
    pub dht_private_addresses: bool,
    pub publish_addresses: PublishAddresses,
    /// Find gateways on the local network.
    pub mdns: bool,
    /// mDNS service name. Only gateways with the same name find each other.
    pub mdns_service: String,
    /// Known gateways to join: an endpoint id, or `ID@IP:PORT`.
    pub peers: Vec<String>,
    /// Maximum peers taken from the DHT records of one minute.
    pub records_per_minute: usize,
    /// Number of retries of a failed DHT operation.
    pub retries: u32,
    /// Maximum random delay before retries and discovery rounds, in milliseconds.
    pub jitter_ms: u64,
    /// Timeout of one DHT operation or join attempt, in milliseconds.
    pub timeout_ms: u64,
    /// Maximum seconds between two published records while there are enough neighbors; with few it is a minute.
    pub republish_s: u64,
}

/// `discovery.publish_addresses`: what the DHT and a pkarr relay learn about how to reach this gateway.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PublishAddresses {
    /// As `Relay`, unless other settings say that the gateway is reached by IP address.
    Auto,
    /// Only the URL of its iroh relay.
    Relay,
    /// Its IP addresses, too.
    All,
}

impl Default for DiscoveryConfig {
    fn default() -> Self {
        Self {
            dht: true,
            dht_bootstrap: Vec::new(),
            dht_private_addresses: false,
            publish_addresses: PublishAddresses::Auto,
            mdns: true,
            mdns_service: "nostr-gateway".to_owned(),
            peers: Vec::new(),
            records_per_minute: 10,
            retries: 3,
            jitter_ms: 500,
            timeout_ms: 5_000,
            republish_s: 300,
        }
    }
}
