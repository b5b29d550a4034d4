//! Checks that a running gateway uses the same proxy as a command.
//!
//! A user who runs a command with `ALL_PROXY` expects the relay not to see their address. But the gateway makes the
//! connection, and it may have started without that variable.

use url::Url;

use super::{Failure, GlobalArgs, Outcome, Overrides, session::Session};
use crate::{commands::sync::UsesProxy, config, upstream::relays::ProxyRules};

/// The URL of the proxy through which this process would reach a relay.
pub(super) fn of_command(relay: &str, global: &GlobalArgs) -> Outcome<Option<String>> {
    // The command itself reports a wrong URL.
    let Ok(relay) = Url::parse(relay.trim()) else { return Ok(None) };
    let sources = global.sources(Overrides::default());
    let setting = config::one::<String>(&sources, "upstream_proxy.url");
    let rules = ProxyRules::from_env(&setting);
    if !rules.is_set() {
        return Ok(None);
    }
    Ok(rules.url_for(&relay).map_err(Failure::other)?.map(str::to_owned))
}

/// Fails if this process has a proxy for the relay, and the gateway would not use it.
pub(super) fn require_same(relay: &str, session: &Session, global: &GlobalArgs) -> Outcome {
    let Some(proxy) = of_command(relay, global)? else { return Ok(()) };
    session.ask(&UsesProxy { url: relay.to_owned(), proxy }).map(drop)
}
