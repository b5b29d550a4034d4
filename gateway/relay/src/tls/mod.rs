//! Serves `wss://` on the addresses of `tls.listen`, with a certificate from files or from ACME.
//!
//! No problem here stops the gateway. It is logged and listed, and the last good certificate stays in use.

mod acme;
mod files;
mod problems;
mod records;

use std::{net::SocketAddr, path::Path, sync::Arc};

use futures_util::future::BoxFuture;
use nostr_gateway_sys::{ca_certs::crypto_provider, service_manager::Handover};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, server::ResolvesServerCert},
};

pub use acme::acme_domains;
pub use files::check_certificate_files;
pub use problems::TlsHealth;
pub(super) use records::TlsRecords;

use super::{
    RelaySockets,
    config::{OneOrMany, RelayConfig, TlsConfig},
};

/// The protocol with which an ACME server checks that this machine has the name (RFC 8737).
pub(super) const ACME_PROTOCOL: &[u8] = b"acme-tls/1";

/// Provides the current certificate, as long as the future runs.
type Certificates = (Arc<dyn ResolvesServerCert>, BoxFuture<'static, ()>);

/// The sockets of `tls.listen`, and their certificate.
pub struct TlsPort {
    pub sockets: RelaySockets,
    pub(super) acceptor: TlsAcceptor,
    /// Reloads or renews the certificate; never ends.
    pub(super) renewal: BoxFuture<'static, ()>,
}

impl TlsPort {
    /// The addresses that [`Self::open`] uses, for [`Handover::retain`].
    pub fn plan(config: &TlsConfig) -> Vec<(SocketAddr, bool)> {
        RelaySockets::plan(&OneOrMany::Many(config.listen.clone()))
    }

    /// Binds the sockets. `None` if TLS is off, or if that fails: then `health` has the reason.
    pub async fn open(
        config: &TlsConfig,
        relay: &RelayConfig,
        data_dir: &Path,
        handover: &mut Handover,
        health: &TlsHealth,
    ) -> Option<Self> {
        if config.listen.is_empty() {
            return None;
        }
        let opened = Self::try_open(config, relay, data_dir, handover, health).await;
        opened.map_err(|error| health.fail(format!("{error}; running without wss://"))).ok()
    }

    async fn try_open(
        config: &TlsConfig,
        relay: &RelayConfig,
        data_dir: &Path,
        handover: &mut Handover,
        health: &TlsHealth,
    ) -> anyhow::Result<Self> {
        let wanted = OneOrMany::Many(config.listen.clone());
        let sockets = RelaySockets::bind("tls.listen", &wanted, None, handover)?;
        let (resolver, renewal) = if config.acme {
            acme::start(config, acme_domains(relay), data_dir, health.clone()).await?
        } else {
            files::start(config, acme_domains(relay), health.clone()).await
        };
        let mut server = ServerConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(resolver);
        server.alpn_protocols.push(b"http/1.1".to_vec());
        server.alpn_protocols.extend(config.acme.then(|| ACME_PROTOCOL.to_vec()));
        Ok(Self { sockets, acceptor: TlsAcceptor::from(Arc::new(server)), renewal })
    }

    pub fn addresses(&self) -> &[SocketAddr] {
        &self.sockets.addresses
    }
}
