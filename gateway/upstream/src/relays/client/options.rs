//! Options that all relay connections share.

use std::{sync::Arc, thread, time::Duration};

use nostr_gateway_sys::{ca_certs, tasks};
use nostr_sdk::Keys;
use tokio::sync::{OnceCell, Semaphore};
use tokio_rustls::{TlsConnector, rustls::pki_types::CertificateDer};

use super::ProxyRules;

/// Messages of this size are always accepted, in bytes: strfry writes reconciliations of a megabyte.
const MIN_MAX_MESSAGE: usize = 2 << 20;
/// What a message contains besides an event, in bytes.
const WRAPPING: usize = 1_024;
/// Concurrent DNS lookups over all clients; with more cores, one per core. Each blocks a thread.
const MAX_DNS_LOOKUPS: usize = 8;
/// Longer than the defaults, because Tor builds a circuit first.
const PROXY_CONNECT_TIMEOUT: Duration = Duration::from_secs(45);
const PROXY_DOCUMENT_TIMEOUT: Duration = Duration::from_secs(15);

/// Shared by all clients; cheap to clone. Changing a clone affects only clients that are opened with it.
#[derive(Clone)]
pub struct RelayClientOptions {
    /// Key for answering challenges (NIP-42); `None` disables authentication.
    pub auth: Option<Arc<Keys>>,
    /// Each connection answers challenges with a new key, which ties it to nothing else.
    pub has_throwaway_key: bool,
    /// Connects only to globally reachable addresses, for URLs from other people's lists.
    pub only_global: bool,
    pub timeouts: Timeouts,
    pub(super) max_message: usize,
    pub proxy: Arc<ProxyRules>,
    /// Those of `upstream_tls.ca_file`.
    pub(super) authorities: Arc<[CertificateDer<'static>]>,
    pub(super) tls: Arc<OnceCell<TlsConnector>>,
    pub(super) dns_permits: Arc<Semaphore>,
    #[cfg(test)]
    pub(crate) connector: Option<Connector>,
}

/// Reaches a relay in memory, instead of by DNS, TCP and TLS.
#[cfg(test)]
type Connector = fn(&url::Url) -> Result<tokio::io::DuplexStream, super::RelayClientError>;

/// How long a relay may take.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// For DNS, TCP, TLS and the websocket upgrade together.
    pub connect: Duration,
    /// For the NIP-11 document.
    pub document: Duration,
    /// For answering a message, and for reading what we send.
    pub answer: Duration,
    /// Without any message, before it is pinged; it then has `answer` to respond.
    pub silence: Duration,
}

impl Default for Timeouts {
    fn default() -> Self {
        Self {
            connect: Duration::from_secs(15),
            document: Duration::from_secs(5),
            answer: Duration::from_secs(10),
            silence: Duration::from_secs(30),
        }
    }
}

impl RelayClientOptions {
    /// `max_event_bytes` is the longest event that the gateway accepts.
    pub fn new(max_event_bytes: usize) -> Self {
        // An event may arrive with many more escapes than its canonical form has.
        let longest_event = max_event_bytes.saturating_mul(2).saturating_add(WRAPPING);
        let threads = thread::available_parallelism()
            .map_or(MAX_DNS_LOOKUPS, |n| n.get().max(MAX_DNS_LOOKUPS));
        Self {
            auth: None,
            has_throwaway_key: false,
            only_global: false,
            timeouts: Timeouts::default(),
            max_message: longest_event.max(MIN_MAX_MESSAGE),
            proxy: Arc::default(),
            authorities: Arc::default(),
            tls: Arc::default(),
            dns_permits: Arc::new(Semaphore::new(threads)),
            #[cfg(test)]
            connector: None,
        }
    }

    /// Also trusts these authorities and relays.
    pub fn trusting(self, authorities: Vec<CertificateDer<'static>>) -> Self {
        Self { authorities: authorities.into(), tls: Arc::default(), ..self }
    }

    /// Connects through proxies, as the rules say.
    pub fn with_proxy(mut self, rules: ProxyRules) -> Self {
        if rules.is_set() {
            self.timeouts.connect = PROXY_CONNECT_TIMEOUT;
            self.timeouts.document = PROXY_DOCUMENT_TIMEOUT;
        }
        self.proxy = Arc::new(rules);
        self
    }

    /// One configuration for all clients, because it holds the TLS sessions to resume. It is built on first
    /// use, because reading the system's certificates would delay every start.
    pub(super) async fn tls(&self) -> &TlsConnector {
        self.tls.get_or_init(|| tls_connector(self.authorities.to_vec())).await
    }
}

/// Trusts these authorities, the built-in ones of browsers, and those of the system.
async fn tls_connector(own: Vec<CertificateDer<'static>>) -> TlsConnector {
    let system = tasks::blocking(rustls_native_certs::load_native_certs).await.unwrap_or_default();
    for error in &system.errors {
        tracing::debug!(%error, "cannot read certificates of the system");
    }
    ca_certs::client_config(ca_certs::verifier(own, system.certs)).into()
}
