//! Keeps commands from leading the gateway to a relay past a proxy that the user has asked for.
//!
//! A gateway has the proxy of its start. The user may have set another one since: in the configuration, or in the
//! environment of a command. Both are checked for the relays that [`Command::new_relays`] names, and the
//! former also for a reload.

use serde::{Deserialize, Serialize};
use serde_json::json;
use url::Url;

use super::{Audited, Command, CommandError, Context};
use crate::{
    config::{self, Config},
    protocol::input,
    upstream::relays::ProxyRules,
};

/// Stands for relays that are not known yet, like those in relay lists or on the cards of members.
pub const ANY_RELAY: &str = "wss://relay.invalid";

/// Fails unless the gateway reaches this relay through this proxy.
#[derive(Clone, Serialize, Deserialize)]
pub struct UsesProxy {
    pub url: String,
    pub proxy: String,
}

impl UsesProxy {
    /// The checks for those of these relays that the rules reach through a proxy.
    ///
    /// # Errors
    /// If the rules name a proxy that cannot be used.
    pub fn of(rules: &ProxyRules, relays: &[String]) -> Result<Vec<Self>, CommandError> {
        let mut checks = Vec::new();
        for url in parse_all(relays).filter(|_| rules.is_set()) {
            if let Some(proxy) = rules.url_for(&url).map_err(CommandError::refused)? {
                checks.push(Self { url: url.to_string(), proxy: proxy.to_owned() });
            }
        }
        Ok(checks)
    }
}

impl Command for UsesProxy {
    const NAME: &str = "uses_proxy";
    type Reply = serde_json::Value;

    async fn run(&self, gateway: &Context) -> Result<Self::Reply, CommandError> {
        let url = Url::parse(self.url.trim()).map_err(CommandError::invalid)?;
        // Without its core, a stopped gateway contacts no relay.
        let own = gateway.core().map(|core| &core.client_options.proxy);
        if own.is_ok_and(|own| !own.agrees_with(&ProxyRules::only(&self.proxy), &url)) {
            return Err(CommandError::refused(
                "the running gateway would not use this command's proxy; set upstream_proxy.url and restart it, \
                 or run the command without the proxy variable",
            ));
        }
        Ok(json!({}))
    }

    fn audit(&self, _: Option<&Self::Reply>) -> Audited {
        None
    }
}

/// Fails if the configuration file has got a proxy for one of a command's relays since the gateway's start.
pub(super) fn check_command(gateway: &Context, relays: &[String]) -> Result<(), CommandError> {
    let (Ok(running), Ok(core)) = (gateway.running(), gateway.core()) else { return Ok(()) };
    if relays.is_empty() {
        return Ok(());
    }
    let setting = config::one::<String>(&running.reload.current_sources(), "upstream_proxy.url");
    check_setting(&core.client_options.proxy, &setting, relays)
}

/// Fails if a reload would lead to new relays, while the proxy that it names for them needs a restart.
///
/// # Errors
/// With the remedy.
pub fn check_reload(running: &Config, next: &Config) -> Result<(), CommandError> {
    let in_use = ProxyRules::from_env(&running.upstream_proxy.url);
    check_setting(&in_use, &next.upstream_proxy.url, &relays_added(running, next))
}

/// The relays that a running gateway may begin to contact because of a change of its configuration.
pub fn relays_added(running: &Config, next: &Config) -> Vec<String> {
    let mut relays = Vec::new();
    for stream in &next.upstream {
        let known = running.upstream.iter().flat_map(|earlier| &earlier.urls);
        let is_new = |url: &&String| known.clone().all(|earlier| earlier != *url);
        relays.extend(stream.urls.iter().filter(is_new).cloned());

        let is_followed = |key| running.upstream.iter().any(|earlier| earlier.follow.contains(key));
        if !stream.follow.iter().all(is_followed) {
            relays.push(ANY_RELAY.to_owned());
        }
    }
    if next.outbox.enabled && !running.outbox.enabled {
        relays.push(ANY_RELAY.to_owned());
    }
    relays
}

fn check_setting(
    in_use: &ProxyRules,
    setting: &str,
    relays: &[String],
) -> Result<(), CommandError> {
    let wanted = ProxyRules::from_env(setting);
    let is_passed_by =
        |url: Url| !matches!(wanted.url_for(&url), Ok(None)) && !in_use.agrees_with(&wanted, &url);
    if parse_all(relays).any(is_passed_by) {
        return Err(CommandError::refused(
            "upstream_proxy.url has changed; restart the gateway, so that it reaches new relays through that proxy",
        ));
    }
    Ok(())
}

/// A command itself reports a wrong URL.
fn parse_all(relays: &[String]) -> impl Iterator<Item = Url> {
    relays.iter().filter_map(|relay| Url::parse(&input::with_scheme(relay.trim())).ok())
}
