//! Hashes the settings that decide what a client gets, so that replicas can tell whether theirs are equal.

use std::sync::Arc;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::{
    config::Config,
    pipeline::{JoinedTopics, PrivateTopics, replicas::SharedSettings, rights::AccessConfig},
    plugins::PluginChain,
    protocol::hex,
};

pub struct Settings {
    /// The values of those that change only with a restart.
    fixed: Vec<(&'static str, Value)>,
    plugins: Arc<PluginChain>,
    joined: JoinedTopics,
    private: PrivateTopics,
}

impl Settings {
    pub fn new(
        config: &Config,
        plugins: Arc<PluginChain>,
        joined: JoinedTopics,
        private: PrivateTopics,
    ) -> Self {
        let access = AccessConfig {
            pubkeys: sorted(config.access.pubkeys.clone()),
            ..config.access.clone()
        };
        let fixed = vec![
            ("[access]", json!(access)),
            ("[limits]", json!(config.limits)),
            ("[[retention]]", json!(config.retention)),
            ("relay.admins", json!(sorted(config.relay.admins.clone()))),
            ("relay.url", json!(config.relay.urls().next())),
        ];
        Self { fixed, plugins, joined, private }
    }

    pub fn hashes(&self) -> SharedSettings {
        let rights = self.private.rights().snapshot();
        let guests = rights.in_topics().filter_map(|(right, _)| right.topic().zip(right.key()));
        let mut private = sorted(self.private.names());
        private.retain(|topic| self.private.is_joined(topic));

        let changing = [
            ("guests", json!(Vec::from_iter(guests))),
            ("private topics", json!(private)),
            ("public topics", json!(*self.joined.all())),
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
