//! The proxy that a command's own environment and settings ask for.
//!
//! A user who runs a command with `ALL_PROXY` expects the relay not to see their address. But the gateway makes the
//! connection, and it may have started without that variable.

use super::{Failure, GlobalArgs, Outcome, Overrides};
use crate::{commands::proxy::UsesProxy, config, upstream::relays::ProxyRules};

pub(super) fn rules(global: &GlobalArgs) -> ProxyRules {
    let sources = global.sources(Overrides::default());
    ProxyRules::from_env(&config::one::<String>(&sources, "upstream_proxy.url"))
}

/// The URL of the proxy through which this process would reach a relay.
pub(super) fn of_command(relay: &str, global: &GlobalArgs) -> Outcome<Option<String>> {
    let mut checks =
        UsesProxy::of(&rules(global), &[relay.to_owned()]).map_err(Failure::Refused)?;
    Ok(checks.pop().map(|check| check.proxy))
}
