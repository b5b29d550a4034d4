//! Saves the account, the certificate and the times of orders. The library loads the account right before it
//! orders a certificate, so loading the account waits until the next order is allowed.

use std::{
    collections::HashMap, convert::Infallible, fs::File, io::Write, path::PathBuf, sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use data_encoding::BASE64URL_NOPAD;
use nostr_gateway_sys::{backoff::Backoff, clock::unix_now, filesystem, pem, tasks};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::sleep;
use tokio_rustls::rustls::{
    ClientConfig, crypto::ring::sign::any_ecdsa_type, pki_types::PrivateKeyDer,
};
use tokio_rustls_acme::{AccountCache, CertCache};

use super::{TlsHealth, directory, orders::Orders};

const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

/// The files in the folder.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Saved {
    Account,
    Certificate,
    Orders,
}

#[derive(Clone)]
pub struct Cache {
    pub folder: PathBuf,
    pub domains: Vec<String>,
    /// The URL of the ACME server.
    pub directory: String,
    pub client: Arc<ClientConfig>,
    pub health: TlsHealth,
    /// Copies of the files, so that a full disk causes no further orders.
    pub written: Arc<Mutex<HashMap<Saved, Vec<u8>>>>,
    /// The end of the backoff, in Unix seconds.
    pub not_before: u64,
}

impl Cache {
    /// The name has a hash of what the file is for, so that a change of the settings uses another file.
    fn path(&self, which: Saved) -> PathBuf {
        let mut digest = Sha256::new();
        // One account serves all domains.
        if which != Saved::Account {
            for domain in &self.domains {
                digest.update(format!("{domain}\0"));
            }
        }
        digest.update(&self.directory);
        let name = match which {
            Saved::Account => "cached_account",
            Saved::Certificate => "cached_cert",
            Saved::Orders => "orders",
        };
        self.folder.join(format!("{name}_{}", BASE64URL_NOPAD.encode(&digest.finalize())))
    }

    async fn read(&self, which: Saved) -> Option<Vec<u8>> {
        if let Some(written) = self.written.lock().get(&which) {
            return Some(written.clone());
        }
        tokio::fs::read(self.path(which)).await.ok()
    }

    async fn write(&self, which: Saved, bytes: Vec<u8>) {
        self.written.lock().insert(which, bytes.clone());
        let folder = self.folder.clone();
        let path = self.path(which);
        let saved = tasks::blocking(move || {
            std::fs::create_dir_all(folder)?;
            filesystem::replace(&path, |draft| {
                let mut file = File::create(draft)?;
                file.write_all(&bytes)?;
                Ok(file)
            })
        });
        if let Err(error) = saved.await.flatten() {
            self.health.fail(format!("ACME: cannot write to {}: {error}", self.folder.display()));
        }
    }

    /// Loads, trims, changes and saves the times of the orders.
    pub async fn change_orders(&self, change: impl FnOnce(&mut Orders)) -> Orders {
        let saved = self.read(Saved::Orders).await.unwrap_or_default();
        let mut orders: Orders = serde_json::from_slice(&saved).unwrap_or_default();
        orders.trim(unix_now());
        change(&mut orders);
        self.write(Saved::Orders, serde_json::to_vec(&orders).unwrap_or_default()).await;
        orders
    }

    /// The lifetime of the saved certificate; `None` unless it and its key are usable.
    async fn lifetime_s(&self) -> Option<u64> {
        let saved = self.read(Saved::Certificate).await?;
        let key = pem::private_key(&saved).ok()?;
        any_ecdsa_type(&key).ok()?;
        let chain = pem::certificates(&saved).ok()?;
        let (_, leaf) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        let validity = leaf.validity();
        Some(validity.not_after.timestamp().abs_diff(validity.not_before.timestamp()))
    }

    pub async fn report(&self, why: &str) {
        let effect = match self.lifetime_s().await {
            Some(_) => "the previous certificate stays in use until it expires",
            None => "wss:// does not work yet",
        };
        self.health.fail(format!("cannot get a certificate by ACME: {why}; {effect}"));
    }

    async fn begin_order(&self) {
        self.wait_for_limits().await;
        self.wait_for_server().await;
        // The order is saved as failed until its certificate arrives, so that a crash also counts against the limits.
        self.change_orders(|orders| orders.failed.push(unix_now())).await;
    }

    async fn wait_for_limits(&self) {
        let orders = self.change_orders(|_| {}).await;
        let allowed = orders.next(self.lifetime_s().await);
        let now = unix_now();
        if allowed > now.max(self.not_before) {
            let why = if orders.failed.last() > orders.issued.last() {
                "the last one has failed"
            } else {
                "the last certificate is new: check the clock"
            };
            self.health.fail(format!(
                "ACME: the next order waits {} min for the server's limits, because {why}",
                (allowed - now).div_ceil(60)
            ));
        }
        sleep(Duration::from_secs(allowed.max(self.not_before).saturating_sub(now))).await;
    }

    /// Waits until the server answers. These attempts are no orders, so they do not count against its limits.
    async fn wait_for_server(&self) {
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        while let Err(why) = directory::check(&self.client, &self.directory).await {
            self.report(&format!("{why}; retrying")).await;
            sleep(backoff.next_delay()).await;
        }
    }
}

#[async_trait]
impl CertCache for Cache {
    type EC = Infallible;

    async fn load_cert(&self, _: &[String], _: &str) -> Result<Option<Vec<u8>>, Infallible> {
        // Corrects the times of a clock that was ahead, before they can delay the renewal.
        self.change_orders(|_| {}).await;
        Ok(self.read(Saved::Certificate).await)
    }

    async fn store_cert(&self, _: &[String], _: &str, pem: &[u8]) -> Result<(), Infallible> {
        self.change_orders(|orders| orders.issued.extend(orders.failed.pop())).await;
        self.write(Saved::Certificate, pem.into()).await;
        Ok(())
    }
}

#[async_trait]
impl AccountCache for Cache {
    type EA = Infallible;

    async fn load_account(&self, _: &[String], _: &str) -> Result<Option<Vec<u8>>, Infallible> {
        self.begin_order().await;
        let key = self.read(Saved::Account).await;
        // Without a usable key, the library creates a new account.
        Ok(key.filter(|key| any_ecdsa_type(&PrivateKeyDer::Pkcs8(key[..].into())).is_ok()))
    }

    async fn store_account(&self, _: &[String], _: &str, key: &[u8]) -> Result<(), Infallible> {
        self.write(Saved::Account, key.into()).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nostr_gateway_sys::ca_certs::crypto_provider;
    use tokio_rustls::rustls::RootCertStore;

    use super::*;

    /// With other names, an upgrade would lose the account and order a new certificate.
    #[test]
    fn files_keep_their_released_names() {
        let client = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let cache = Cache {
            folder: "acme".into(),
            domains: vec!["a.example".to_owned(), "b.example".to_owned()],
            directory: "https://acme.example/directory".to_owned(),
            client: Arc::new(client),
            health: TlsHealth::default(),
            written: Arc::default(),
            not_before: 0,
        };
        for (file, name) in [
            (Saved::Account, "cached_account_Ss7NHAS4PWRjIN4SM45cPpPiVeCP282NhcpTb2l9Wv4"),
            (Saved::Certificate, "cached_cert_uMA25IJcS2RCgEwFoOzTg9ho6RiebCg9Y0mabSw5SaM"),
            (Saved::Orders, "orders_uMA25IJcS2RCgEwFoOzTg9ho6RiebCg9Y0mabSw5SaM"),
        ] {
            assert_eq!(cache.path(file), cache.folder.join(name));
        }
    }
}
