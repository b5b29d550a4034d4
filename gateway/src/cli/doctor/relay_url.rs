//! Checks that clients can use `relay.url`, and the settings for TLS of a gateway that is not running.

use std::net::TcpListener;

use url::Url;

use super::Examined;
use crate::{
    app::client_options,
    config::{Config, Loaded},
    gossip::doctor::{CheckResult, CheckStatus},
    relay::{TlsConfig, check_certificate_files},
    upstream::relays::check_websocket,
};

const WHAT: &str = "relay URL";

pub(super) async fn check(loaded: &Loaded, gateway: &Examined) -> Vec<CheckResult> {
    match gateway {
        // It reports its certificate itself.
        Examined::Running(status) if !status.relay_url.is_empty() => {
            vec![url(&status.relay_url, &loaded.config).await]
        }
        Examined::Stopped => tls(&loaded.config.tls),
        Examined::Running(_) | Examined::Unknown => Vec::new(),
    }
}

async fn url(url: &str, config: &Config) -> CheckResult {
    // The URL of a proxy, a container or an onion service may work only from other machines.
    let status =
        if config.tls.listen.is_empty() { CheckStatus::Warning } else { CheckStatus::Failed };
    match connect(url, config).await {
        Ok(()) => CheckResult::new(WHAT, CheckStatus::Ok, format!("{url} accepts clients")),
        Err(error) => CheckResult::new(WHAT, status, format!("{url}: {error}")).advise(
            "check the name in DNS, the firewall, the forwarded port and the certificate; some routers \
             let only machines outside use a forwarded port; for your own CA, set upstream_tls.ca_file",
        ),
    }
}

/// Opens a websocket like a client, which verifies the certificate.
async fn connect(url: &str, config: &Config) -> anyhow::Result<()> {
    let options = client_options(config).await?;
    let opened = check_websocket(&Url::parse(url)?, &options).await;
    opened.map_err(|error| anyhow::anyhow!("{error}"))
}

fn tls(config: &TlsConfig) -> Vec<CheckResult> {
    let ports = config.listen.iter().map(|address| match TcpListener::bind(address) {
        Ok(_) => CheckResult::new("TLS port", CheckStatus::Ok, format!("{address} is free")),
        Err(error) => CheckResult::new("TLS port", CheckStatus::Failed, format!("{address}: {error}")).advise(
            "choose another address in tls.listen, stop the other program, or allow ports below 1024",
        ),
    });
    let has_files = !config.listen.is_empty() && !config.acme;
    let files = has_files.then(|| match check_certificate_files(config) {
        Ok(expires) => CheckResult::new(
            "TLS",
            CheckStatus::Ok,
            format!("the certificate is valid until {expires}"),
        ),
        Err(why) => CheckResult::new("TLS", CheckStatus::Failed, why),
    });
    ports.chain(files).collect()
}
