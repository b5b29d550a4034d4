//! Port mapping: asks the router to forward our UDP port, by UPnP, PCP or NAT-PMP.
//!
//! iroh's endpoint would use UPnP alone: its port mapper uses the other two only after a probe, and the
//! endpoint never probes. So this module drives the same port mapper itself.

use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
    num::NonZeroU16,
    sync::Arc,
    time::Duration,
};

use portmapper::Client;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::stack::StackHandle;
use crate::discovery::dht_client::DhtHandle;

/// Interval between two probes of the router.
const RENEW_INTERVAL: Duration = Duration::from_secs(60);
/// Time for the release request to reach the router.
const RELEASE_DELAY: Duration = Duration::from_millis(200);
/// An address beyond the router, from the range for documentation (RFC 5737), so that it belongs to no host.
const OUTSIDE: (Ipv4Addr, u16) = (Ipv4Addr::new(192, 0, 2, 1), 9);

/// Keeps the port mapping up to date.
pub struct PortMapping {
    pub stack: Arc<StackHandle>,
    /// `endpoint.external_addresses`: published regardless of the router.
    pub configured: Vec<SocketAddr>,
    /// Its nodes report our public address.
    pub dht: Option<DhtHandle>,
}

impl PortMapping {
    /// Maintains the mapping until shutdown, and then releases it.
    pub async fn run(self, token: CancellationToken) {
        let mut client = Client::default();
        token.run_until_cancelled(self.renew_loop(&mut client)).await;
        release_mapping(&client).await;
    }

    async fn renew_loop(&self, client: &mut Client) {
        let mut outside = client.watch_external_address();
        let (mut published, mut here) = (None, local_address());
        // The DHT is asked only once per interval. Sooner, it would repeat its last answer.
        let (mut seen, mut is_due) = (ExternalAddress::default(), true);
        loop {
            let is_renumbered = is_due && seen.has_changed(self.seen_at().await, published);
            if moved(&mut here, local_address()) || is_renumbered {
                // The port mapper would keep the old mapping for an hour or more.
                release_mapping(client).await;
                *client = Client::default();
                outside = client.watch_external_address();
            }
            let bound = self.stack.endpoint().bound_sockets();
            let now = outside.borrow_and_update().map(SocketAddr::V4);
            self.update_addresses(published, now).await;
            published = now;
            // The port mapper remembers the result of a probe for ten minutes. It renews a mapping with a
            // protocol that it remembers, otherwise by UPnP alone. So it has to probe regularly.
            let _ = client.probe().await;
            let mut ports = bound.iter().filter(|bound| bound.is_ipv4()).map(SocketAddr::port);
            if let Some(port) = ports.find_map(NonZeroU16::new) {
                client.update_local_port(port);
            }
            is_due = false;
            tokio::select! {
                changed = outside.changed() => if changed.is_err() { return },
                () = sleep(RENEW_INTERVAL) => is_due = true,
            }
        }
    }

    /// Our public address, as DHT nodes see it.
    async fn seen_at(&self) -> Option<Ipv4Addr> {
        self.dht.as_ref()?.now().ok()?.public_ip().await
    }

    /// Replaces the published external address `before` by `now`.
    async fn update_addresses(&self, before: Option<SocketAddr>, now: Option<SocketAddr>) {
        let endpoint = self.stack.endpoint();
        match now {
            Some(address) if before != now => {
                tracing::info!(%address, "port mapping active");
            }
            None if before.is_some() => {
                tracing::info!("port mapping lost")
            }
            _ => {}
        }
        if let Some(before) = before
            && Some(before) != now
            && !self.configured.contains(&before)
        {
            endpoint.remove_external_addr(&before).await;
        }
        if let Some(now) = now {
            endpoint.add_external_addr(now).await;
        }
    }
}

async fn release_mapping(client: &Client) {
    if client.watch_external_address().borrow().is_some() {
        client.deactivate();
        sleep(RELEASE_DELAY).await;
    }
}

/// Whether the local address has changed, and so maybe the router. Having none for a while does not count.
fn moved(here: &mut Option<IpAddr>, now: Option<IpAddr>) -> bool {
    now.is_some_and(|now| here.replace(now) != Some(now))
}

/// Our public address, as DHT nodes see it. Each report comes from the nodes of a single query, which may be
/// wrong, so an address counts only when two reports in a row agree.
#[derive(Default)]
struct ExternalAddress {
    at: Option<Ipv4Addr>,
    /// The last report.
    last: Option<Ipv4Addr>,
}

impl ExternalAddress {
    /// Whether the router's public address has changed: the DHT saw us at the address of the mapping before,
    /// and sees another one now. Behind two routers, it never sees the address of the nearer one's mapping.
    fn has_changed(&mut self, now: Option<Ipv4Addr>, forwarded: Option<SocketAddr>) -> bool {
        let Some(now) = now else { return false };
        if self.last.replace(now) != Some(now) {
            return false;
        }
        let before = self.at.replace(now).filter(|before| *before != now);
        before.is_some_and(|before| forwarded.is_some_and(|address| address.ip() == before))
    }
}

/// Our local address towards the router. Sends nothing: connecting a UDP socket only selects a route.
fn local_address() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(OUTSIDE).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_local_address_is_a_move() {
        let [home, away] = [[192, 168, 1, 2], [10, 0, 0, 2]].map(IpAddr::from);
        let mut here = Some(home);
        let seen = [Some(home), None, Some(home), Some(away), None, Some(away)];
        let moves = seen.map(|now| moved(&mut here, now));
        assert_eq!(moves, [false, false, false, true, false, false]);
    }

    #[test]
    fn a_new_public_address_is_detected_after_two_reports() {
        let [old, new] = [[203, 0, 113, 1], [203, 0, 113, 2]].map(Ipv4Addr::from);
        // A single wrong report does not count.
        let observations =
            [None, Some(old), Some(old), Some(new), Some(old), None, Some(new), Some(new)];
        let requests = |forwarded: Option<SocketAddr>| {
            let mut seen = ExternalAddress::default();
            observations.map(|now| seen.has_changed(now, forwarded))
        };
        let forwarded = Some(SocketAddr::from((old, 4_433)));
        assert_eq!(requests(forwarded), [false, false, false, false, false, false, false, true]);
        let nearer = Some(SocketAddr::from(([192, 168, 1, 2], 4_433)));
        assert_eq!((requests(nearer), requests(None)), ([false; 8], [false; 8]));
    }
}
