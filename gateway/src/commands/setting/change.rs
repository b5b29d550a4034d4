//! One change of a setting, as `config set`, `config unset` and the page make it.

use serde_json::Value;

use super::preview::{self, Database};
use crate::{
    commands::preview::Preview,
    config::{Config, ConfigFile, EditError, Loaded, SetBy, Sources},
};

/// A change that is checked, but not saved yet.
pub struct SettingChange<'a> {
    key: &'a str,
    pub file: ConfigFile,
    /// As it was understood; `None` if the key is removed.
    pub value: Option<Value>,
    pub before: Config,
    /// With the typed value, which applies as soon as nothing overrides it.
    pub after: Loaded,
    /// The flag or variable that overrides the file.
    pub overridden_by: Option<SetBy>,
}

impl<'a> SettingChange<'a> {
    /// Without a text, removes the key. Blocks.
    ///
    /// # Errors
    /// When there is no such key, or the result is invalid.
    pub fn prepare(sources: &Sources, key: &'a str, text: Option<&str>) -> Result<Self, EditError> {
        let mut file = ConfigFile::open(sources)?;
        let before = file.load_with_own(key).map(|loaded| loaded.config).unwrap_or_default();
        let value = text.map(|text| file.set(key, text)).transpose()?;
        if value.is_none() {
            file.unset(key)?;
        }

        let after = file.load_with_own(key)?;
        let set_by = file.load()?.provenance.of(key).clone();
        let overridden_by = set_by.overrides_file().then_some(set_by);
        Ok(Self { key, file, value, before, after, overridden_by })
    }

    /// Blocks.
    pub fn preview(&self, database: Database) -> Preview {
        let preview = preview::of_change(self.key, &self.before, &self.after, database);
        match &self.overridden_by {
            Some(source) => preview.note(format!("that applies only to a start without {source}")),
            None => preview,
        }
    }

    /// The action in the audit file. The value is left out there, because a URL may contain a password.
    pub const fn action(is_set: bool) -> &'static str {
        if is_set { "config_set" } else { "config_unset" }
    }
}
