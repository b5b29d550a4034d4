//! Runs an iroh relay for the scenarios: with plain HTTP, or with HTTPS under a self-signed certificate. With
//! HTTPS it also offers QUIC address discovery.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use anyhow::Context;
use clap::Parser;
use iroh_relay::{
    defaults::DEFAULT_RELAY_QUIC_PORT,
    server::{CertConfig, QuicConfig, RelayConfig, Server, ServerConfig, TlsConfig},
};
use tokio::signal::unix::{SignalKind, signal};
use tokio_rustls::rustls;

#[derive(Parser)]
struct Arguments {
    /// IP:PORT of the HTTP listener
    #[arg(long, required_unless_present = "config_path")]
    bind: Option<SocketAddr>,
    /// A configuration file of the crate's own program, for its `http_bind_addr`
    #[arg(long, conflicts_with = "bind")]
    config_path: Option<PathBuf>,
    /// IP:PORT of the HTTPS listener; the certificate is for this address
    #[arg(long, requires = "certificate")]
    https: Option<SocketAddr>,
    /// File to write the certificate to (PEM)
    #[arg(long)]
    certificate: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let arguments = Arguments::parse();
    let bind = match &arguments.config_path {
        Some(file) => {
            let config: toml_edit::DocumentMut = std::fs::read_to_string(file)?.parse()?;
            config.get("http_bind_addr").and_then(|item| item.as_str()?.parse().ok())
        }
        None => arguments.bind,
    };
    let mut relay = RelayConfig::new(bind.context("http_bind_addr is missing or invalid")?);
    let mut config = ServerConfig::default();
    if let (Some(https), Some(file)) = (arguments.https, arguments.certificate) {
        let (pem, server_config) = certified(https.ip())?;
        std::fs::write(file, pem)?;
        relay.tls = Some(TlsConfig::new(https, CertConfig::Manual { server_config }));
        config.quic = Some(QuicConfig::new((https.ip(), DEFAULT_RELAY_QUIC_PORT)));
    }
    config.relay = Some(relay);
    let relay = Server::spawn(config).await?;
    println!("ready");
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = tokio::signal::ctrl_c() => {}
    }
    relay.shutdown().await?;
    Ok(())
}

/// Creates a self-signed certificate for this address, as PEM and as a server configuration.
fn certified(address: IpAddr) -> anyhow::Result<(String, rustls::ServerConfig)> {
    let made = rcgen::generate_simple_self_signed([address.to_string()])?;
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(made.signing_key.serialize_der());
    let provider = iroh_relay::tls::default_provider();
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key.into())?;
    Ok((made.cert.pem(), config))
}
