//! Binds the TCP ports of a gateway.

use std::{net::SocketAddr, path::Path, time::Duration};

use tokio::sync::mpsc;

use super::Phone;
use crate::{
    config::Config,
    relay::{self, MissingAddresses, PhoneSocket, RelaySockets, TlsHealth, TlsPort},
    service_manager::Handover,
};

pub(super) struct Ports {
    pub relay: RelaySockets,
    pub proxy: RelaySockets,
    pub admin: anyhow::Result<RelaySockets>,
    pub tls: Option<TlsPort>,
    pub tls_addresses: Vec<SocketAddr>,
    pub tls_health: TlsHealth,
    pub missing_addresses: MissingAddresses,
    pub phone: Phone,
    pub phone_sockets: mpsc::Receiver<PhoneSocket>,
}

impl Ports {
    /// Binds all ports that were not handed over by the service manager. Only `relay.listen` and `relay.proxy_listen`
    /// must succeed. `port` is the relay's port before the gateway restarted itself.
    pub async fn bind(
        config: &Config,
        data_dir: &Path,
        port: Option<u16>,
        handover: &mut Handover,
    ) -> anyhow::Result<Self> {
        let mut listeners = RelaySockets::plan(&config.relay.listen);
        let only_ipv6 = false;
        listeners.push((config.admin.listen, only_ipv6));
        listeners.extend(TlsPort::plan(&config.tls));
        let proxy = relay::config::OneOrMany::Many(config.relay.proxy_listen.clone());
        listeners.extend(RelaySockets::plan(&proxy));
        handover.retain(&listeners)?;
        let sockets = RelaySockets::bind("relay.listen", &config.relay.listen, port, handover)?;
        let proxy = RelaySockets::bind("relay.proxy_listen", &proxy, None, handover)?;
        let admin = relay::config::OneOrMany::Many(vec![config.admin.listen]);
        let admin = RelaySockets::bind("admin.listen", &admin, None, handover);
        let tls_health = TlsHealth::default();
        let tls = TlsPort::open(&config.tls, &config.relay, data_dir, handover, &tls_health).await;
        let tls_addresses = tls.as_ref().map(|tls| tls.addresses().to_vec()).unwrap_or_default();
        let (phone, phone_sockets) = Phone::load(data_dir, config.relay.phone_listen);

        let optional = admin.iter().chain(tls.iter().map(|tls| &tls.sockets));
        let missing_addresses =
            MissingAddresses::among([&sockets, &proxy].into_iter().chain(optional))
                .and(phone.missing_address().await);
        Ok(Self {
            relay: sockets,
            proxy,
            admin,
            tls,
            tls_addresses,
            tls_health,
            missing_addresses,
            phone,
            phone_sockets,
        })
    }
}

/// Waits until this machine has the address of `endpoint.bind`, because the endpoint is bound only once.
pub(super) async fn wait_for_endpoint_address(address: SocketAddr) {
    if relay::lacks_address(address) {
        tracing::warn!(
            "endpoint.bind: this machine does not have {}; waiting for it",
            address.ip()
        );
    }
    while relay::lacks_address(address) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
