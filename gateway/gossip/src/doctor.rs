//! Network checks of `nostr-gateway doctor`: UDP, DHT, mDNS, iroh relay, NAT and port mapping.
//!
//! A running gateway checks its own endpoint and DHT client. Otherwise temporary ones are used, with a new
//! key.

use std::{
    collections::BTreeSet,
    future::Future,
    io,
    net::{Ipv4Addr, SocketAddr, UdpSocket},
    time::Duration,
};

use iroh::{
    Endpoint, RelayMode, SecretKey, Watcher as _, address_lookup::memory::MemoryLookup,
    endpoint::RelayStatus, unstable_net_report::NetReport,
};
use nostr_gateway_sys::{plural::pluralize, tasks};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    Gossip,
    config::{DiscoveryConfig, EndpointConfig, IrohRelays},
    discovery::dht_client,
    net::{
        connection_tracker::ConnectionTracker, duplicate_identity, endpoint, shared_dht::SharedDht,
    },
};

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckStatus {
    Ok,
    /// It works, but not as well as it could.
    Warning,
    Failed,
    /// The check was not possible, or the feature is disabled.
    NotChecked,
}

/// One line of `doctor`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResult {
    pub what: String,
    pub verdict: CheckStatus,
    pub found: String,
    /// What to do about it.
    pub advice: Option<String>,
}

impl CheckResult {
    pub fn new(what: &str, verdict: CheckStatus, found: impl Into<String>) -> Self {
        Self { what: what.to_owned(), verdict, found: found.into(), advice: None }
    }

    pub fn advise(mut self, advice: impl Into<String>) -> Self {
        self.advice = Some(advice.into());
        self
    }
}

/// Names of the checks.
const UDP: &str = "UDP";
const DHT: &str = "DHT";
const MDNS: &str = "mDNS";
const RELAY: &str = "iroh relay";
const NAT: &str = "NAT";
const MAPPING: &str = "port mapping";
const IDENTITY: &str = "identity";
/// Not a network check, but listed here with the other names.
pub const KEYRING: &str = "keyring";

/// Timeouts for answers of DNS, the DHT, an iroh relay and the router.
const DNS_TIMEOUT: Duration = Duration::from_secs(10);
const DHT_TIMEOUT: Duration = Duration::from_secs(10);
const RELAY_TIMEOUT: Duration = Duration::from_secs(10);
const ROUTER_TIMEOUT: Duration = Duration::from_secs(6);
/// Timeout for our own multicast message to arrive.
const MULTICAST_TIMEOUT: Duration = Duration::from_secs(1);

/// The multicast group of mDNS. The test uses its own port, because another program may have that of mDNS.
const MDNS_GROUP: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);

/// Runs the checks without a running gateway.
pub async fn network(config: &EndpointConfig, discovery: &DiscoveryConfig) -> Vec<CheckResult> {
    // Do not publish the temporary key.
    let quiet = EndpointConfig { pkarr_relay: String::new(), ..config.clone() };
    let key = SecretKey::generate();
    let opened =
        endpoint::bind(&quiet, discovery, key, MemoryLookup::new(), ConnectionTracker::default())
            .await;
    let client = async {
        if !discovery.dht {
            return None;
        }
        match timeout(DNS_TIMEOUT, dht_client::attempt(dht_client::names(discovery))).await {
            Ok(attempt) => Some(attempt),
            Err(_) => {
                Some(Err("the names of the bootstrap nodes were not resolved in time".to_owned()))
            }
        }
    };
    match opened {
        Ok(endpoint) => {
            let checks = run_checks(&endpoint, config, discovery, client, None).await;
            endpoint.close().await;
            checks
        }
        Err(error) => {
            let advice = "stop the program that has this port, or choose another address in \
                          endpoint.bind";
            let udp = CheckResult::new(UDP, CheckStatus::Failed, error.to_string()).advise(advice);
            let (dht, mdns) = tokio::join!(check_dht(client), check_mdns(discovery.mdns, None));
            let unasked = |what| CheckResult::new(what, CheckStatus::NotChecked, "needs UDP");
            vec![udp, dht, mdns, unasked(RELAY), unasked(NAT), unasked(MAPPING)]
        }
    }
}

impl Gossip {
    /// Runs the checks of a running gateway.
    pub async fn check(
        &self,
        config: &EndpointConfig,
        discovery: &DiscoveryConfig,
    ) -> Vec<CheckResult> {
        let client = self.dht.as_ref().map(|dht| dht.now());
        let local = self.membership.launcher.local.as_ref();
        let mdns =
            local.map(|local| local.borrow().as_ref().map(BTreeSet::len).map_err(String::clone));
        let (endpoint, client) = (self.stack.endpoint(), std::future::ready(client));
        let mut checks = run_checks(&endpoint, config, discovery, client, mdns).await;
        if self.has_duplicate_identity() {
            checks.push(CheckResult::new(
                IDENTITY,
                CheckStatus::Failed,
                duplicate_identity::PROBLEM,
            ));
        }
        checks
    }
}

