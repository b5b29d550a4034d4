//! Runs commands on a data directory while no gateway is running in it.

use std::sync::Arc;

use super::{
    command_audit,
    data_commands::{DataCommands, IngestAccess},
    gateway_core::GatewayCore,
};
use crate::{
    admin::api::{Actor, Command, Reply},
    audit::Audit,
    config::Config,
    data_dir::DataDir,
    metrics::Metrics,
    pipeline::TopicStore,
    relay, secrets,
    store::{JoinedTable, Store, refusals::RefusalLog},
};

/// The parts of a gateway that a command needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequiredParts {
    /// The store only.
    Store,
    /// Also the ingest pipeline, with limits, bans and plugins.
    Pipeline,
    /// Also the gateway's key.
    Key,
}

/// The open data directory with the parts that a command needs. It stays locked until this is dropped, and
/// nothing uses the network except `sync`.
pub struct Offline {
    tools: DataCommands,
    local: Option<GatewayCore>,
    _data_dir: DataDir,
}

impl Offline {
    /// Starts the parts that the command needs.
    ///
    /// # Errors
    /// With one line that names the setting or file and the fix.
    pub async fn start(
        config: &Config,
        data_dir: DataDir,
        needs: RequiredParts,
    ) -> anyhow::Result<Self> {
        let metrics = Arc::new(Metrics::default());
        let path = data_dir.path().to_owned();
        if needs == RequiredParts::Store {
            let store = Store::open(&path, &config.storage, metrics).await?;
            let tools = DataCommands {
                store: Arc::new(store),
                refusals: RefusalLog::new(&path, config.storage.max_refusals),
                audit: Audit::new(&path),
                data_dir: path,
                ingest_access: None,
            };
            return Ok(Self { tools, local: None, _data_dir: data_dir });
        }
        let secrets = match needs {
            RequiredParts::Key => Some(secrets::open(&config.secrets, &path).await?),
            RequiredParts::Store | RequiredParts::Pipeline => None,
        };
        // No relay is listening, so no event can refer to this one by its address.
        let own_urls = relay::own_urls(&config.relay, &[]);
        let local = GatewayCore::start(config, &data_dir, own_urls, metrics).await?;
        let moderator = local.moderator(config, relay::ClientConnections::default(), None);
        let tools = DataCommands::new(&local, path, secrets, moderator);
        let offline = Self { tools, local: Some(local), _data_dir: data_dir };
        if let Some(ingest_access) = &offline.tools.ingest_access
            && let Err(error) = offline.rejoin(ingest_access).await
        {
            offline.stop().await;
            return Err(error.into());
        }
        Ok(offline)
    }

    /// Adds the topics that were joined by command to those of the configuration. Events imported into them
    /// reach other gateways when the gateway runs and synchronizes with its neighbors.
    async fn rejoin(
        &self,
        ingest_access: &IngestAccess,
    ) -> Result<(), crate::pipeline::StoreError> {
        let kept = JoinedTable::new(&self.tools.data_dir);
        for topic in kept.private().await? {
            // This includes private topics that were left: their events stay private.
            ingest_access.private.set_joined(&topic.name, !topic.is_left);
            ingest_access.joined.remove(&topic.name);
        }
        for topic in kept.load().await? {
            if !topic.private && !ingest_access.private.contains(&topic.name) {
                ingest_access.joined.insert(topic.name);
            }
        }
        Ok(())
    }

    /// Runs a command like the running gateway would.
    pub async fn run(&self, command: Command) -> Reply {
        let execute = |command| self.tools.execute(Actor::Operator, command);
        command_audit::run(&self.tools.audit, Actor::Operator, command, execute).await
    }

    /// Stops all parts. Acknowledged events are already on disk.
    pub async fn stop(self) {
        match &self.local {
            Some(local) => {
                local.plugins.close();
                local.stop_pipeline().await;
                local.stop_store().await;
            }
            None => self.tools.store.close().await,
        }
    }
}
