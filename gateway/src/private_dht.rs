//! A Mainline DHT whose nodes all run in this process, for `demo` and `dht-testnet`. It never contacts the
//! public network.

use std::{
    io,
    net::{Ipv4Addr, UdpSocket},
};

use mainline::Dht;

/// Attempts to find free ports, in case another program takes one in between.
const ATTEMPTS: usize = 5;

/// The nodes run until this is dropped.
pub struct PrivateDht {
    /// The value for `discovery.dht_bootstrap`.
    pub addresses: Vec<String>,
    _nodes: Vec<Dht>,
}

impl PrivateDht {
    /// Starts the nodes, each with all others as bootstrap nodes. Without these, a node would treat every
    /// short-lived client as a peer, and later queries would wait for those that have left.
    pub fn on_ports(bind: Ipv4Addr, ports: &[u16]) -> io::Result<Self> {
        let addresses: Vec<String> = ports.iter().map(|port| format!("{bind}:{port}")).collect();
        let mut nodes = Vec::with_capacity(ports.len());
        for (port, address) in ports.iter().zip(&addresses) {
            let others: Vec<&String> = addresses.iter().filter(|other| *other != address).collect();
            let node = Dht::builder()
                .server_mode()
                .bootstrap(&others)
                .bind_address(bind)
                .public_ip(bind)
                .port(*port)
                .build()?;
            nodes.push(node);
        }
        Ok(Self { addresses, _nodes: nodes })
    }

    pub fn on_free_ports(bind: Ipv4Addr, count: u16) -> io::Result<Self> {
        for _ in 1..ATTEMPTS {
            if let Ok(dht) = Self::on_ports(bind, &free_ports(bind, count)?) {
                return Ok(dht);
            }
        }
        Self::on_ports(bind, &free_ports(bind, count)?)
    }
}

/// Finds free ports. All stay bound until the last one is known, so that they differ.
fn free_ports(bind: Ipv4Addr, count: u16) -> io::Result<Vec<u16>> {
    let sockets =
        (0..count).map(|_| UdpSocket::bind((bind, 0))).collect::<io::Result<Vec<UdpSocket>>>()?;
    sockets.iter().map(|socket| Ok(socket.local_addr()?.port())).collect()
}
