//! Services of the gateway that plugins use.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use nostr_gateway_pipeline::{
    AuthorStats, Budgets, KvChange, KvPair, KvStore, Lookup, LookupBudget, LookupError, Owners,
    PrivateTopics, StoreError, StreamScopes, metrics::Metrics, refetch::retry::Retries,
    traits::plugins::http::HttpClient,
};
use nostr_gateway_protocol::PublicKey;

use super::kv::Kv;
use crate::{scripted_http::ScriptedHttp, wasm::capabilities::http::DomainRates};

/// Passed to every chain that is loaded. Cheap to clone.
#[derive(Clone)]
pub struct HostServices {
    pub metrics: Arc<Metrics>,
    /// Stored data of plugins; outlives the chain.
    pub kv: Arc<Kv>,
    pub lookup: Arc<dyn Lookup>,
    /// Time limit for all plugins together per event.
    pub budget: Duration,
    /// The streams that use only some of the plugins.
    pub scopes: StreamScopes,
    /// Plugins cannot reject their incoming events.
    pub owners: Owners,
    /// Has the known authors.
    pub budgets: Budgets,
    /// Takes the requests of plugins to fetch refused events again.
    pub retries: Arc<Retries>,
    pub private: PrivateTopics,
    pub http: Arc<dyn HttpClient>,
    pub http_rates: Arc<DomainRates>,
    /// Has the last good downloads of each plugin.
    pub downloads_dir: Option<PathBuf>,
}

impl HostServices {
    /// Services for testing a plugin without a gateway: the store is empty and nothing is saved.
    ///
    /// # Errors
    /// When the operating system has no thread left.
    pub fn none() -> io::Result<Self> {
        let metrics = Arc::new(Metrics::default());
        let kv = Kv::start(Arc::new(NullStore), metrics.clone())?;
        let budget = Duration::from_millis(100);
        Ok(Self {
            metrics,
            kv,
            lookup: Arc::new(NullStore),
            budget,
            scopes: StreamScopes::default(),
            owners: Owners::default(),
            budgets: Budgets::default(),
            retries: Arc::default(),
            private: PrivateTopics::default(),
            http: Arc::new(ScriptedHttp::default()),
            http_rates: Arc::default(),
            downloads_dir: None,
        })
    }
}

struct NullStore;

impl KvStore for NullStore {
    fn load(&self, _: &str) -> Result<Vec<KvPair>, StoreError> {
        Ok(Vec::new())
    }

    fn save(&self, _: Vec<KvChange>) -> Result<(), StoreError> {
        Ok(())
    }
}

impl Lookup for NullStore {
    fn author(
        &self,
        _: &PublicKey,
        _: u32,
        _: &mut LookupBudget,
    ) -> Result<AuthorStats, LookupError> {
        Ok(AuthorStats::default())
    }

    fn count_matching(
        &self,
        _: &[PublicKey],
        _: &[u16],
        _: u64,
        _: u32,
        _: &mut LookupBudget,
    ) -> Result<u32, LookupError> {
        Ok(0)
    }

    fn follows(
        &self,
        _: &PublicKey,
        _: usize,
        _: &mut LookupBudget,
    ) -> Result<Vec<PublicKey>, LookupError> {
        Ok(Vec::new())
    }

    fn is_followed(
        &self,
        _: &PublicKey,
        _: &PublicKey,
        _: &mut LookupBudget,
    ) -> Result<bool, LookupError> {
        Ok(false)
    }

    fn newest_tags(
        &self,
        _: &PublicKey,
        _: u16,
        _: usize,
        _: &mut LookupBudget,
    ) -> Result<Vec<Vec<String>>, LookupError> {
        Ok(Vec::new())
    }
}
