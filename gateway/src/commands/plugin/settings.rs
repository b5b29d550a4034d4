//! Reads and changes the `[config]` in the manifest of an installed plugin, and nothing else in it.

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::{
    config::{EditError, toml_file::TomlFile},
    plugins::CompileCache,
    plugins::package::{
        install::Package,
        manifest::{self, Manifest},
    },
    text_encoding,
};

/// The settings of a plugin.
pub struct Settings {
    /// An object.
    pub values: Value,
    /// Null if the plugin has none.
    pub schema: Value,
}

impl Settings {
    /// Reads the settings of the plugin in a folder. Blocks.
    ///
    /// # Errors
    /// When its manifest or schema is unreadable.
    pub fn read(folder: &Path) -> Result<Self, EditError> {
        let manifest = read_manifest(folder)?;
        let schema = manifest.config_schema.as_ref().map(|name| {
            let path = folder.join(name);
            let bytes = manifest::read_bounded(&path, manifest::MAX_BYTES).ok().flatten();
            let text = bytes.and_then(|bytes| text_encoding::decode(&bytes));
            let schema = text.and_then(|text| serde_json::from_str::<Value>(&text).ok());
            schema
                .ok_or_else(|| EditError::Access(format!("cannot read {} as JSON", path.display())))
        });
        Ok(Self {
            values: manifest.config_values(),
            schema: schema.transpose()?.unwrap_or_default(),
        })
    }
}

/// The gateway's cache of compiled plugins, which also takes what `plugin test` has compiled. Another user, such as root
/// beside the service, has only the latter.
pub fn compile_cache(data_dir: &Path) -> CompileCache {
    CompileCache::default().or_own(data_dir).or_of_user(user_cache_dir().as_deref())
}

/// The cache for plugins that are not installed. Their many builds must not push the gateway's plugins out of its own.
pub fn compile_cache_of_author(data_dir: Option<&Path>) -> CompileCache {
    let cache = CompileCache::default().or_of_user(user_cache_dir().as_deref());
    match data_dir {
        Some(dir) => cache.or_own(dir),
        None => cache,
    }
}

fn user_cache_dir() -> Option<PathBuf> {
    Some(directories::BaseDirs::new()?.cache_dir().join("nostr-gateway"))
}

/// The schema of a key in a table; null if it is not described.
pub fn field_schema<'s>(table: &'s Value, key: &str) -> &'s Value {
    table["properties"].get(key).unwrap_or(&table["additionalProperties"])
}

/// The settings of a plugin, with changes that are not saved yet.
pub struct SettingsFile {
    toml: TomlFile,
    package: Package,
}

impl SettingsFile {
    /// Opens the manifest of the plugin in a folder. Blocks.
    ///
    /// # Errors
    /// When the plugin is unreadable, or a program.
    pub fn open(folder: &Path, data_dir: &Path) -> Result<Self, EditError> {
        let toml = TomlFile::open(&folder.join(manifest::FILE_NAME))?;
        if read_manifest(folder)?.is_program() {
            return Err(EditError::Invalid(
                "it is a program, and those have no settings".to_owned(),
            ));
        }
        let mut package =
            Package::read(folder).map_err(|error| EditError::Access(error.to_string()))?;
        package.cache = compile_cache(data_dir);
        Ok(Self { toml, package })
    }

    pub fn get(&self, keys: &[&str]) -> Option<Value> {
        self.toml.get(&in_config(keys))
    }

    /// Sets a value, or with `None` removes it.
    ///
    /// # Errors
    /// When the keys lead through something that is no table, or TOML has no such value.
    pub fn set(&mut self, keys: &[&str], value: Option<&Value>) -> Result<(), EditError> {
        match value {
            Some(value) => self.toml.set(&in_config(keys), value),
            None => self.toml.unset(&in_config(keys)),
        }
    }

    /// Writes the changes, if the schema allows them and the plugin starts with them. Returns whether there
    /// were any. Blocks.
    ///
    /// # Errors
    /// When it does not start, or the file cannot be written.
    pub fn save(self) -> Result<bool, EditError> {
        let Self { toml, package } = self;
        if toml.is_changed() {
            let checked = package.check_manifest(&toml.text());
            checked.map_err(|why| EditError::Invalid(format!("{why}\nnothing was changed")))?;
            toml.save()?;
        }
        Ok(toml.is_changed())
    }
}

fn in_config<'k>(keys: &[&'k str]) -> Vec<&'k str> {
    std::iter::once("config").chain(keys.iter().copied()).collect()
}

fn read_manifest(folder: &Path) -> Result<Manifest, EditError> {
    let path = folder.join(manifest::FILE_NAME);
    Manifest::read(&path).map_err(|error| EditError::Access(format!("{}: {error}", path.display())))
}
