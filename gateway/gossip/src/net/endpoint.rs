//! Opens the iroh endpoint: its sockets, iroh relays, and the address lookups that resolve endpoint ids.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    ops::Range,
    time::Duration,
};

use iroh::{
    Endpoint, RelayConfig, RelayMode, RelayUrl, SecretKey,
    address_lookup::{AddressLookupBuilder, PkarrRelayClient, PkarrResolver, memory::MemoryLookup},
    endpoint::{BindError, BindOpts, PortmapperConfig, QuicTransportConfig, VarInt, presets},
    tls::CaTlsConfig,
};
use nostr_gateway_sys::ca_certs;
use url::Url;

use super::{
    address_filter::Published, connection_tracker::ConnectionTracker, dht_lookup::DhtLookup,
    dns::system_resolver, pkarr_publisher::PkarrPublisher, shared_dht::SharedDht,
    throttled_lookup::ThrottledLookup,
};
use crate::{
    GossipError,
    config::{DiscoveryConfig, EndpointConfig, IrohRelays},
};

/// iroh pings each path after 5 s anyway. The interval is random, because two gateways with the same one would
/// often ping at the same time.
const KEEP_ALIVE_MS: Range<u32> = 4_500..5_000;

/// Limits on unread data, in bytes: per connection, and per stream. The library's default is unlimited.
const RECEIVE_WINDOW: u32 = 4 << 20;
const STREAM_WINDOW: u32 = 1 << 20;
/// Streams that a peer may have open on one connection. A fetch takes a bidirectional one. Gossip takes a
/// unidirectional one for each of at most 100 topics, and a closed one counts until all of it has arrived.
const BIDI_STREAMS: u32 = 64;
const UNI_STREAMS: u32 = 128;
/// Limit on unread datagrams, in bytes: a join request for each topic.
const DATAGRAM_BUFFER: usize = 16 << 10;

/// Opens the endpoint's sockets. Needs no network: nothing is resolved or contacted before it returns.
///
/// # Errors
/// When the address is in use or not ours, or a setting is malformed.
pub async fn bind(
    config: &EndpointConfig,
    discovery: &DiscoveryConfig,
    key: SecretKey,
    configured: MemoryLookup,
    connection_tracker: ConnectionTracker,
) -> Result<Endpoint, GossipError> {
    let idle_timeout_ms = config.idle_timeout_s * 1_000;
    let keep_alive_ms = rand::random_range(KEEP_ALIVE_MS).min(idle_timeout_ms / 3);
    let transport = QuicTransportConfig::builder()
        .max_idle_timeout(Some(VarInt::from_u32(idle_timeout_ms).into()))
        .keep_alive_interval(Duration::from_millis(keep_alive_ms.into()))
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .max_concurrent_bidi_streams(VarInt::from_u32(BIDI_STREAMS))
        .max_concurrent_uni_streams(VarInt::from_u32(UNI_STREAMS))
        .datagram_receive_buffer_size(Some(DATAGRAM_BUFFER))
        .build();
    let mut builder = Endpoint::builder(presets::Minimal)
        .secret_key(key)
        .dns_resolver(system_resolver())
        .relay_mode(relay_mode(&config.iroh_relays)?)
        .transport_config(transport)
        .hooks(connection_tracker.clone())
        // `PortMapping` does this with more protocols.
        .portmapper_config(PortmapperConfig::Disabled)
        .clear_ip_transports();
    for (address, required) in sockets(config.bind) {
        let options = BindOpts::default().set_is_required(required);
        builder = builder
            .bind_addr_with_opts(address, options)
            .map_err(|error| bind_error(config.bind, &error))?;
    }
    let trusted = trusted_certificates(config)
        .await
        .map_err(|reason| GossipError::Setting { setting: "endpoint.ca_file", reason })?;
    builder = builder.ca_tls_config(trusted);
    for address in &config.external_addresses {
        builder = builder.external_addr(*address);
    }
    let pkarr_relay = pkarr_relay(&config.pkarr_relay)?;
    let endpoint = builder.bind().await.map_err(|error| match error {
        BindError::Sockets { ref source, .. } => bind_error(config.bind, source),
        ref other => bind_error(config.bind, other),
    })?;

    let lookups = endpoint.address_lookup().map_err(|_| GossipError::Closed)?;
    lookups.add(configured);
    if let Some(url) = pkarr_relay {
        let filter = Published::of(config, discovery).filter();
        let resolver = endpoint.dns_resolver().map_err(|_| GossipError::Closed)?.clone();
        let client = PkarrRelayClient::new(url.clone(), endpoint.tls_config().clone(), resolver);
        lookups.add(PkarrPublisher::new(client, endpoint.secret_key().clone(), filter));
        add(&endpoint, &connection_tracker, "pkarr relay", PkarrResolver::builder(url));
    }
    Ok(endpoint)
}

