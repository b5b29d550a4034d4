//! The origin of an event: client, peer, import or relay.

use std::{
    fmt,
    net::{IpAddr, Ipv6Addr},
    sync::Arc,
};

use nostr_gateway_protocol::{Event, PublicKey, TopicName, hex, kinds};
use serde::{Deserialize, Serialize};

use crate::{Role, Viewer};

/// An iroh endpoint id: the ed25519 public key of another gateway.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PeerId(pub [u8; 32]);

impl PeerId {
    /// Parses 64 hex digits, in upper or lower case.
    pub fn parse(text: &str) -> Option<Self> {
        hex::decode(&text.trim().to_ascii_lowercase()).map(Self)
    }
}

impl fmt::Display for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

impl fmt::Debug for PeerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0[..5]))
    }
}

/// Prefixes of the log names of swarms and of upstream relays.
const SWARM: &str = "topic/";
const UPSTREAM: &str = "upstream/";
/// Precedes the log name that an event has at the replica which first stored it.
const COPY: &str = "replica/";

/// The log names of clients and of imports.
const CLIENT: &str = "client";
const IMPORT: &str = "import";

/// The stream as which plugins see the messages of an inbox. No `[[upstream]]` can have this name.
pub const INBOX: &str = "@inbox";

/// Where an event came from. It is never sent back there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// A websocket connection to this relay, with its authenticated keys.
    Client { connection: u64, address: IpAddr, viewer: Arc<Viewer> },
    /// A gossip message; `peer` is only the last hop.
    Gossip { topic: TopicName, peer: PeerId },
    /// Fetched from a peer over our own ALPN, after the topic announced it.
    Fetch { topic: TopicName, peer: PeerId },
    /// Fetched from a peer during a reconciliation.
    Sync { topic: TopicName, peer: PeerId },
    /// A file that the operator imports.
    Import,
    /// Another relay. `stream` is the name in `[[upstream]]`; the URL is normalized
    /// ([`nostr_gateway_protocol::normal_url`]).
    Upstream { stream: Arc<str>, url: Arc<str> },
}

impl Origin {
    /// All values of [`Self::kind`].
    pub const KINDS: [&str; 6] = ["client", "gossip", "fetch", "sync", "import", "upstream"];

    /// The kind of origin, for logs, metrics, manifests and plugins.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::Client { .. } => "client",
            Self::Gossip { .. } => "gossip",
            Self::Fetch { .. } => "fetch",
            Self::Sync { .. } => "sync",
            Self::Import => "import",
            Self::Upstream { .. } => "upstream",
        }
    }

    /// The topic that delivered the event, whose swarm therefore has it.
    pub fn topic(&self) -> Option<&TopicName> {
        self.peer().map(|(topic, _)| topic)
    }

    /// The same with the neighbor that delivered it.
    pub const fn peer(&self) -> Option<(&TopicName, PeerId)> {
        match self {
            Self::Gossip { topic, peer }
            | Self::Fetch { topic, peer }
            | Self::Sync { topic, peer } => Some((topic, *peer)),
            Self::Client { .. } | Self::Import | Self::Upstream { .. } => None,
        }
    }

    /// The same origin, but a client has the operator's access.
    pub fn by_operator(mut self) -> Self {
        if let Self::Client { viewer, .. } = &mut self {
            *viewer = Arc::new(Role::Operator.into());
        }
        self
    }

    /// The same origin, but a client is an outsider: see [`Viewer::is_outsider`].
    pub fn by_outsider(mut self) -> Self {
        if let Self::Client { viewer, .. } = &mut self {
            *viewer = Arc::new(Viewer::clone(viewer).into_outsider());
        }
        self
    }

    /// The same origin, for a held event whose own client was or was not a local user.
    pub(crate) fn with_local_user(mut self, is_local_user: bool) -> Self {
        if let Self::Client { viewer, .. } = &mut self {
            *viewer = Arc::new(Viewer::clone(viewer).with_local_user(is_local_user));
        }
        self
    }

    /// Whether the event is from a program on this machine, or from the operator's file.
    pub(crate) fn is_trusted(&self) -> bool {
        matches!(self, Self::Import) || self.viewer().is_some_and(Viewer::is_local_user)
    }

    /// Whether it is the result of [`Self::unknown_client`].
    pub fn is_from_log(&self) -> bool {
        matches!(self, Self::Client { connection: 0, address, .. } if *address == Ipv6Addr::UNSPECIFIED)
    }

    /// The read access of the client that published the event.
    pub fn viewer(&self) -> Option<&Viewer> {
        match self {
            Self::Client { viewer, .. } => Some(viewer),
            _ => None,
        }
    }

    /// The authenticated keys of the client that sends a gift wrap, whose own key is random. Empty for other
    /// events.
    pub fn wrap_senders(&self, event: &Event) -> Vec<PublicKey> {
        match self.viewer() {
            Some(viewer) if event.kind == kinds::GIFT_WRAP => {
                viewer.keys().iter().copied().collect()
            }
            _ => Vec::new(),
        }
    }

    /// Whether a client or the operator submitted this event on purpose, rather than a peer or relay offering
    /// all it has.
    pub const fn is_explicit(&self) -> bool {
        matches!(self, Self::Client { .. } | Self::Import)
    }

    /// The name of the origin in the event log; see [`crate::LogEntry::origin`].
    pub fn log_name(&self) -> String {
        match self {
            Self::Client { .. } => CLIENT.to_owned(),
            Self::Import => IMPORT.to_owned(),
            Self::Gossip { topic, .. } | Self::Fetch { topic, .. } | Self::Sync { topic, .. } => {
                swarm_name(topic)
            }
            Self::Upstream { stream, url } => relay_name(stream, url),
        }
    }

    /// Parses a log name. The log does not record which client or peer it was. A replica's copy has the origin
    /// that it had there.
    pub fn of_log_name(name: &str) -> Self {
        match LoggedOrigin::parse(name) {
            LoggedOrigin::Swarm { topic } => match TopicName::new(topic) {
                Ok(topic) => Self::Gossip { topic, peer: PeerId([0; 32]) },
                Err(_) => Self::unknown_client(),
            },
            LoggedOrigin::Relay { stream, url } => {
                Self::Upstream { stream: stream.into(), url: url.unwrap_or_default().into() }
            }
            LoggedOrigin::Import => Self::Import,
            LoggedOrigin::Client | LoggedOrigin::Unknown => Self::unknown_client(),
        }
    }

    /// A client without a connection and without rights, for submitting a stored event again.
    pub fn unknown_client() -> Self {
        Self::Client {
            connection: 0,
            address: Ipv6Addr::UNSPECIFIED.into(),
            viewer: Arc::default(),
        }
    }
}