async fn run_checks(
    endpoint: &Endpoint,
    config: &EndpointConfig,
    discovery: &DiscoveryConfig,
    client: impl Future<Output = Option<Result<SharedDht, String>>>,
    mdns: Option<Result<usize, String>>,
) -> Vec<CheckResult> {
    let bound: Vec<_> = endpoint.bound_sockets().iter().map(ToString::to_string).collect();
    let udp = CheckResult::new(UDP, CheckStatus::Ok, format!("bound to {}", bound.join(" and ")));
    let (dht, mdns, [relay, nat], mapping) = tokio::join!(
        check_dht(client),
        check_mdns(discovery.mdns, mdns),
        check_from_outside(endpoint, config),
        check_mapping(config),
    );
    vec![udp, dht, mdns, relay, nat, mapping]
}

async fn check_dht(client: impl Future<Output = Option<Result<SharedDht, String>>>) -> CheckResult {
    const ADVICE: &str = "check the network, DNS, and that the firewall lets UDP out; gateways on \
                          the local network and discovery.peers are found without the DHT";
    let client = match client.await {
        None => {
            return CheckResult::new(DHT, CheckStatus::NotChecked, "switched off (discovery.dht)");
        }
        Some(dht) => async { dht?.client().await }.await,
    };
    let client = match client {
        Ok(client) => client,
        Err(why) => return CheckResult::new(DHT, CheckStatus::Failed, why).advise(ADVICE),
    };
    if timeout(DHT_TIMEOUT, client.bootstrapped()).await != Ok(true) {
        return CheckResult::new(DHT, CheckStatus::Failed, "no DHT node responds").advise(ADVICE);
    }
    let known = pluralize(client.to_bootstrap().await.len() as u64, "node answers", "nodes answer");
    let seen = match client.info().await.public_address() {
        Some(address) => format!(", they see us as {address}"),
        None => String::new(),
    };
    CheckResult::new(DHT, CheckStatus::Ok, format!("{known}{seen}"))
}

/// `running` is how many gateways the running one sees, or why its mDNS does not run.
async fn check_mdns(on: bool, running: Option<Result<usize, String>>) -> CheckResult {
    const ADVICE: &str = "gateways on the local network are not found without multicast: allow UDP \
                          to 224.0.0.251, or name them in discovery.peers. On macOS 15 and later, also allow \
                          the program in System Settings, Privacy & Security, Local Network";
    if !on {
        return CheckResult::new(MDNS, CheckStatus::NotChecked, "switched off (discovery.mdns)");
    }
    let seen = match running {
        Some(Err(error)) => {
            let found = format!("the gateway cannot start it: {error}");
            return CheckResult::new(MDNS, CheckStatus::Warning, found).advise(ADVICE);
        }
        Some(Ok(count)) => format!("; other gateways seen: {count}"),
        None => String::new(),
    };
    match tasks::blocking(test_multicast_loopback).await.and_then(|heard| heard) {
        // Without the permission, multicast may still work within the machine.
        Ok(()) if cfg!(target_os = "macos") => CheckResult::new(
            MDNS,
            CheckStatus::Ok,
            format!("multicast works on this machine{seen}"),
        )
        .advise(ADVICE),
        Ok(()) => CheckResult::new(
            MDNS,
            CheckStatus::Ok,
            format!("multicast works on this machine{seen}"),
        ),
        Err(error) => {
            let found = format!("no multicast: {error}");
            CheckResult::new(MDNS, CheckStatus::Warning, found).advise(ADVICE)
        }
    }
}

/// Sends a message to the mDNS group and waits until it arrives here. Blocks.
fn test_multicast_loopback() -> io::Result<()> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.join_multicast_v4(&MDNS_GROUP, &Ipv4Addr::UNSPECIFIED)?;
    socket.set_multicast_loop_v4(true)?;
    socket.set_read_timeout(Some(MULTICAST_TIMEOUT))?;
    let payload = rand::random::<[u8; 16]>();
    socket.send_to(&payload, (MDNS_GROUP, socket.local_addr()?.port()))?;
    let mut buffer = [0; 64];
    // Skip a few messages of other programs on the same port.
    for _ in 0..16 {
        let length = socket.recv(&mut buffer)?;
        if buffer[..length] == payload {
            return Ok(());
        }
    }
    Err(io::Error::other("our own message did not arrive"))
}

