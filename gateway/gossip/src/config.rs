//! The configuration sections `[endpoint]`, `[discovery]` and `[sync]`.

use std::{net::SocketAddr, path::PathBuf};

use nostr_gateway_pipeline::{
    section,
    settings::{CENTURY_S, MAX_BYTES, Unit, checks},
};
use serde::{Deserialize, Serialize};

section! {
    /// The iroh endpoint that connects to other gateways (QUIC over UDP).
    EndpointConfig ["endpoint"] {
        /// UDP address and port; port 0 chooses any free port. Set a port if your router forwards it.
        bind: SocketAddr = SocketAddr::from(([0, 0, 0, 0], 0)), Text(checks::address);
        /// Additional addresses to announce, like the public address of a forwarded port:
        /// `["203.0.113.7:4433"]`.
        external_addresses: Vec<SocketAddr> = Vec::new(), Texts(checks::address_with_port);
        /// iroh relays, which help to connect through firewalls: `"default"` (public ones), `"disabled"`,
        /// an `http://` or `https://` URL, or a list of URLs.
        iroh_relays: IrohRelays = IrohRelays::Default,
            WordOrTexts(&["default", "disabled"], checks::http_url);
        /// The `http://` or `https://` URL of a pkarr relay, which resolves endpoint ids to addresses;
        /// empty for none.
        pkarr_relay: String = String::new(), Text(checks::http_url_or_empty);
        /// PEM file with additional CA certificates for your own iroh and pkarr relays; empty for none.
        ca_file: PathBuf = PathBuf::new(), Text(checks::any);
        /// Seconds without a packet after which a connection to another gateway ends. The lower value of
        /// its two sides applies.
        idle_timeout_s: u32 = 20, Amount(Unit::Seconds, 5, 300);
    }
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

section! {
    /// Gateways in a topic exchange missing events: when they connect, after missed messages, and
    /// periodically.
    SyncConfig ["sync"] {
        /// Seconds between two periodic synchronizations of a topic. Each goes to one neighbor in turn and
        /// covers the events of the last hour; one per hour covers all events.
        interval_s: u64 = 60, Amount(Unit::Seconds, 1, 86_400);
        /// Bytes of events per minute exchanged with one other gateway, for each direction.
        max_bytes_per_minute: u64 = 268_435_456, Amount(Unit::Bytes, 1_048_576, MAX_BYTES);
        /// Ask neighbors for deletions, new versions and the events that local clients miss. Also ask them, and further
        /// members, for the events of followed authors. Both learn your owners and their follows. Neighbors also learn
        /// what your clients look up.
        ask_neighbors: bool = true, Switch;
        /// Answer the queries of other gateways with events from all joined public topics. Also tell the members of a
        /// topic which neighbors this gateway has there.
        answer_neighbors: bool = true, Switch;
        /// Seconds for which the admin's signature on a private topic's members is valid; 0 for ever. After
        /// that, events are sent only while two other members confirm it. Unless this is set, topics that
        /// were joined with version 0.2.0 or earlier have three days.
        max_roster_age_s: u64 = 2_592_000, Amount(Unit::Seconds, 0, CENTURY_S);
    }
}

section! {
    /// How gateways in a topic find each other.
    DiscoveryConfig ["discovery"] {
        /// Use the Mainline DHT to find topics and addresses.
        dht: bool = true, Switch;
        /// DHT nodes to start from, as `host:port`; empty for the public ones.
        dht_bootstrap: Vec<String> = Vec::new(), Texts(checks::host_and_port);
        /// Also publish private addresses in the DHT and to `endpoint.pkarr_relay`. Only for a DHT and a
        /// pkarr relay of your own.
        dht_private_addresses: bool = false, Switch;
        /// What the DHT and a pkarr relay learn. `"relay"`: only the URL of this gateway's iroh relay.
        /// `"all"`: also its IP addresses. `"auto"`: as `"relay"`, unless iroh relays are disabled, or
        /// `external_addresses` or `dht_private_addresses` is set. Neighbors learn the IP addresses in any
        /// case.
        publish_addresses: PublishAddresses = PublishAddresses::Auto,
            Text(checks::word::<PublishAddresses>);
        /// Find gateways on the local network.
        mdns: bool = true, Switch;
        /// The mDNS service name on the local network: 1 to 62 of a-z, 0-9 and `-`. Only gateways with the
        /// same name find each other.
        mdns_service: String = "nostr-gateway".to_owned(), Text(checks::mdns_service);
        /// Known gateways to connect to first: an endpoint id (64 hex digits), or `ID@IP:PORT`.
        peers: Vec<String> = Vec::new(), Texts(checks::peer);
        /// Maximum peers taken from the DHT records of one slot.
        records_per_minute: usize = 10, Number(1, 100);
        /// Retries after a failed DHT operation.
        retries: u32 = 3, Number(0, 10);
        /// Maximum random delay before retries and discovery rounds, in milliseconds.
        jitter_ms: u64 = 500, Amount(Unit::Milliseconds, 0, 60_000);
        /// Timeout of a DHT operation or an attempt to join, in milliseconds.
        timeout_ms: u64 = 5_000, Amount(Unit::Milliseconds, 1, 120_000);
        /// Maximum seconds between two DHT records of this gateway. While it searches for neighbors it publishes one
        /// every minute, and after five minutes without any, one every hour.
        republish_s: u64 = 900, Amount(Unit::Seconds, 1, 86_400);
    }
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
