//! Certificates for a gateway's TLS port, and a client that accepts any certificate.

use std::{fs, io, path::Path, sync::Arc};

use nostr_gateway::ca_certs::crypto_provider;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use tokio::net::TcpStream;
use tokio_rustls::{
    TlsConnector,
    rustls::{
        ClientConfig, DigitallySignedStruct, Error, SignatureScheme,
        client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        pki_types::{CertificateDer, ServerName, UnixTime},
    },
};
use tokio_tungstenite::MaybeTlsStream;

use crate::{Gateway, GatewayBuilder};

/// A self-signed certificate for 127.0.0.1 and localhost.
#[derive(Clone)]
pub struct Certificate {
    pub der: Vec<u8>,
    pub pem: String,
    pub key: String,
}

impl Certificate {
    pub fn generate() -> Self {
        Self::until(2_200)
    }

    /// One that expires at the beginning of this year.
    pub fn until(year: i32) -> Self {
        Self::new("localhost", year)
    }

    /// A valid one with this name in place of localhost.
    pub fn for_name(name: &str) -> Self {
        Self::new(name, 2_200)
    }

    fn new(name: &str, year: i32) -> Self {
        let mut params = CertificateParams::new(["127.0.0.1", name].map(String::from)).unwrap();
        params.not_after = date_time_ymd(year, 1, 1);
        let key = KeyPair::generate().unwrap();
        let made = params.self_signed(&key).unwrap();
        Self { der: made.der().to_vec(), pem: made.pem(), key: key.serialize_pem() }
    }

    /// Writes `certificate.pem` and `key.pem` beside this file.
    pub fn write_beside(&self, file: &Path) {
        fs::write(file.with_file_name("key.pem"), &self.key).unwrap();
        fs::write(file.with_file_name("certificate.pem"), &self.pem).unwrap();
    }

    /// Writes the files beside the configuration file, and names them in `[tls]`.
    pub fn install(&self, builder: GatewayBuilder) -> GatewayBuilder {
        let config = builder.config_file();
        self.write_beside(&config);
        let path = |name: &str| format!("{:?}", config.with_file_name(name));
        builder.set("tls", "certificate", &path("certificate.pem")).set(
            "tls",
            "key",
            &path("key.pem"),
        )
    }
}

/// The first `wss://` URL that the gateway printed at its start.
pub fn url(gateway: &Gateway) -> Option<String> {
    gateway.banner().iter().find_map(|line| Some(line.strip_prefix("  tls ")?.trim().to_owned()))
}

/// Connects to the host and port of a `ws://` or `wss://` URL.
pub async fn connect(url: &str) -> io::Result<MaybeTlsStream<TcpStream>> {
    let (scheme, rest) = url.split_once("://").unwrap();
    let stream = TcpStream::connect(rest.split('/').next().unwrap()).await?;
    stream.set_nodelay(true)?;
    if scheme == "ws" {
        return Ok(MaybeTlsStream::Plain(stream));
    }
    let config = ClientConfig::builder_with_provider(crypto_provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate))
        .with_no_client_auth();
    let name = ServerName::try_from("localhost").unwrap();
    Ok(MaybeTlsStream::Rustls(TlsConnector::from(Arc::new(config)).connect(name, stream).await?))
}

/// The certificate that a `wss://` URL presents, in DER; `None` if the handshake fails.
pub async fn presented(url: &str) -> Option<Vec<u8>> {
    let MaybeTlsStream::Rustls(stream) = connect(url).await.ok()? else { return None };
    Some(stream.get_ref().1.peer_certificates()?.first()?.to_vec())
}

#[derive(Debug)]
struct AnyCertificate;

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}
