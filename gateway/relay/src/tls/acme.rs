//! Gets and renews the certificate by ACME (RFC 8555). The server checks the name on the TLS port itself
//! (TLS-ALPN-01), so port 80 is not needed.

mod cache;
mod directory;
mod orders;

use std::{convert::Infallible, path::Path, sync::Arc, time::Duration};

use anyhow::anyhow;
use futures_util::{FutureExt, StreamExt};
use nostr_gateway_sys::{ca_certs, clock::unix_now};
use parking_lot::Mutex;
use tokio::time::timeout;
use tokio_rustls::rustls::{
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tokio_rustls_acme::{
    AcmeConfig, AcmeState, EventError, EventOk, OrderError, ResolvesServerCertAcme,
    acme::{AcmeError, HttpsRequestError, Problem},
};
use url::Url;

use self::cache::Cache;
use super::{ACME_PROTOCOL, Certificates, TlsHealth};
use crate::{RelayConfig, TlsConfig};

/// The delays after failed orders.
const RETRY_MINUTES: [u64; 4] = [1, 10, 100, 360];
const MAX_BAD_NONCES: u32 = 8;
/// The folder in the data directory for the account's key and the certificate.
const FOLDER: &str = "acme";
/// A silent client is replaced after this time, which is longer than its longest backoff. Its requests have no
/// timeout, and its timer for the renewal stands still while the machine sleeps.
const RESTART_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

/// The host names of the `wss://` URLs in `relay.url`.
pub fn acme_domains(relay: &RelayConfig) -> Vec<String> {
    let urls = relay.urls().filter_map(|url| Url::parse(url).ok());
    let names = urls
        .filter(|url| url.scheme() == "wss")
        .filter_map(|url| url.domain().map(|name| name.trim_end_matches('.').to_owned()));
    let mut names = Vec::from_iter(names);
    names.sort();
    names.dedup();
    names
}

/// The newest client answers challenges. The previous one serves until the new one has a certificate.
#[derive(Debug, Default)]
struct Resolvers {
    ordering: Mutex<Option<Arc<ResolvesServerCertAcme>>>,
    serving: Mutex<Option<Arc<ResolvesServerCertAcme>>>,
}

impl ResolvesServerCert for Resolvers {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_challenge = hello.alpn().into_iter().flatten().eq([ACME_PROTOCOL]);
        let resolver = if is_challenge { &self.ordering } else { &self.serving };
        let resolver = resolver.lock().clone()?;
        resolver.resolve(hello)
    }
}

pub(super) async fn start(
    config: &TlsConfig,
    domains: Vec<String>,
    data_dir: &Path,
    health: TlsHealth,
) -> anyhow::Result<Certificates> {
    let own = ca_certs::read(&config.acme_ca_file)
        .await
        .map_err(|error| anyhow!("tls.acme_ca_file: {error}"))?;
    let client = ca_certs::client_config(ca_certs::verifier(own, Vec::new()));
    let (directory, resolvers) = (config.acme_directory.clone(), Arc::new(Resolvers::default()));
    let resolver: Arc<dyn ResolvesServerCert> = resolvers.clone();
    health.set_failure(format!("ACME: waiting for the first certificate from {directory}"));
    let cache = Cache {
        folder: data_dir.join(FOLDER),
        domains,
        directory,
        client,
        health,
        written: Arc::default(),
        not_before: 0,
    };
    Ok((resolver, renew(cache, resolvers).boxed()))
}

/// Gives each order a client of its own, because the library would repeat a failed one within seconds.
async fn renew(mut cache: Cache, resolvers: Arc<Resolvers>) {
    let (mut failures, mut bad_nonces) = (0, 0);
    loop {
        let config =
            AcmeConfig::new_with_client_tls_config(cache.domains.clone(), cache.client.clone());
        let state = config.directory(&cache.directory).cache(cache.clone()).state();
        match timeout(RESTART_INTERVAL, order(state, &resolvers, &cache.health)).await {
            Err(_) => {}
            Ok(Ok(())) => (failures, bad_nonces) = (0, 0),
            // Servers may refuse any nonce, and expect the request again (RFC 8555 §6.5).
            Ok(Err(why)) if why.contains("badNonce") && bad_nonces < MAX_BAD_NONCES => {
                bad_nonces += 1;
                cache.change_orders(|orders| _ = orders.failed.pop()).await;
            }
            Ok(Err(why)) => {
                let minutes = RETRY_MINUTES[failures.min(RETRY_MINUTES.len() - 1)];
                (failures, cache.not_before) = (failures + 1, unix_now() + 60 * minutes);
                cache.report(&format!("{why}; retrying in {minutes} min")).await;
            }
        }
    }
}

