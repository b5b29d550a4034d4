//! Keeps a running gateway from connecting directly for a command that has a proxy.

use url::Url;

use super::{Failure, GlobalArgs, Outcome, Overrides, session::Session};
use crate::{commands::sync::UsesProxy, config, upstream::relays::ProxyRules};

/// The URL of the proxy through which this process would reach a relay.
pub(super) fn of_command(relay: &str, global: &GlobalArgs) -> Outcome<Option<String>> {
    // The command itself reports a wrong URL.
    let Ok(relay) = Url::parse(relay.trim()) else { return Ok(None) };
    let rules = ProxyRules::from_env(&config::one::<String>(
        &global.sources(Overrides::default()),
        "upstream_proxy.url",
    ));
    if !rules.is_set() {
        return Ok(None);
    }
    Ok(rules.url_for(&relay).map_err(Failure::other)?.map(str::to_owned))
}

/// For commands after which the gateway connects by itself.
pub(super) fn require_same(relay: &str, session: &Session, global: &GlobalArgs) -> Outcome {
    let Some(proxy) = of_command(relay, global)? else { return Ok(()) };
    session.ask(&UsesProxy { url: relay.to_owned(), proxy }).map(drop)
}