/// Trusts the certificates of browsers and of `endpoint.ca_file`.
pub async fn trusted_certificates(config: &EndpointConfig) -> Result<CaTlsConfig, String> {
    let verifier = ca_certs::verifier(ca_certs::read(&config.ca_file).await?, Vec::new());
    Ok(CaTlsConfig::custom_server_cert_verifier(std::sync::Arc::new(move |_| Ok(verifier.clone()))))
}

/// Adds addresses that may be outdated. They may change at any time.
pub fn add_hints(endpoint: &Endpoint, hints: MemoryLookup) {
    if let Ok(lookups) = endpoint.address_lookup() {
        lookups.add(hints);
    }
}

/// Adds the address lookup in the Mainline DHT. `connection_tracker` is that of the endpoint.
pub fn add_dht(
    endpoint: &Endpoint,
    connection_tracker: &ConnectionTracker,
    dht: SharedDht,
    published: Published,
) {
    add(
        endpoint,
        connection_tracker,
        "Mainline DHT",
        DhtLookup::new(dht, endpoint.secret_key().clone(), published.filter()),
    );
}

/// Adds a lookup that queries other machines, throttled for lost neighbors. If it cannot start, the gateway
/// runs without it.
fn add(
    endpoint: &Endpoint,
    connection_tracker: &ConnectionTracker,
    name: &str,
    builder: impl AddressLookupBuilder,
) {
    let Ok(lookups) = endpoint.address_lookup() else { return };
    match builder.into_address_lookup(endpoint) {
        Ok(lookup) => lookups.add(ThrottledLookup::new(lookup, connection_tracker.clone())),
        Err(error) => tracing::warn!(%error, "cannot look addresses up by {name}"),
    }
}

/// The sockets for `endpoint.bind`, and whether each is required. An unspecified address means all
/// interfaces, so the other address family gets the same port if possible.
fn sockets(bind: SocketAddr) -> Vec<(SocketAddr, bool)> {
    let mut sockets = vec![(bind, true)];
    if bind.ip().is_unspecified() {
        let other: IpAddr = match bind {
            SocketAddr::V4(_) => Ipv6Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv4Addr::UNSPECIFIED.into(),
        };
        sockets.push((SocketAddr::new(other, bind.port()), false));
    }
    sockets
}

fn bind_error(address: SocketAddr, error: &dyn std::error::Error) -> GossipError {
    let mut reason = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let text = error.to_string();
        if !reason.contains(&text) {
            reason = format!("{reason}: {text}");
        }
        cause = error.source();
    }
    GossipError::Bind { address, reason }
}

pub fn relay_mode(relays: &IrohRelays) -> Result<RelayMode, GossipError> {
    match relays {
        IrohRelays::Default => Ok(RelayMode::Default),
        IrohRelays::Disabled => Ok(RelayMode::Disabled),
        IrohRelays::Urls(urls) => {
            let urls = urls.iter().map(|url| {
                url.parse::<RelayUrl>().map_err(|error| GossipError::Setting {
                    setting: "endpoint.iroh_relays",
                    reason: format!("{url:?} is not a URL ({error})"),
                })
            });
            Ok(RelayMode::Custom(urls.map(|url| url.map(relay_config)).collect::<Result<_, _>>()?))
        }
    }
}

/// QUIC address discovery needs a certificate. iroh would ask a relay without one in vain, for 30 MB a day.
fn relay_config(url: RelayUrl) -> RelayConfig {
    let mut config = RelayConfig::from(url);
    config.quic.take_if(|_| config.url.scheme() == "http");
    config
}

