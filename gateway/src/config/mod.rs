//! The configuration: built-in defaults, a file, environment variables and flags. Each module defines its own
//! section; this one merges, reads and checks them.

mod check;
mod differences;
mod edit;
mod errors;
mod file;
mod keys;
mod last_start;
mod layers;
mod log;
mod paths;
pub mod portable;
mod provenance;
#[cfg(test)]
mod reference;
mod set;
mod show;
pub(crate) mod slips;
mod suggestion;
pub mod system;
#[cfg(test)]
mod tests;
pub mod toml_file;
mod validate;

use std::{ffi::OsString, path::PathBuf};

use figment::{Profile, Provider};
use nostr_gateway_files::config::FilesConfig;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    admin::config::AdminConfig,
    deliveries::config::OutboxConfig,
    gossip::config::{DiscoveryConfig, EndpointConfig, SyncConfig},
    owners::config::InboxConfig,
    pipeline::{
        budget::{BudgetConfig, TopicBudgetConfig},
        config::{LimitsConfig, PrivateTopicConfig, RouteConfig, TopicsConfig},
        settings::Section,
    },
    plugins::config::PluginsConfig,
    relay::config::{AccessConfig, RatesConfig, RelayConfig, TlsConfig},
    secrets::config::SecretsConfig,
    store::config::{RetentionConfig, StorageConfig},
    upstream::config::{UpstreamConfig, UpstreamProxyConfig, UpstreamTlsConfig},
};
pub use differences::needing_restart;
pub use edit::{ConfigFile, free_stream_name};
pub use errors::{ConfigError, ConfigErrors, Problem};
pub use keys::definition_of;
pub use last_start::is_same_file;
pub(crate) use last_start::topics_of_starts;
pub use log::{LogConfig, LogFormat};
pub use provenance::{Provenance, SetBy};
pub use show::show;
pub use toml_file::EditError;
pub use validate::stream_warning;

/// The default configuration with comments, as `nostr-gateway config default` prints it.
pub const DEFAULT_TOML: &str = include_str!("../../../config/default.toml");

/// The directory below the user's configuration and data directories, and the file in it.
const DIRECTORY: &str = "nostr-gateway";
const FILE: &str = "config.toml";

/// The whole configuration. `config/default.toml` documents the keys.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub relay: RelayConfig,
    pub tls: TlsConfig,
    pub access: AccessConfig,
    pub rates: RatesConfig,
    pub admin: AdminConfig,
    pub endpoint: EndpointConfig,
    pub discovery: DiscoveryConfig,
    pub sync: SyncConfig,
    pub limits: LimitsConfig,
    pub topics: TopicsConfig,
    pub inbox: InboxConfig,
    pub outbox: OutboxConfig,
    pub files: FilesConfig,
    pub plugins: PluginsConfig,
    pub secrets: SecretsConfig,
    pub storage: StorageConfig,
    pub budget: BudgetConfig,
    pub log: LogConfig,
    pub upstream_tls: UpstreamTlsConfig,
    pub upstream_proxy: UpstreamProxyConfig,
    pub retention: Vec<RetentionConfig>,
    pub topic_budget: Vec<TopicBudgetConfig>,
    pub route: Vec<RouteConfig>,
    pub private_topic: Vec<PrivateTopicConfig>,
    /// In the order of the file; those of `--upstream` come last.
    pub upstream: Vec<UpstreamConfig>,
}

/// The sections, in the order of `config/default.toml` and `config show`.
const SECTIONS: &[Section] = &[
    RelayConfig::SECTION,
    TlsConfig::SECTION,
    AccessConfig::SECTION,
    RatesConfig::SECTION,
    AdminConfig::SECTION,
    EndpointConfig::SECTION,
    DiscoveryConfig::SECTION,
    SyncConfig::SECTION,
    LimitsConfig::SECTION,
    TopicsConfig::SECTION,
    InboxConfig::SECTION,
    OutboxConfig::SECTION,
    FilesConfig::SECTION,
    PluginsConfig::SECTION,
    SecretsConfig::SECTION,
    StorageConfig::SECTION,
    BudgetConfig::SECTION,
    LogConfig::SECTION,
    UpstreamTlsConfig::SECTION,
    UpstreamProxyConfig::SECTION,
    RetentionConfig::SECTION,
    TopicBudgetConfig::SECTION,
    RouteConfig::SECTION,
    PrivateTopicConfig::SECTION,
    UpstreamConfig::SECTION,
];

/// Flags that override the configuration for one run. They are strings, so that an invalid one is reported
/// like an error in the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Flags {
    /// `--listen`: `relay.listen`.
    pub listen: Option<String>,
    /// `--admin`: `admin.listen`.
    pub admin: Option<String>,
    /// `--topic`: replaces `topics.join`, unless empty.
    pub topics: Vec<String>,
    /// `--upstream`: each adds an `[[upstream]]`.
    pub upstreams: Vec<String>,
}

/// The sources of the configuration. With the default value there are only the built-in defaults.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// `--config`, or the file that was read before. It must exist.
    pub file: Option<PathBuf>,
    /// `--data-dir`.
    pub data_dir: Option<PathBuf>,
    pub flags: Flags,
    /// All environment variables; only `NOSTR_GATEWAY_*` are used.
    pub environment: Vec<(OsString, OsString)>,
    /// The file to read if none is given. It may be missing.
    pub standard_file: Option<PathBuf>,
    /// The data directory if none is given.
    pub standard_data_dir: Option<PathBuf>,
}