/// What a log name tells about an origin. Code decides by this type, and never by the name's text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LoggedOrigin<'n> {
    Client,
    Import,
    Swarm {
        topic: &'n str,
    },
    /// Older entries have no URL.
    Relay {
        stream: &'n str,
        url: Option<&'n str>,
    },
    Unknown,
}

impl<'n> LoggedOrigin<'n> {
    fn parse(name: &'n str) -> Self {
        let name = name.strip_prefix(COPY).unwrap_or(name);
        if let Some(topic) = name.strip_prefix(SWARM) {
            return Self::Swarm { topic };
        }
        if let Some(relay) = name.strip_prefix(UPSTREAM) {
            return match relay.split_once('/') {
                Some((stream, url)) => Self::Relay { stream, url: Some(url) },
                None => Self::Relay { stream: relay, url: None },
            };
        }
        match name {
            CLIENT => Self::Client,
            IMPORT => Self::Import,
            _ => Self::Unknown,
        }
    }
}

/// The log name of events that a relay delivered to a stream. Stream names contain no slash.
pub fn relay_name(stream: &str, url: &str) -> String {
    format!("{UPSTREAM}{stream}/{url}")
}

/// Whether a log name stands for the relay with this URL, through any stream. Older entries name only the
/// stream, so they match every relay of it.
pub fn is_from_relay(log_name: &str, stream: &str, url: &str) -> bool {
    match LoggedOrigin::parse(log_name) {
        LoggedOrigin::Relay { url: Some(logged), .. } => logged == url,
        LoggedOrigin::Relay { stream: logged, url: None } => logged == stream,
        _ => false,
    }
}

/// The log name of a replica's copy of an event with this origin.
pub fn copy_name(origin: &Origin) -> String {
    format!("{COPY}{}", origin.log_name())
}

/// Whether a log name stands for the copy of another replica.
pub fn is_from_replica(log_name: &str) -> bool {
    log_name.starts_with(COPY)
}

/// Whether a log name stands for the swarm of any topic, also one of replicas.
pub fn is_from_swarm(log_name: &str) -> bool {
    is_from_replica(log_name) || matches!(LoggedOrigin::parse(log_name), LoggedOrigin::Swarm { .. })
}

/// Whether a log name stands for a peer or another relay.
pub fn is_fetched(log_name: &str) -> bool {
    is_from_swarm(log_name) || matches!(LoggedOrigin::parse(log_name), LoggedOrigin::Relay { .. })
}

/// Whether a log name stands for a client of this gateway.
pub fn is_from_client(log_name: &str) -> bool {
    !is_from_replica(log_name) && LoggedOrigin::parse(log_name) == LoggedOrigin::Client
}

/// The log name of all events that a topic's swarm delivered.
pub fn swarm_name(topic: &TopicName) -> String {
    format!("{SWARM}{topic}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_names_preserve_the_kind_of_origin() {
        let topic = TopicName::new("x").unwrap();
        let peer = PeerId([7; 32]);
        let viewer = Arc::default();
        for origin in [
            Origin::Client { connection: 7, address: [127, 0, 0, 1].into(), viewer },
            Origin::Gossip { topic, peer },
            Origin::Import,
            Origin::Upstream { stream: "s".into(), url: "wss://a/x".into() },
        ] {
            let name = origin.log_name();
            let again = Origin::of_log_name(&name);
            assert_eq!((again.kind(), again.log_name()), (origin.kind(), name));
        }
        assert_eq!(Origin::of_log_name("upstream/s").kind(), "upstream");
    }

    #[test]
    fn log_names_identify_the_relay() {
        let origin = Origin::Upstream { stream: "s".into(), url: "wss://a/x".into() };
        let name = origin.log_name();
        assert!(is_from_relay(&name, "s", "wss://a/x"));
        assert!(is_from_relay(&name, "t", "wss://a/x"), "through any stream");
        assert!(is_from_relay(&copy_name(&origin), "s", "wss://a/x"), "through any replica");
        assert!(!is_from_relay(&name, "s", "wss://a"));
        assert!(is_from_relay("upstream/s", "s", "wss://a"), "the older format");
        assert!(!is_from_relay("upstream/t", "s", "wss://a"));
        assert!(!is_from_relay("client", "s", "wss://a"));
    }

    #[test]
    fn only_the_log_name_client_stands_for_a_client() {
        assert!(is_from_client("client"));
        for name in ["import", "topic/client", "upstream/client", "replica/client", "clients", ""] {
            assert!(!is_from_client(name), "{name}");
        }
    }
}
