//! Configuration of the admin listener: `[admin]`.

use std::net::SocketAddr;

use crate::pipeline::{section, settings::checks};

section! {
    /// Metrics, status and health checks for the operator.
    AdminConfig ["admin"] {
        /// Address and port, not those of `relay.listen`. There is no password: use a loopback address or a
        /// firewall.
        listen: SocketAddr = SocketAddr::from(([127, 0, 0, 1], 4870)), Text(checks::address);
        /// Host names, without a port, under which the admin listener answers, besides IP addresses and
        /// "localhost", like `["gateway"]` for a container that Prometheus asks by its name.
        hosts: Vec<String> = Vec::new(), Texts(checks::host_name);
    }
}
