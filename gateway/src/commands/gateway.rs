//! The parts of a gateway that commands use. Without a running gateway, only some of them exist.

use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use super::CommandError;
use crate::{
    app::{GatewayCore, Phone, Reload, Sites, restore::RestoreService},
    audit::Audit,
    config::Config,
    deliveries::Deliveries,
    gossip::{
        Gossip,
        config::{DiscoveryConfig, EndpointConfig},
    },
    owners::OwnerService,
    page::Sessions,
    pipeline::{PrivateTopics, SecretStore, rights::Snapshot},
    problems::{Problems, SecretsMonitor},
    protocol::{PublicKey, TopicName},
    relay::RuleEditor,
    store::{Store, refusals::RefusalLog},
    upstream::{SavedStreams, StreamError, Streams, UpstreamConfig},
    ways::Ways,
};

pub struct Gateway {
    pub data_dir: PathBuf,
    pub store: Arc<Store>,
    pub refusals: Arc<RefusalLog>,
    pub audit: Audit,
    pub files_config: nostr_gateway_files::config::FilesConfig,
    /// Without the pipeline, only those of the configuration.
    pub private: PrivateTopics,
    pub pipeline: Option<(GatewayCore, Arc<RuleEditor>)>,
    pub secrets: Option<Arc<dyn SecretStore>>,
    pub running: Option<Running>,
}

pub struct Running {
    pub files: Arc<nostr_gateway_files::Files>,
    pub started: Instant,
    pub comparisons: super::topic::Comparisons,
    /// The relay's URL for local clients, and its public URL, which is empty if there is none.
    pub relay: String,
    pub relay_url: String,
    /// The URLs of the open addresses of `tls.listen`.
    pub tls_urls: Vec<String>,
    pub admin: Option<String>,
    /// The URL and the sessions of the web page, unless it is off.
    pub page: Option<(String, Arc<Sessions>)>,
    pub endpoint: EndpointConfig,
    pub discovery: DiscoveryConfig,
    pub secrets: SecretsMonitor,
    pub sites: Sites,
    pub phone: Arc<Phone>,
    /// Whether `tls.listen` has addresses.
    pub has_tls: bool,
    pub proxy_listen: Vec<std::net::SocketAddr>,
    pub restores: RestoreService,
    pub owners: Arc<OwnerService>,
    pub deliveries: Arc<Deliveries>,
    pub ways: Ways,
    pub gossip: Arc<Gossip>,
    pub streams: Arc<Streams>,
    pub reload: Arc<Reload>,
    pub problems: Arc<Problems>,
    /// The last count of stored events, when it ended, and how long it took.
    pub counted: tokio::sync::Mutex<Option<(u64, Instant, Duration)>>,
}

impl Gateway {
    /// One with the pipeline, but without secrets and network.
    pub fn new(
        data_dir: PathBuf,
        config: &Config,
        core: GatewayCore,
        rule_editor: Arc<RuleEditor>,
    ) -> Self {
        let GatewayCore { store, refusals, audit, private, .. } = core.clone();
        let pipeline = Some((core, rule_editor));
        Self {
            data_dir,
            store,
            refusals,
            audit,
            files_config: config.files.clone(),
            private,
            pipeline,
            secrets: None,
            running: None,
        }
    }

    pub(super) fn core(&self) -> Result<&GatewayCore, CommandError> {
        Ok(&present(&self.pipeline)?.0)
    }

    /// Without the pipeline, only those of the configuration.
    pub(super) fn rights(&self) -> Arc<Snapshot> {
        self.private.rights().snapshot()
    }

    /// Also those that only the environment of a stopped gateway names.
    pub(super) async fn owners(&self) -> Result<BTreeSet<PublicKey>, CommandError> {
        Ok(&self.store.saved_owners().await? | &self.rights().owners())
    }

    pub(super) fn rule_editor(&self) -> Result<&RuleEditor, CommandError> {
        Ok(&present(&self.pipeline)?.1)
    }

    pub(super) fn secrets(&self) -> Result<&dyn SecretStore, CommandError> {
        Ok(&**present(&self.secrets)?)
    }

    pub(super) fn running(&self) -> Result<&Running, CommandError> {
        present(&self.running)
    }

    pub(super) fn saved_streams(&self) -> SavedStreams<'_> {
        SavedStreams { reader: &*self.store, store: &*self.store, private: &self.private }
    }

    pub(crate) fn configured_streams(&self) -> Result<Vec<UpstreamConfig>, CommandError> {
        Ok(match &self.running {
            Some(running) => {
                running.streams.all().into_iter().map(|(config, _)| (*config).clone()).collect()
            }
            None => self.core()?.configured_streams.to_vec(),
        })
    }

    pub(super) fn configured_stream(&self, name: &str) -> Result<UpstreamConfig, CommandError> {
        let found = self.configured_streams()?.into_iter().find(|stream| stream.name == name);
        Ok(found.ok_or_else(|| StreamError::Unknown(name.to_owned()))?)
    }

    pub(super) fn gossip(&self) -> Result<&Gossip, CommandError> {
        Ok(&self.running()?.gossip)
    }

    pub(super) fn require_joined(&self, name: &TopicName) -> Result<(), CommandError> {
        let GatewayCore { joined, private, .. } = self.core()?;
        if joined.contains(name.as_str()) || private.contains(name) {
            return Ok(());
        }
        Err(CommandError::unknown(format!("the topic {:?} is not joined", name.as_str())))
    }
}

fn present<T>(part: &Option<T>) -> Result<&T, CommandError> {
    part.as_ref().ok_or_else(|| CommandError::refused("this command needs a running gateway"))
}