/// Checks the iroh relays, and the NAT as they see it.
async fn check_from_outside(endpoint: &Endpoint, config: &EndpointConfig) -> [CheckResult; 2] {
    if config.iroh_relays == IrohRelays::Disabled {
        let off = "switched off (endpoint.iroh_relays)";
        let relay = CheckResult::new(RELAY, CheckStatus::NotChecked, off);
        let nat = CheckResult::new(NAT, CheckStatus::NotChecked, "needs an iroh relay");
        return [relay, nat];
    }
    let mut watching = endpoint.net_report();
    let report = timeout(RELAY_TIMEOUT, watching.initialized()).await.ok();
    let mut homes = endpoint.home_relay_status();
    let connected = async {
        loop {
            if homes.get().iter().any(RelayStatus::is_connected) || homes.updated().await.is_err() {
                return;
            }
        }
    };
    let _ = timeout(RELAY_TIMEOUT / 2, connected).await;
    let bound = endpoint.bound_sockets();
    [check_relay(&homes.get(), report.as_ref()), check_nat(&bound, report.as_ref())]
}

fn check_relay(homes: &[RelayStatus], report: Option<&NetReport>) -> CheckResult {
    const ADVICE: &str = "gateways behind routers find one another over an iroh relay: check the \
                          network, or choose another one in endpoint.iroh_relays";
    if let Some(home) = homes.iter().find(|home| home.is_connected()) {
        let latency = report.and_then(|report| {
            report.relay_latency.iter().filter(|(_, url, _)| *url == home.url()).map(|l| l.2).min()
        });
        let latency = latency.map(|time| format!(", {} ms away", time.as_millis()));
        let found = format!("connected to {}{}", home.url(), latency.unwrap_or_default());
        return CheckResult::new(RELAY, CheckStatus::Ok, found);
    }
    let why = homes.iter().find_map(|home| Some(format!("{}: {}", home.url(), home.last_error()?)));
    let why = why.unwrap_or_else(|| "no iroh relay answers".to_owned());
    CheckResult::new(RELAY, CheckStatus::Failed, why).advise(ADVICE)
}

fn check_nat(bound: &[SocketAddr], report: Option<&NetReport>) -> CheckResult {
    let Some(report) = report.filter(|report| report.has_udp()) else {
        return CheckResult::new(NAT, CheckStatus::NotChecked, "no iroh relay answers over UDP");
    };
    let seen = [report.global_v4.map(SocketAddr::V4), report.global_v6.map(SocketAddr::V6)];
    let seen: Vec<SocketAddr> = seen.into_iter().flatten().collect();
    let names: Vec<_> = seen.iter().map(ToString::to_string).collect();
    let names = names.join(" and ");
    if report.mapping_varies_by_dest() == Some(true) {
        let advice = "connections to gateways behind other routers will go over iroh relays; \
                      forward a UDP port to endpoint.bind and set its public address in \
                      endpoint.external_addresses";
        let found = format!("the router uses another port for each destination (seen as {names})");
        return CheckResult::new(NAT, CheckStatus::Warning, found).advise(advice);
    }
    let keeps_port = seen.iter().any(|seen| bound.iter().any(|own| own.port() == seen.port()));
    let found = if keeps_port {
        format!("seen from outside as {names}")
    } else {
        format!("seen from outside as {names}; hole punching works")
    };
    CheckResult::new(NAT, CheckStatus::Ok, found)
}

async fn check_mapping(config: &EndpointConfig) -> CheckResult {
    if config.bind.ip().is_loopback() {
        let found = "switched off: endpoint.bind is a loopback address";
        return CheckResult::new(MAPPING, CheckStatus::NotChecked, found);
    }
    let client = portmapper::Client::default();
    match timeout(ROUTER_TIMEOUT, client.probe()).await {
        Ok(Ok(Ok(found))) if found.upnp || found.pcp || found.nat_pmp => {
            let ways = [(found.upnp, "UPnP"), (found.pcp, "PCP"), (found.nat_pmp, "NAT-PMP")];
            let ways: Vec<_> = ways.iter().filter(|way| way.0).map(|way| way.1).collect();
            let found = format!("the router forwards ports by {}", ways.join(" and "));
            CheckResult::new(MAPPING, CheckStatus::Ok, found)
        }
        _ => {
            let advice = "enable one of these on the router, or forward a UDP port to \
                          endpoint.bind by hand; hole punching and iroh relays often work without it";
            let found = "no router answers UPnP, PCP or NAT-PMP";
            CheckResult::new(MAPPING, CheckStatus::Warning, found).advise(advice)
        }
    }
}

