//! Selects which addresses of this gateway are published.

use std::borrow::Cow;

use iroh::{TransportAddr, address_lookup::AddrFilter};
use nostr_gateway_protocol::is_global;

use crate::config::{DiscoveryConfig, EndpointConfig, IrohRelays, PublishAddresses};

/// The IP addresses that go to public directories: the Mainline DHT and a pkarr relay. The URL of the iroh
/// relay always does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Published {
    None,
    /// Private addresses are useless to others, and reveal the structure of a network.
    Global,
    /// For a DHT of your own.
    All,
}

impl Published {
    pub fn of(endpoint: &EndpointConfig, discovery: &DiscoveryConfig) -> Self {
        let needs_none =
            endpoint.iroh_relays != IrohRelays::Disabled && endpoint.external_addresses.is_empty();
        match discovery.publish_addresses {
            PublishAddresses::Relay => Self::None,
            _ if discovery.dht_private_addresses => Self::All,
            PublishAddresses::Auto if needs_none => Self::None,
            _ => Self::Global,
        }
    }

    pub fn filter(self) -> AddrFilter {
        let passes = move |address: &&TransportAddr| match address {
            TransportAddr::Relay(_) => true,
            TransportAddr::Ip(address) if self == Self::Global => is_global(address.ip()),
            _ => self == Self::All,
        };
        AddrFilter::new(move |all| Cow::Owned(all.iter().filter(passes).cloned().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept(published: Published, addresses: &[&str]) -> Vec<String> {
        let all: Vec<_> = addresses
            .iter()
            .map(|text| match text.parse() {
                Ok(address) => TransportAddr::Ip(address),
                Err(_) => TransportAddr::Relay(text.parse().unwrap()),
            })
            .collect();
        let kept = published.filter().apply(&all).into_owned();
        addresses
            .iter()
            .zip(&all)
            .filter(|(_, address)| kept.contains(address))
            .map(|(text, _)| (*text).to_owned())
            .collect()
    }

    const PRIVATE: &[&str] = &[
        "10.1.2.3:1",
        "172.16.0.1:1",
        "192.168.1.1:1",
        "127.0.0.1:1",
        "169.254.1.1:1",
        "100.64.0.1:1",
        "100.127.255.254:1",
        "0.0.0.0:1",
        "192.0.0.8:1",
        "198.19.0.1:1",
        "224.0.0.251:1",
        "255.255.255.255:1",
        "[::1]:1",
        "[::]:1",
        "[fe80::1]:1",
        "[fd00::1]:1",
        "[fc00::1]:1",
        "[ff02::fb]:1",
        "[2001:db8::1]:1",
        "[::ffff:10.0.0.1]:1",
    ];
    const PUBLIC: &[&str] = &[
        "1.1.1.1:1",
        "100.63.0.1:1",
        "100.128.0.1:1",
        "172.32.0.1:1",
        "[2606:4700::1]:1",
        "https://relay.example/",
    ];

    #[test]
    fn private_addresses_are_not_published() {
        assert_eq!(kept(Published::Global, PRIVATE), Vec::<String>::new());
        assert_eq!(kept(Published::Global, PUBLIC), PUBLIC);
    }

    #[test]
    fn by_default_only_the_iroh_relay_is_published() {
        let (mut endpoint, mut discovery) = (EndpointConfig::default(), DiscoveryConfig::default());
        assert_eq!(kept(Published::of(&endpoint, &discovery), PUBLIC), ["https://relay.example/"]);
        endpoint.external_addresses.push("1.1.1.1:1".parse().unwrap());
        assert_eq!(Published::of(&endpoint, &discovery), Published::Global);
        endpoint = EndpointConfig { iroh_relays: IrohRelays::Disabled, ..Default::default() };
        assert_eq!(Published::of(&endpoint, &discovery), Published::Global);
        discovery.publish_addresses = PublishAddresses::Relay;
        discovery.dht_private_addresses = true;
        assert_eq!(Published::of(&endpoint, &discovery), Published::None);
    }

    #[test]
    fn a_private_dht_gets_all_addresses() {
        assert_eq!(kept(Published::All, PRIVATE), PRIVATE);
        assert_eq!(kept(Published::All, PUBLIC), PUBLIC);
    }
}