impl Sources {
    /// Uses the environment of this process and the directories of its user, or those of the system service.
    pub fn of_process(file: Option<PathBuf>, data_dir: Option<PathBuf>, flags: Flags) -> Self {
        let user = directories::ProjectDirs::from("", "", DIRECTORY);
        let mut sources = Self {
            file,
            data_dir,
            flags,
            environment: std::env::vars_os().collect(),
            standard_file: user.as_ref().map(|user| user.config_dir().join(FILE)),
            // Windows copies the other data folder between machines, and keys must not be on two.
            standard_data_dir: user.as_ref().map(|user| user.data_local_dir().to_owned()),
        };
        let is_default = self::data_dir(&sources).map_or(true, |(_, by)| by == SetBy::Default);
        if is_default && system::is_default(sources.standard_data_dir.as_deref()) {
            sources.standard_file = Some(system::FILE.into());
            sources.standard_data_dir = Some(system::DATA_DIR.into());
        }
        sources
    }

    /// The file to read. It must exist only if it was given by flag or variable.
    pub fn path(&self) -> Option<PathBuf> {
        self.named_file().or_else(|| self.standard_file.clone())
    }

    /// Makes a file that was read once mandatory: if it is missing for a moment, the defaults must not take
    /// effect.
    pub fn require_file(&mut self, file: PathBuf) {
        self.file.get_or_insert(file);
    }

    /// The environment variables that the gateway uses.
    pub fn variables(&self) -> Vec<(String, String)> {
        let all =
            self.environment.iter().filter_map(|(name, value)| name.to_str().zip(value.to_str()));
        let own = all.filter(|(name, _)| name.starts_with(layers::PREFIX));
        own.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The file that a flag or variable names.
    pub fn named_file(&self) -> Option<PathBuf> {
        let variable = || layers::path_variable(&self.environment, layers::CONFIG_VARIABLE);
        self.file.clone().or_else(variable)
    }
}

/// A valid configuration and where it came from.
#[derive(Debug, Clone)]
pub struct Loaded {
    pub config: Config,
    /// The directory of the database, keys and control socket. It may not exist yet.
    pub data_dir: PathBuf,
    pub data_dir_set_by: SetBy,
    pub file: Option<PathBuf>,
    pub provenance: Provenance,
}

/// Reads and checks the configuration.
///
/// # Errors
/// With all errors at once. If the file is unreadable or not valid TOML, only that is reported.
pub fn load(sources: &Sources) -> Result<Loaded, ConfigErrors> {
    let file = match sources.path() {
        Some(path) => file::File::read(&path, sources.named_file().is_none())?,
        None => None,
    };
    load_with(file, sources)
}

/// Like [`load`], with this content of the file.
fn load_with(file: Option<file::File>, sources: &Sources) -> Result<Loaded, ConfigErrors> {
    let mut errors = Vec::new();
    let figment = layers::merge(file.as_ref(), &sources.environment, &sources.flags, &mut errors);
    // This uses the tree and not figment's `extract()`, because only here the values still have the tags of
    // their source.
    let tree = match figment.data() {
        Ok(mut profiles) => profiles.remove(&Profile::Default).unwrap_or_default(),
        Err(error) => return Err(ConfigError::new("configuration", error.to_string()).into()),
    };
    let provenance = Provenance::collect(&figment, &tree, file.as_ref());
    let (mut config, problems) = check::read(&tree);
    errors.extend(problems.iter().map(|problem| provenance.locate(problem)));

    let data_dir = data_dir(sources);
    match data_dir {
        Ok((data_dir, data_dir_set_by)) if errors.is_empty() => {
            let file = file.map(|file| file.path);
            file.iter().for_each(|file| paths::resolve(&mut config, &provenance, file));
            Ok(Loaded { config, data_dir, data_dir_set_by, file, provenance })
        }
        data_dir => {
            errors.extend(data_dir.err());
            errors.sort();
            Err(ConfigErrors(errors))
        }
    }
}

/// One setting of a configuration that may have errors. An unreadable file leaves only the environment.
pub(crate) fn one<T: DeserializeOwned + Default>(sources: &Sources, key: &str) -> T {
    let file = sources.path().and_then(|path| file::File::read(&path, true).ok().flatten());
    let layers =
        layers::merge(file.as_ref(), &sources.environment, &sources.flags, &mut Vec::new());
    layers.extract_inner(key).unwrap_or_default()
}

/// The log format of a configuration that may have errors.
pub fn log_format(sources: &Sources) -> LogFormat {
    one(sources, "log.format")
}

/// The data directory, which may not exist yet, and its source.
///
/// # Errors
/// When none is given and this user has no home directory.
pub fn data_dir(sources: &Sources) -> Result<(PathBuf, SetBy), ConfigError> {
    if let Some(path) = &sources.data_dir {
        return Ok((path.clone(), SetBy::Flag("--data-dir".to_owned())));
    }
    let variable = layers::DATA_DIR_VARIABLE;
    if let Some(path) = layers::path_variable(&sources.environment, variable) {
        return Ok((path, SetBy::Environment(variable.to_owned())));
    }
    let standard = sources.standard_data_dir.clone().map(|path| (path, SetBy::Default));
    standard.ok_or_else(|| {
        let text =
            "this user has no home directory, so there is no default data directory; give one";
        ConfigError::new("--data-dir", text)
    })
}
