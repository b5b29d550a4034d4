//! A TLS proxy before a relay, with a self-signed certificate.

use std::sync::Arc;

use nostr_gateway::ca_certs::crypto_provider;
use tokio::{
    net::{TcpListener, TcpStream},
    task::{JoinHandle, JoinSet},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{ServerConfig, pki_types::PrivatePkcs8KeyDer},
};

/// Accepts `wss://` connections and forwards them to a relay without TLS.
pub struct TlsProxy {
    port: u16,
    certificate: String,
    task: JoinHandle<()>,
}

impl TlsProxy {
    /// Starts a proxy for the relay at this `ws://` URL.
    pub async fn start(relay: &str) -> Self {
        let (acceptor, certificate) = self_signed("127.0.0.1");
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let task = tokio::spawn(accept(listener, acceptor, crate::counting_proxy::address(relay)));
        Self { port, certificate, task }
    }

    pub fn url(&self) -> String {
        format!("wss://127.0.0.1:{}", self.port)
    }

    /// The self-signed certificate (PEM).
    pub fn certificate(&self) -> &str {
        &self.certificate
    }
}

impl Drop for TlsProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns an acceptor for a host, and its certificate (PEM).
pub(crate) fn self_signed(host: &str) -> (TlsAcceptor, String) {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let config = ServerConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key.into())
        .unwrap();
    (TlsAcceptor::from(Arc::new(config)), made.cert.pem())
}

async fn accept(listener: TcpListener, acceptor: TlsAcceptor, relay: String) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        let (acceptor, relay) = (acceptor.clone(), relay.clone());
        connections.spawn(async move {
            // A client that does not trust the certificate disconnects.
            let Ok(mut outside) = acceptor.accept(stream).await else { return };
            let Ok(mut inside) = TcpStream::connect(relay).await else { return };
            let _ = tokio::io::copy_bidirectional(&mut outside, &mut inside).await;
        });
        while connections.try_join_next().is_some() {}
    }
}