/// The HTTP servers that a gateway with this configuration contacts: iroh relays, then the pkarr relay.
pub fn servers(config: &EndpointConfig) -> Vec<String> {
    let mut servers = match &config.iroh_relays {
        IrohRelays::Disabled => Vec::new(),
        IrohRelays::Urls(urls) => urls.clone(),
        IrohRelays::Default => {
            let map = RelayMode::Default.relay_map();
            map.urls::<Vec<_>>().iter().map(ToString::to_string).collect()
        }
    };
    servers.extend(Some(config.pkarr_relay.clone()).filter(|url| !url.is_empty()));
    servers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(varies: Option<bool>, seen: &str) -> NetReport {
        let mut report = NetReport::default();
        report.udp_v4 = true;
        report.mapping_varies_by_dest_ipv4 = varies;
        report.global_v4 = Some(seen.parse().unwrap());
        report
    }

    #[test]
    fn nat_reports_give_the_right_status_and_advice() {
        let bound = ["0.0.0.0:4433".parse().unwrap()];
        let nat = |report: &NetReport| check_nat(&bound, Some(report));
        let open = nat(&report(Some(false), "203.0.113.7:4433"));
        assert_eq!((open.verdict, open.advice), (CheckStatus::Ok, None));
        let punched = nat(&report(Some(false), "203.0.113.7:60000"));
        assert!(punched.found.contains("hole punching"), "{}", punched.found);
        let symmetric = nat(&report(Some(true), "203.0.113.7:60000"));
        assert_eq!(symmetric.verdict, CheckStatus::Warning);
        assert!(symmetric.advice.unwrap().contains("endpoint.external_addresses"));
        let unknown = check_nat(&bound, Some(&NetReport::default()));
        assert_eq!(unknown.verdict, CheckStatus::NotChecked);
    }

    #[test]
    fn only_servers_of_the_configuration_are_contacted() {
        let mut config = EndpointConfig {
            iroh_relays: IrohRelays::Disabled,
            pkarr_relay: String::new(),
            ..EndpointConfig::default()
        };
        assert!(servers(&config).is_empty());
        config.pkarr_relay = "http://pkarr.example".to_owned();
        assert_eq!(servers(&config), ["http://pkarr.example"]);
        config.iroh_relays = IrohRelays::Urls(vec!["http://iroh.example".to_owned()]);
        assert_eq!(servers(&config), ["http://iroh.example", "http://pkarr.example"]);
    }

    #[tokio::test]
    async fn the_mdns_check_reports_the_state_of_the_running_gateway() {
        let check = check_mdns(true, Some(Err("no interface".to_owned()))).await;
        assert_eq!(check.verdict, CheckStatus::Warning);
        assert_eq!(check.found, "the gateway cannot start it: no interface");
    }

    #[tokio::test]
    async fn the_dht_check_says_why_there_is_no_client() {
        let client = dht_client::DhtHandle::absent().now();
        let check = check_dht(std::future::ready(Some(client))).await;
        assert_eq!(check.verdict, CheckStatus::Failed);
        assert!(check.found.contains("not resolved yet"), "{check:?}");
    }

    #[tokio::test]
    async fn the_dht_check_fails_without_responding_nodes() {
        let dht = mainline::Testnet::builder(5).build().unwrap();
        let config = |bootstrap: Vec<String>| DiscoveryConfig {
            dht_bootstrap: bootstrap,
            mdns: false,
            ..DiscoveryConfig::default()
        };
        let endpoint = EndpointConfig {
            bind: "127.0.0.1:0".parse().unwrap(),
            iroh_relays: IrohRelays::Disabled,
            ..EndpointConfig::default()
        };
        let checks = network(&endpoint, &config(dht.bootstrap.clone())).await;
        let verdict = |checks: &[CheckResult], what: &str| {
            checks.iter().find(|check| check.what == what).unwrap().verdict
        };
        assert_eq!(verdict(&checks, UDP), CheckStatus::Ok);
        assert_eq!(verdict(&checks, DHT), CheckStatus::Ok, "{checks:?}");
        for what in [MDNS, RELAY, NAT, MAPPING] {
            assert_eq!(verdict(&checks, what), CheckStatus::NotChecked, "{checks:?}");
        }
        // The only bootstrap node never answers, and endpoint.bind is in use.
        let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = silent.local_addr().unwrap();
        let endpoint = EndpointConfig { bind: address, ..endpoint };
        let checks = network(&endpoint, &config(vec![address.to_string()])).await;
        assert_eq!(verdict(&checks, DHT), CheckStatus::Failed, "{checks:?}");
        assert_eq!(verdict(&checks, UDP), CheckStatus::Failed, "{checks:?}");
        assert!(checks[0].found.starts_with("endpoint.bind: "), "{checks:?}");
    }
}
