//! Saves the account, the certificate and the times of orders. The library loads the account right before it
//! orders, so that is where an order waits for its time.

use std::{
    collections::HashMap, convert::Infallible, fs::File, io::Write, path::PathBuf, sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use data_encoding::BASE64URL_NOPAD;
use nostr_gateway_sys::{backoff::Backoff, clock::unix_now, files, pem, tasks};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio::time::{sleep, timeout};
use tokio_rustls::rustls::{
    ClientConfig, crypto::ring::sign::any_ecdsa_type, pki_types::PrivateKeyDer,
};
use tokio_rustls_acme::{AccountCache, CertCache, acme::Directory};

use super::{TlsHealth, explain, orders::Orders};

const ACCOUNT: &str = "cached_account";
const CERTIFICATE: &str = "cached_cert";
const ORDERS: &str = "orders";
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub struct Cache {
    pub folder: PathBuf,
    pub domains: Vec<String>,
    pub directory: String,
    pub client: Arc<ClientConfig>,
    pub health: TlsHealth,
    /// Copies of the files, so that a full disk causes no further orders.
    pub written: Arc<Mutex<HashMap<&'static str, Vec<u8>>>>,
    /// The end of the backoff, in Unix seconds.
    pub not_before: u64,
}

impl Cache {
    fn path(&self, name: &str) -> PathBuf {
        let domains =
            self.domains.iter().filter(|_| name != ACCOUNT).map(|domain| format!("{domain}\0"));
        let hash = Sha256::digest(String::from_iter(domains) + &self.directory);
        self.folder.join(format!("{name}_{}", BASE64URL_NOPAD.encode(&hash)))
    }

    async fn read(&self, name: &str) -> Option<Vec<u8>> {
        let written = self.written.lock().get(name).cloned();
        written.or(tokio::fs::read(self.path(name)).await.ok())
    }

    async fn write(&self, name: &'static str, bytes: Vec<u8>) {
        self.written.lock().insert(name, bytes.clone());
        let (folder, path) = (self.folder.clone(), self.path(name));
        let saved = tasks::blocking(move || {
            std::fs::create_dir_all(folder)?;
            files::replace(&path, |draft| {
                File::create(draft).and_then(|mut file| file.write_all(&bytes).map(|()| file))
            })
        });
        if let Err(error) = saved.await.flatten() {
            self.health.fail(format!("ACME: cannot write to {}: {error}", self.folder.display()));
        }
    }

    pub async fn change_orders(&self, change: impl FnOnce(&mut Orders)) -> Orders {
        let mut orders: Orders =
            serde_json::from_slice(&self.read(ORDERS).await.unwrap_or_default())
                .unwrap_or_default();
        orders.trim(unix_now());
        change(&mut orders);
        self.write(ORDERS, serde_json::to_vec(&orders).unwrap_or_default()).await;
        orders
    }

    async fn lifetime_s(&self) -> Option<u64> {
        let saved = self.read(CERTIFICATE).await?;
        any_ecdsa_type(&pem::private_key(&saved).ok()?).ok()?;
        let chain = pem::certificates(&saved).ok()?;
        let (_, first) = x509_parser::parse_x509_certificate(chain.first()?).ok()?;
        Some(
            first
                .validity()
                .not_after
                .timestamp()
                .abs_diff(first.validity().not_before.timestamp()),
        )
    }

    pub async fn report(&self, why: &str) {
        let effect = match self.lifetime_s().await {
            Some(_) => "the previous certificate stays in use until it expires",
            None => "wss:// does not work yet",
        };
        self.health.fail(format!("cannot get a certificate by ACME: {why}; {effect}"));
    }

    async fn begin_order(&self) {
        let orders = self.change_orders(|_| {}).await;
        let (allowed, now) = (orders.next(self.lifetime_s().await), unix_now());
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
        // A server that cannot be reached counts nothing.
        let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
        loop {
            let why = match timeout(
                DIRECTORY_TIMEOUT,
                Directory::discover(&self.client, &self.directory),
            )
            .await
            {
                Ok(Ok(_)) => break,
                Ok(Err(error)) => explain(error.into()),
                Err(_) => "the ACME server does not answer".to_owned(),
            };
            self.report(&format!("{why}; retrying")).await;
            sleep(backoff.next_delay()).await;
        }
        self.change_orders(|orders| orders.failed.push(unix_now())).await;
    }
}

#[async_trait]
impl CertCache for Cache {
    type EC = Infallible;

    async fn load_cert(&self, _: &[String], _: &str) -> Result<Option<Vec<u8>>, Infallible> {
        // Corrects the times of a clock that was ahead, before they can delay the renewal.
        self.change_orders(|_| {}).await;
        Ok(self.read(CERTIFICATE).await)
    }

    async fn store_cert(&self, _: &[String], _: &str, pem: &[u8]) -> Result<(), Infallible> {
        self.change_orders(|orders| orders.issued.extend(orders.failed.pop())).await;
        self.write(CERTIFICATE, pem.into()).await;
        Ok(())
    }
}

#[async_trait]
impl AccountCache for Cache {
    type EA = Infallible;

    async fn load_account(&self, _: &[String], _: &str) -> Result<Option<Vec<u8>>, Infallible> {
        self.begin_order().await;
        Ok(self
            .read(ACCOUNT)
            .await
            .filter(|key| any_ecdsa_type(&PrivateKeyDer::Pkcs8(key[..].into())).is_ok()))
    }

    async fn store_account(&self, _: &[String], _: &str, key: &[u8]) -> Result<(), Infallible> {
        self.write(ACCOUNT, key.into()).await;
        Ok(())
    }
}
