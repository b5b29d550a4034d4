//! Loads the certificate from `tls.certificate` and `tls.key`, and again when these files change.
//!
//! The files are compared by content, because tools replace them in many ways: in place, by renaming, or by
//! changing a link.

use std::{sync::Arc, time::Duration};

use futures_util::FutureExt;
use nostr_gateway_sys::{ca_certs, clock::unix_now, pem, tasks};
use parking_lot::Mutex;
use tokio_rustls::rustls::{
    Error,
    client::verify_server_name,
    pki_types::ServerName,
    server::{ClientHello, ParsedCertificate, ResolvesServerCert},
    sign::CertifiedKey,
};
use x509_parser::{certificate::Validity, time::ASN1Time};

use super::{Certificates, TlsHealth};
use crate::config::TlsConfig;

const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The last certificate that was usable.
#[derive(Debug, Default)]
struct Current(Mutex<Option<Arc<CertifiedKey>>>);

impl ResolvesServerCert for Current {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.lock().clone()
    }
}

struct Watcher {
    config: TlsConfig,
    /// The names in `relay.url` that clients reach over TLS.
    names: Vec<String>,
    current: Arc<Current>,
    health: TlsHealth,
    /// The files of the current certificate, and when it expires.
    loaded: Option<(Files, ASN1Time)>,
}

/// The content of both files.
#[derive(PartialEq)]
struct Files {
    chain: Vec<u8>,
    key: Vec<u8>,
}

pub(super) async fn start(
    config: &TlsConfig,
    names: Vec<String>,
    health: TlsHealth,
) -> Certificates {
    let current = Arc::new(Current::default());
    let mut watcher =
        Watcher { config: config.clone(), names, current: current.clone(), health, loaded: None };
    watcher.check().await;
    let watch = async move {
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            watcher.check().await;
        }
    };
    let resolver: Arc<dyn ResolvesServerCert> = current;
    (resolver, watch.boxed())
}

/// Checks the files as the gateway does, and returns when the certificate expires. Blocks.
///
/// # Errors
/// With the setting, its file and what is wrong.
pub fn check_certificate_files(config: &TlsConfig) -> Result<String, String> {
    Files::read(config)?.parse(config).map(|(_, validity)| validity.not_after.to_string())
}

impl Watcher {
    async fn check(&mut self) {
        match self.reload().await {
            Ok(()) => self.health.recover(),
            Err(why) => {
                let effect = match &self.loaded {
                    Some((_, expires)) if !is_past(expires) => {
                        "the previous certificate stays in use"
                    }
                    _ => "wss:// does not work until the files are corrected",
                };
                self.health.fail(format!("{why}; {effect}"));
            }
        }
    }

    async fn reload(&mut self) -> Result<(), String> {
        let config = self.config.clone();
        let files = tasks::blocking(move || Files::read(&config)).await;
        let files = files.map_err(|error| error.to_string())??;
        if matches!(&self.loaded, Some((loaded, expires)) if *loaded == files && !is_past(expires))
        {
            return Ok(());
        }
        let (certificate, validity) = files.parse(&self.config)?;
        if let Some(name) = self.lost_name(&certificate) {
            let why = format!(
                "the new certificate is not for {name} (relay.url); if that is intended, restart"
            );
            return Err(about_chain(&self.config, why));
        }

        let expires = validity.not_after;
        self.health.set_validity(seconds(&validity.not_before)..seconds(&expires));
        *self.current.0.lock() = Some(Arc::new(certificate));
        self.loaded = Some((files, expires));
        tracing::info!(%expires, "loaded the TLS certificate");
        Ok(())
    }

    /// A name that works now, and would not with this certificate. A proxy may serve the other names.
    fn lost_name(&self, next: &CertifiedKey) -> Option<&String> {
        let current = self.current.0.lock().clone()?;
        self.names.iter().find(|name| is_for(&current, name) && !is_for(next, name))
    }
}

fn is_for(certificate: &CertifiedKey, name: &str) -> bool {
    let parsed = certificate.end_entity_cert().and_then(ParsedCertificate::try_from);
    match (parsed, ServerName::try_from(name)) {
        (Ok(parsed), Ok(name)) => verify_server_name(&parsed, &name).is_ok(),
        _ => false,
    }
}

impl Files {
    fn read(config: &TlsConfig) -> Result<Self, String> {
        Ok(Self {
            chain: pem::read(&config.certificate).map_err(|error| about_chain(config, error))?,
            key: pem::read(&config.key).map_err(|error| about_key(config, error))?,
        })
    }

    /// Returns the certificate with its key, and when it is valid.
    fn parse(&self, config: &TlsConfig) -> Result<(CertifiedKey, Validity), String> {
        let incomplete = || about_chain(config, "not a complete certificate in PEM format");
        let chain = pem::certificates(&self.chain).map_err(|why| about_chain(config, why))?;
        let validity = {
            let first = chain.first().ok_or_else(incomplete)?;
            let (_, first) =
                x509_parser::parse_x509_certificate(first).map_err(|_| incomplete())?;
            first.validity().clone()
        };
        let Validity { not_before: begins, not_after: expires } = validity;
        if is_past(&expires) {
            return Err(about_chain(config, format!("the certificate expired on {expires}")));
        }
        if !is_past(&begins) {
            let why = format!("the certificate is not valid before {begins}; check the clock");
            return Err(about_chain(config, why));
        }
        let key = pem::private_key(&self.key).map_err(|why| about_key(config, why))?;
        match CertifiedKey::from_der(chain, key, &ca_certs::crypto_provider()) {
            Ok(certificate) => Ok((certificate, validity)),
            Err(Error::InconsistentKeys(_)) => {
                Err(about_key(config, "the key does not match the certificate"))
            }
            Err(error @ Error::InvalidCertificate(_)) => {
                Err(about_chain(config, ca_certs::explain(&error.to_string()).replace("peer ", "")))
            }
            Err(error) => Err(about_key(config, error)),
        }
    }
}

fn seconds(time: &ASN1Time) -> u64 {
    u64::try_from(time.timestamp()).unwrap_or_default()
}

fn is_past(time: &ASN1Time) -> bool {
    seconds(time) <= unix_now()
}

fn about_chain(config: &TlsConfig, why: impl std::fmt::Display) -> String {
    format!("tls.certificate: {}: {why}", config.certificate.display())
}

fn about_key(config: &TlsConfig, why: impl std::fmt::Display) -> String {
    format!("tls.key: {}: {why}", config.key.display())
}