/// Serves the saved certificate, and orders a new one when that is due.
async fn order(
    mut state: AcmeState<Infallible>,
    resolvers: &Resolvers,
    health: &TlsHealth,
) -> Result<(), String> {
    *resolvers.ordering.lock() = Some(state.resolver());
    while let Some(event) = state.next().await {
        match event {
            Ok(event @ (EventOk::DeployedCachedCert | EventOk::DeployedNewCert)) => {
                let is_first = resolvers.serving.lock().replace(state.resolver()).is_none();
                if is_first || matches!(event, EventOk::DeployedNewCert) {
                    health.recover();
                }
            }
            Ok(EventOk::CertCacheStore) => break,
            Ok(_) | Err(EventError::CachedCertParse(_)) => {}
            Err(EventError::Order(error)) => return Err(explain(error)),
            Err(EventError::NewCertParse(_)) => {
                return Err("the server has sent an invalid certificate".to_owned());
            }
            Err(error) => return Err(error.to_string()),
        }
    }
    tracing::info!("got a TLS certificate by ACME");
    Ok(())
}

fn explain(error: OrderError) -> String {
    let problem = match error {
        OrderError::BadAuth(auth) => {
            auth.challenges.into_iter().find_map(|challenge| challenge.error)
        }
        OrderError::BadOrder(order) => order.error,
        // The server has kept trying to validate the name.
        OrderError::TooManyAttemptsAuth(_) => None,
        OrderError::ProcessingTimeout(_) => {
            return "the ACME server has not issued the certificate in time".to_owned();
        }
        OrderError::Acme(AcmeError::HttpRequest(error)) => {
            return explain_request(&error);
        }
        error => return error.to_string(),
    };
    let detail = problem.and_then(|problem| problem.detail).map(|detail| format!(" ({detail})"));
    format!(
        "the ACME server must reach tls.listen at port 443 of the name in relay.url{}",
        detail.unwrap_or_default()
    )
}

fn explain_request(error: &HttpsRequestError) -> String {
    if let HttpsRequestError::Non2xxStatus { status_code, body } = error {
        let problem = serde_json::from_str::<Problem>(body);
        let parts = problem.into_iter().flat_map(|problem| [problem.typ, problem.detail]).flatten();
        return parts.fold(
            format!("the ACME server refuses the request with HTTP {status_code}"),
            |text, part| format!("{text}, {part}"),
        );
    }

    let error = error.to_string();
    if error.contains("InvalidCertificate") {
        format!(
            "the ACME server is not trusted: {}",
            ca_certs::explain(&error).replace("ca_file", "tls.acme_ca_file")
        )
    } else {
        "the ACME server is unreachable".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn a_failed_order_is_explained_with_the_detail_from_the_server() {
        let advice = "the ACME server must reach tls.listen at port 443 of the name in relay.url";
        let auth = json!({
            "status": "invalid",
            "identifier": {"type": "dns", "value": "relay.example"},
            "challenges": [{"type": "http-01"}, {"type": "tls-alpn-01", "error": {"detail": "refused"}}],
        });
        let error = OrderError::BadAuth(from_value(auth).unwrap());
        assert_eq!(explain(error), format!("{advice} (refused)"));

        let mut order = json!({"status": "invalid", "authorizations": [], "finalize": ""});
        assert_eq!(explain(OrderError::BadOrder(from_value(order.clone()).unwrap())), advice);
        order["error"] = json!({"detail": "timeout"});
        let error = OrderError::BadOrder(from_value(order).unwrap());
        assert_eq!(explain(error), format!("{advice} (timeout)"));

        assert_eq!(explain(OrderError::TooManyAttemptsAuth("relay.example".to_owned())), advice);

        // The port is not the cause of other errors.
        let order = json!({"status": "processing", "authorizations": [], "finalize": ""});
        let slow = explain(OrderError::ProcessingTimeout(from_value(order).unwrap()));
        assert_eq!(slow, "the ACME server has not issued the certificate in time");
        let other = explain(OrderError::Acme(AcmeError::NoTlsAlpn01Challenge));
        assert_eq!(other, "acme error: no tls-alpn-01 challenge found");
    }
}
