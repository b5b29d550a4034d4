//! Runs commands on a data directory while no gateway is running in it.

use std::sync::Arc;

use super::gateway_core::{Activity, GatewayCore, private_topics, rejoin, used_lists_updater};
use crate::{
    audit::Audit,
    commands::{Gateway, Needs},
    config::Config,
    data_dir::DataDir,
    metrics::Metrics,
    pipeline::EventWriter,
    plugins, relay, secrets,
    store::{Store, StoreSetup, refusals::RefusalLog},
    tasks,
};

/// The open data directory with the parts that a command needs. It stays locked until this is dropped, and
/// nothing uses the network except `sync`.
pub struct Offline {
    pub gateway: Arc<Gateway>,
    _data_dir: DataDir,
}

impl Offline {
    /// Starts the parts that the command needs.
    ///
    /// # Errors
    /// With one line that names the setting or file and the fix.
    pub async fn start(config: &Config, data_dir: DataDir, needs: Needs) -> anyhow::Result<Self> {
        // An interrupted restore has not applied the later removals yet. Without the key of the secrets, it cannot.
        if let Err(error) = super::restore::carry_over(config, &data_dir).await {
            tracing::warn!("the data is still that of the backup alone: {error:#}");
        }
        let metrics = Arc::new(Metrics::default());
        let path = data_dir.path().to_owned();
        if needs == Needs::Store {
            let store = Store::open(&path, &config.storage, StoreSetup::default(), metrics).await?;

            // If the command removes one of these lists, what its plugin has rejected must be kept back.
            let plugins_dir = plugins::dir(&config.plugins, &path).0;
            tasks::blocking(used_lists_updater(plugins_dir, path.clone(), store.budgets())).await?;

            let gateway = Gateway {
                store: Arc::new(store),
                refusals: RefusalLog::new(&path, config.storage.max_refusals),
                audit: Audit::new(&path),
                private: private_topics(config),
                files_config: config.files.clone(),
                data_dir: path,
                pipeline: None,
                secrets: None,
                running: None,
            };
            return Ok(Self { gateway: Arc::new(gateway), _data_dir: data_dir });
        }
        let secrets = match needs {
            Needs::Key | Needs::RulesAndKey => Some(secrets::open(&config.secrets, &path).await?),
            _ => None,
        };
        // No relay is listening, so no event can refer to this one by its address.
        let own_urls = relay::own_urls(&config.relay, &[]);
        let activity = match needs {
            Needs::Rules | Needs::RulesAndKey => Activity::Idle,
            _ => Activity::Full,
        };
        let core = GatewayCore::start(config, &data_dir, own_urls, metrics, activity).await?;
        let rejoined = rejoin(&core).await;
        let rule_editor = core.rule_editor(None);
        let gateway =
            Arc::new(Gateway { secrets, ..Gateway::new(path, config, core, rule_editor) });
        let offline = Self { gateway, _data_dir: data_dir };
        if let Err(error) = rejoined {
            offline.stop().await;
            return Err(error.into());
        }
        Ok(offline)
    }

    /// Stops all parts. Acknowledged events are already on disk.
    pub async fn stop(self) {
        match &self.gateway.pipeline {
            Some((core, _)) => {
                core.plugins.close();
                core.stop_pipeline().await;
                core.stop_store().await;
            }
            None => self.gateway.store.close().await,
        }
    }
}
