//! Hashes the settings that decide what a client gets, so that replicas can tell whether theirs are equal.

use std::sync::Arc;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::{
    config::Config,
    pipeline::{Rights, replicas::SharedSettings, rights::AccessConfig},
    plugins::PluginChain,
    protocol::hex,
};

pub struct Settings {
    /// The values of those that change only with a restart.
    fixed: Vec<(&'static str, Value)>,
    rights: Rights,
    plugins: Arc<PluginChain>,
}

impl Settings {
    pub fn new(config: &Config, rights: Rights, plugins: Arc<PluginChain>) -> Self {
        let access = AccessConfig {
            pubkeys: sorted(config.access.pubkeys.clone()),
            ..config.access.clone()
        };
        let fixed = vec![
            ("[access]", json!(access)),
            ("[limits]", json!(config.limits)),
            ("relay.admins", json!(sorted(config.relay.admins.clone()))),
            ("relay.url", json!(config.relay.urls().next())),
        ];
        Self { fixed, rights, plugins }
    }

    pub fn hashes(&self) -> SharedSettings {
        let rights = self.rights.snapshot();
        let changing = [
            ("owners", json!(rights.owners())),
            ("plugins", json!(self.plugins.effective_settings())),
        ];

        let hash = |value: &Value| hex::encode(&Sha256::digest(value.to_string())[..16]);
        self.fixed
            .iter()
            .chain(&changing)
            .map(|(name, value)| ((*name).to_owned(), hash(value)))
            .collect()
    }
}

fn sorted<T: Ord>(mut items: Vec<T>) -> Vec<T> {
    items.sort();
    items
}
