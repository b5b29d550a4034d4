//! Carries gift wraps to the inbox of another gateway (`docs/spec/protocol.md`).
//!
//! Each inbox, and each connection to one, has an endpoint of its own, so that neither can be linked to the
//! gateway's identity in topics. These endpoints publish no addresses: the card says how to reach an inbox.

mod quota;
mod sender;
mod server;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use iroh::{
    Endpoint, RelayMode, RelayUrl, SecretKey,
    endpoint::{PortmapperConfig, QuicTransportConfig, VarInt, presets},
};
use nostr_gateway_protocol::inbox;
use url::Url;

pub use sender::InboxConnection;
pub use server::InboxServer;

use super::{config::EndpointConfig, net::endpoint};

/// Limit on the unread data of a connection, in bytes.
const RECEIVE_WINDOW: u32 = 64 << 10;

/// The iroh relays of the configuration.
pub fn configured_relays(config: &EndpointConfig) -> Vec<Url> {
    let Ok(mode) = endpoint::relay_mode(&config.iroh_relays) else { return Vec::new() };
    mode.relay_map().urls::<Vec<_>>().into_iter().map(Url::from).collect()
}

/// Where an inbox listens. The address in its card may be that of a router.
pub fn local_socket(config: &EndpointConfig, address: SocketAddr) -> SocketAddr {
    let ip = match address {
        _ if !config.bind.ip().is_unspecified() => config.bind.ip(),
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    SocketAddr::new(ip, address.port())
}

/// Opens an endpoint at this iroh relay. Without a socket, it has no IP address that it could tell its peers.
async fn bind(
    config: &EndpointConfig,
    key: SecretKey,
    relay: Option<Url>,
    socket: Option<SocketAddr>,
) -> Result<Endpoint, String> {
    let transport = QuicTransportConfig::builder()
        .receive_window(VarInt::from_u32(RECEIVE_WINDOW))
        .datagram_receive_buffer_size(None)
        .max_concurrent_bidi_streams(VarInt::from_u32(1))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .build();
    let trusted = endpoint::trusted_certificates(config).await?;
    let mut builder = Endpoint::builder(presets::Minimal)
        .secret_key(key)
        .dns_resolver(crate::net::dns::system_resolver())
        .alpns(vec![inbox::ALPN.to_vec()])
        .relay_mode(
            relay.map_or(RelayMode::Disabled, |url| RelayMode::custom([RelayUrl::from(url)])),
        )
        .transport_config(transport)
        .ca_tls_config(trusted)
        .portmapper_config(PortmapperConfig::Disabled)
        .clear_ip_transports();
    if let Some(socket) = socket {
        builder =
            builder.bind_addr(local_socket(config, socket)).map_err(|error| error.to_string())?;
    }
    builder.bind().await.map_err(|error| format!("{error:#}"))
}