fn pkarr_relay(url: &str) -> Result<Option<Url>, GossipError> {
    if url.is_empty() {
        return Ok(None);
    }
    let setting_error = |reason| GossipError::Setting { setting: "endpoint.pkarr_relay", reason };
    let url: Url =
        url.parse().map_err(|error| setting_error(format!("{url:?} is not a URL ({error})")))?;
    // The packets go to BASE/KEY: a URL that cannot be a base would fail at every request.
    if !matches!(url.scheme(), "http" | "https") {
        return Err(setting_error(format!("{url}: expected an http or https URL")));
    }
    Ok(Some(url))
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use futures_util::stream::BoxStream;
    use iroh::{
        EndpointId,
        address_lookup::{AddressLookup, Error, Item},
    };

    use super::*;

    /// A lookup that counts its queries.
    #[derive(Debug, Default, Clone)]
    struct Counting(Arc<AtomicUsize>);

    impl AddressLookup for Counting {
        fn resolve(&self, _peer: EndpointId) -> Option<BoxStream<'static, Result<Item, Error>>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            None
        }
    }

    fn on(bind: SocketAddr) -> EndpointConfig {
        EndpointConfig { bind, iroh_relays: IrohRelays::Disabled, ..EndpointConfig::default() }
    }

    #[tokio::test]
    async fn a_port_in_use_names_the_setting() {
        let taken = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let result = bind(
            &on(address),
            &DiscoveryConfig::default(),
            SecretKey::generate(),
            MemoryLookup::new(),
            ConnectionTracker::default(),
        )
        .await;
        let error = result.map(drop).unwrap_err().to_string();
        assert!(error.starts_with("endpoint.bind: "), "{error}");
        let in_use = if cfg!(windows) { "os error 10048" } else { "in use" };
        assert!(error.contains(&address.to_string()) && error.contains(in_use), "{error}");
    }

    #[tokio::test]
    async fn address_lookups_are_throttled_for_lost_neighbors() {
        let (connection_tracker, lookup) = (ConnectionTracker::default(), Counting::default());
        let config = on((Ipv4Addr::LOCALHOST, 0).into());
        let (discovery, key) = (DiscoveryConfig::default(), SecretKey::generate());
        let bound =
            bind(&config, &discovery, key, MemoryLookup::new(), connection_tracker.clone()).await;
        let endpoint = bound.unwrap();
        add(&endpoint, &connection_tracker, "test", lookup.clone());
        let peer = SecretKey::generate().public();
        let lookups = || {
            (0..3).for_each(|_| drop(endpoint.address_lookup().unwrap().resolve(peer)));
            lookup.0.swap(0, Ordering::Relaxed)
        };
        assert_eq!(lookups(), 3);
        connection_tracker.mark_lost(peer);
        assert_eq!(lookups(), 1);
        endpoint.close().await;
    }

    #[test]
    fn malformed_urls_name_the_setting() {
        let error = relay_mode(&IrohRelays::Urls(vec!["defualt".into()])).unwrap_err();
        assert!(error.to_string().starts_with("endpoint.iroh_relays: "), "{error}");
        for bad in ["nonsense", "ftp://example.com"] {
            let error = pkarr_relay(bad).unwrap_err();
            assert!(error.to_string().starts_with("endpoint.pkarr_relay: "), "{error}");
        }
        assert!(pkarr_relay("").unwrap().is_none());
    }

    #[tokio::test]
    async fn a_file_without_authorities_names_the_setting() {
        let config =
            EndpointConfig { ca_file: "absent.pem".into(), ..on((Ipv4Addr::LOCALHOST, 0).into()) };
        let discovery = DiscoveryConfig::default();
        let key = SecretKey::generate();
        let bound =
            bind(&config, &discovery, key, MemoryLookup::new(), ConnectionTracker::default()).await;
        let error = bound.map(drop).unwrap_err().to_string();
        assert!(error.starts_with("endpoint.ca_file: absent.pem: "), "{error}");
    }

    #[test]
    fn all_interfaces_means_both_families() {
        let families = |bind: &str| sockets(bind.parse().unwrap()).len();
        assert_eq!(families("0.0.0.0:4000"), 2);
        assert_eq!(families("[::]:0"), 2);
        assert_eq!(families("127.0.0.1:0"), 1);
    }
}
