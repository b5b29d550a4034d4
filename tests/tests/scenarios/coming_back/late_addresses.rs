//! Tests listeners whose address appears after the start, as with Wi-Fi or a VPN.

use std::sync::Arc;

use nostr_gateway_tests::{
    Child, GatewayBuilder, Namespace, Network, RawClient, events, http, poll_until,
};
use nostr_sdk::Keys;
use tokio::net::TcpStream;

use super::support::{TIMEOUT, column, stop};
use crate::GATEWAY;

const PRESENT: u8 = 1;
const LATE: u8 = 2;
const RELAY_PORT: u16 = 4869;
const ADMIN_PORT: u16 = 4870;
const PHONE_PORT: u16 = 4871;

/// A gateway in a namespace that has the address `PRESENT`, and not yet `LATE`.
struct Host {
    gateway: Child,
    builder: GatewayBuilder,
    namespace: Arc<Namespace>,
    network: Network,
}

impl Host {
    async fn start(relay: &[u8], admin: u8) -> Self {
        let network = Network::create();
        let namespace = Arc::new(network.add("a", PRESENT, PRESENT));
        let relay = relay.iter().map(|number| format!("{}:{RELAY_PORT}", network.host(*number)));
        let builder = GatewayBuilder::new(GATEWAY, "A")
            .namespace(Arc::clone(&namespace))
            .set("relay", "listen", &format!("{:?}", Vec::from_iter(relay)))
            .set("admin", "listen", &format!("'{}:{ADMIN_PORT}'", network.host(admin)));

        let gateway = builder.spawn();
        gateway.stdout_line(TIMEOUT, |line| line == "ready").await;
        Self { gateway, builder, namespace, network }
    }

    fn change_late_address(&self, verb: &str) {
        let mut ip = self.namespace.command("ip".as_ref());
        ip.args(["addr", verb, &format!("{}/24", self.network.host(LATE)), "dev", "eth0"]);
        assert!(ip.status().unwrap().success());
    }

    /// Adds the late address, and waits until this port is open and the problem has ended.
    async fn add_address(&self, port: u16) {
        let late = self.network.host(LATE);
        self.change_late_address("add");

        let connects = async || TcpStream::connect((late, port)).await.ok();
        poll_until("the late address is bound", TIMEOUT, connects).await;
        let has_ended = async || (!self.lists_problem().await).then_some(());
        poll_until("address_missing ends", TIMEOUT, has_ended).await;
    }

    async fn lists_problem(&self) -> bool {
        let status = self.builder.command(&["status", "--json"]).await.json();
        column(&status["problems"], "code").contains(&"address_missing")
    }

    async fn client(&self, number: u8) -> RawClient {
        RawClient::connect(&format!("ws://{}:{RELAY_PORT}", self.network.host(number))).await
    }
}

async fn assert_served(client: &mut RawClient) {
    client.publish_accepted(&events::note(&Keys::generate(), "hello")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn a_late_relay_address_is_bound_while_the_other_serves() {
    let host = Host::start(&[LATE, PRESENT], PRESENT).await;
    let mut early = host.client(PRESENT).await;
    assert_served(&mut early).await;
    assert!(host.lists_problem().await);

    host.add_address(RELAY_PORT).await;
    assert_served(&mut host.client(LATE).await).await;
    assert_served(&mut early).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn the_only_relay_address_may_be_late() {
    let mut host = Host::start(&[LATE], PRESENT).await;
    assert!(host.lists_problem().await);

    // The missing address must not block a stop.
    stop(host.gateway).await;
    host.gateway = host.builder.spawn();
    host.gateway.stdout_line(TIMEOUT, |line| line == "ready").await;

    host.add_address(RELAY_PORT).await;
    assert_served(&mut host.client(LATE).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn a_late_admin_address_is_bound() {
    let host = Host::start(&[PRESENT], LATE).await;
    assert_served(&mut host.client(PRESENT).await).await;
    assert!(host.lists_problem().await);

    host.add_address(ADMIN_PORT).await;
    let admin = format!("{}:{ADMIN_PORT}", host.network.host(LATE));
    assert_eq!(http::get(&admin, "/status").await.status, 200);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, ip and nft"]
async fn a_late_phone_address_is_bound() {
    let mut host = Host::start(&[PRESENT], PRESENT).await;
    let owner = Keys::generate().public_key().to_hex();
    host.builder.command(&["phone", "on", &owner]).await.assert_success();
    stop(host.gateway).await;

    let address = format!("{}:{PHONE_PORT}", host.network.host(LATE));
    host.builder = host.builder.set("relay", "phone_listen", &format!("'{address}'"));
    host.gateway = host.builder.spawn();
    host.gateway.stdout_line(TIMEOUT, |line| line == "ready").await;
    let status = async || host.builder.command(&["phone", "status"]).await.stdout;
    assert!(status().await.contains("phones cannot connect"));
    assert!(host.lists_problem().await);

    host.add_address(PHONE_PORT).await;
    assert!(status().await.starts_with(&format!("ws://{address}")));

    host.change_late_address("del");
    assert!(status().await.contains("does not have that address"));
}
