//! Notices tunnels and proxies that the configuration does not expect.
//!
//! A plain tunnel connects from loopback, so its visitors could get the rights of local programs.

use hyper::{Request, StatusCode, body::Incoming};

use super::{Answer, text, with_cors};
use crate::{
    Relay,
    forwarded::{Accepted, Client, ListenerKind, is_forwarded},
};

const REFUSAL: &str = "this gateway serves only its own machine, at 127.0.0.1, until access.read and access.write are set\n";
const WARNING: &str = "a client has come through a tunnel or proxy, or by another host name. On relay.listen, \
    visitors can pass for local programs: point the tunnel at relay.proxy_listen, which needs access.read and \
    access.write. Local clients must use 127.0.0.1";

/// Refuses a client behind a tunnel or proxy while there are no access rules, and warns the operator once.
pub(super) fn check(
    client: &Client,
    accepted: Accepted,
    request: &Request<Incoming>,
    relay: &Relay,
) -> Option<Answer> {
    if !client.is_proxied || request.uri().path() == "/health" {
        return None;
    }
    let is_refused = !relay.rights.snapshot().access().is_set();
    // Visitors cannot pass for local if their proxy adds a header, or connects from `relay.trusted_proxies`.
    let is_covered =
        is_forwarded(request.headers()) || (client.unnamed && relay.config.proxy_listen.is_empty());
    let is_exposed =
        accepted.listener == ListenerKind::Relay && accepted.peer.is_loopback() && !is_covered;
    if (is_refused || is_exposed) && relay.tunnel_warning.set(WARNING).is_ok() {
        tracing::warn!("{WARNING}");
    }
    if is_refused { Some(with_cors(text(StatusCode::FORBIDDEN, REFUSAL))) } else { None }
}
