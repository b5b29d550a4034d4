//! Gets and renews the certificate by ACME (RFC 8555). The server checks the name on the TLS port itself
//! (TLS-ALPN-01), so port 80 is not needed.

use std::{io, path::Path, sync::Arc, time::Duration};

use anyhow::anyhow;
use futures_util::{FutureExt, StreamExt};
use nostr_gateway_sys::ca_certs;
use parking_lot::Mutex;
use tokio_rustls::rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use tokio_rustls_acme::{
    AcmeConfig, AcmeState, EventError, EventOk, OrderError, ResolvesServerCertAcme,
    acme::AcmeError, caches::DirCache,
};
use url::Url;

use super::{ACME_PROTOCOL, Certificates, TlsHealth};
use crate::config::{RelayConfig, TlsConfig};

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
    let client = client_config(&config.acme_ca_file).await;
    let client = client.map_err(|error| anyhow!("tls.acme_ca_file: {error}"))?;
    let (directory, folder) = (config.acme_directory.clone(), data_dir.join(FOLDER));
    let resolvers = Arc::new(Resolvers::default());
    let resolver: Arc<dyn ResolvesServerCert> = resolvers.clone();
    *health.0.lock() = Some(format!("ACME: waiting for the first certificate from {directory}"));
    let renew = async move {
        loop {
            let state = AcmeConfig::new_with_client_tls_config(domains.clone(), client.clone())
                .directory(&directory)
                .cache(DirCache::new(folder.clone()))
                .state();
            run(state, &resolvers, &health).await;
        }
    };
    Ok((resolver, renew.boxed()))
}

async fn client_config(ca_file: &Path) -> anyhow::Result<Arc<ClientConfig>> {
    let authorities = ca_certs::read(ca_file).await.map_err(anyhow::Error::msg)?;
    let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
    for authority in authorities {
        roots.add(authority)?;
    }
    let config = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    Ok(Arc::new(config))
}

/// Runs a client until it has been silent for [`RESTART_INTERVAL`].
async fn run(mut state: AcmeState<io::Error>, resolvers: &Resolvers, health: &TlsHealth) {
    *resolvers.ordering.lock() = Some(state.resolver());
    // Without the saved certificate a new client would order another one, and servers limit that.
    let mut is_saved = true;
    loop {
        let event = match tokio::time::timeout(RESTART_INTERVAL, state.next()).await {
            Ok(Some(event)) => event,
            Err(_) if !is_saved => continue,
            Ok(None) | Err(_) => return,
        };
        match event {
            Ok(EventOk::DeployedCachedCert | EventOk::DeployedNewCert) => {
                *resolvers.serving.lock() = Some(state.resolver());
                health.recover();
            }
            Ok(EventOk::CertCacheStore) => {
                is_saved = true;
                tracing::info!("got a TLS certificate by ACME");
            }
            Ok(EventOk::AccountCacheStore) => {}
            Err(EventError::Order(error)) => {
                let effect = if resolvers.serving.lock().is_some() {
                    "the previous certificate stays in use until it expires"
                } else {
                    "wss:// does not work yet"
                };
                let why = if matches!(error, OrderError::Acme(AcmeError::HttpRequest(_))) {
                    "the ACME server is unreachable, or refuses the request"
                } else {
                    "the ACME server must reach tls.listen at port 443 of the name in relay.url"
                };
                // The library's text is long and technical, so it comes last.
                health.fail(format!(
                    "cannot get a certificate by ACME: {why}; retrying; {effect} ({error})"
                ));
            }
            Err(error) => {
                is_saved &= !matches!(error, EventError::CertCacheStore(_));
                health.fail(format!("ACME, folder {FOLDER} of the data directory: {error}"));
            }
        }
    }
}
