//! Reads and writes `grants.toml`, the capabilities that the operator grants to each plugin.
//!
//! The file is in the data directory and not with the plugins, so that a plugin cannot grant itself anything.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use nostr_gateway_sys::filesystem;
use serde::Deserialize;

use super::manifest::{self, Capability, MAX_BYTES, Manifest};

/// The file's name in the data directory.
pub const FILE_NAME: &str = "grants.toml";

/// Comment at the top of the file.
const HEAD: &str = "\
# Capabilities granted to plugins, and disabled plugins. log, config, clock, facts and jobs need no grant.
# `nostr-gateway plugin` rewrites this file. You can also edit it; no restart is needed.
";

/// The grants of all plugins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Grants {
    plugins: BTreeMap<String, PluginGrants>,
    /// Everything that a manifest lists is granted.
    #[serde(skip)]
    is_everything: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct PluginGrants {
    grant: Vec<Capability>,
    enabled: bool,
}

impl Default for PluginGrants {
    fn default() -> Self {
        Self { grant: Vec::new(), enabled: true }
    }
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum GrantedError {
    #[error("{} cannot be read: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("{}: {why}", path.display())]
    Wrong { path: PathBuf, why: String },
    #[error("{} cannot be written: {error}", path.display())]
    Write { path: PathBuf, error: io::Error },
}

impl Grants {
    /// Everything that a manifest lists is granted.
    pub fn everything() -> Self {
        Self { is_everything: true, ..Self::default() }
    }

    /// Reads the file of a data directory. Without a file, nothing is granted.
    ///
    /// # Errors
    /// When the file exists and cannot be read or parsed.
    pub fn read(data_dir: &Path) -> Result<Self, GrantedError> {
        let path = data_dir.join(FILE_NAME);
        let bytes = match manifest::read_bounded(&path, MAX_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(GrantedError::Read { path, error }),
            Ok(bytes) => bytes,
        };
        let invalid = |why: String| GrantedError::Wrong { path: path.clone(), why };
        let bytes = bytes.ok_or_else(|| invalid(format!("it is larger than {MAX_BYTES} bytes")))?;
        let text = &nostr_gateway_sys::text_encoding::decode(&bytes)
            .ok_or_else(|| invalid("it is not UTF-8".to_owned()))?;
        toml_edit::de::from_str(text)
            .map_err(|error| invalid(manifest::described(&error, text).to_string()))
    }

    /// Writes the file atomically and durably.
    ///
    /// # Errors
    /// When the data directory cannot be written.
    pub fn write(&self, data_dir: &Path) -> Result<(), GrantedError> {
        let path = data_dir.join(FILE_NAME);
        let create = |draft: &Path| {
            let mut file = File::create(draft)?;
            file.write_all(format!("{HEAD}{}", self.entries()).as_bytes())?;
            filesystem::give_to_owner_of(data_dir, draft)?;
            Ok(file)
        };
        filesystem::replace(&path, create).map_err(|error| GrantedError::Write { path, error })
    }

    /// Returns the ids of the plugins that have an entry.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.plugins.keys().map(String::as_str)
    }

    /// Formats all entries as TOML.
    pub(super) fn entries(&self) -> String {
        let mut text = String::new();
        for (id, of) in &self.plugins {
            // An id, or the name of a folder, as a JSON string, which is also valid TOML.
            let id = serde_json::Value::from(id.as_str());
            let _ = writeln!(text, "\n[{id}]");
            if !of.grant.is_empty() {
                let names: Vec<_> = of.grant.iter().map(|c| format!("\"{c}\"")).collect();
                let _ = writeln!(text, "grant = [{}]", names.join(", "));
            }
            if !of.enabled {
                let _ = writeln!(text, "enabled = false");
            }
        }
        text
    }

    /// Returns whether the plugin is enabled.
    pub fn is_enabled(&self, id: &str) -> bool {
        self.plugins.get(id).is_none_or(|of| of.enabled)
    }

    /// Returns the capabilities that the plugin wants but may not use.
    pub fn missing(&self, id: &str, wanted: &[Capability]) -> Vec<Capability> {
        let granted = self.plugins.get(id).map(|of| of.grant.as_slice()).unwrap_or_default();
        let mut missing = Vec::new();
        for capability in wanted {
            let has = self.is_everything || !capability.needs_grant || capability.is_among(granted);
            if !has && !missing.contains(capability) {
                missing.push(capability.clone());
            }
        }
        missing
    }

    /// Returns what a plugin can use. If it uses HTTP, the grants say where to, and with which data.
    pub fn effective(&self, manifest: &Manifest) -> Vec<Capability> {
        let (mut usable, granted) = (manifest.linked(), self.of(&manifest.id));
        let uses_http = Capability::HTTP.is_among(&usable);
        usable
            .retain(|wanted| self.is_everything || !wanted.needs_grant || granted.contains(wanted));
        for more in granted.iter().filter(|more| {
            [Capability::HTTP.name, Capability::PRIVATE_ADDRESS.name, Capability::PRIVATE_DATA.name]
                .contains(&more.name)
        }) {
            if uses_http && !usable.contains(more) {
                usable.push(more.clone());
            }
        }
        usable
    }

    /// Returns what was granted in addition to what every plugin may use.
    pub fn of(&self, id: &str) -> &[Capability] {
        self.plugins.get(id).map(|of| of.grant.as_slice()).unwrap_or_default()
    }

    /// Grants a plugin more capabilities.
    pub fn allow(&mut self, id: &str, capabilities: &[Capability]) {
        let of = self.plugins.entry(id.to_owned()).or_default();
        for capability in capabilities {
            if capability.needs_grant && !of.grant.contains(capability) {
                of.grant.push(capability.clone());
            }
        }
        self.tidy(id);
    }

    /// Revokes the capabilities of a plugin that are not among these.
    pub fn limit(&mut self, id: &str, capabilities: &[Capability]) {
        if let Some(of) = self.plugins.get_mut(id) {
            of.grant.retain(|capability| capabilities.contains(capability));
        }
        self.tidy(id);
    }

    /// Enables or disables a plugin.
    pub fn enable(&mut self, id: &str, enabled: bool) {
        self.plugins.entry(id.to_owned()).or_default().enabled = enabled;
        self.tidy(id);
    }

    /// Removes the entry of a plugin.
    pub fn forget(&mut self, id: &str) {
        self.plugins.remove(id);
    }

    fn tidy(&mut self, id: &str) {
        if self.plugins.get(id) == Some(&PluginGrants::default()) {
            self.plugins.remove(id);
        }
    }
}

/// Formats capabilities as `--grant` takes them.
pub fn listed(capabilities: &[Capability]) -> String {
    let names: Vec<_> = capabilities.iter().map(Capability::to_string).collect();
    names.join(",")
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn harmless_capabilities_need_no_grant() {
        let granted = Grants::default();
        let harmless = [Capability::LOG, Capability::CONFIG, Capability::CLOCK, Capability::FACTS];
        for capability in Capability::ALL.iter().filter(|capability| !capability.needs_grant) {
            assert!(HEAD.contains(capability.name), "the header omits {}", capability.name);
        }
        assert!(granted.missing("a", &harmless).is_empty());
        assert!(granted.is_enabled("a"));
    }

    #[test]
    fn the_file_is_read_as_it_was_written() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Grants::read(dir.path()).unwrap(), Grants::default());
        let mut granted = Grants::default();
        granted.enable("off", false);
        granted.enable("on", false);
        granted.enable("on", true);
        granted.enable("a \"folder\"\n", false);
        granted.write(dir.path()).unwrap();
        let read = Grants::read(dir.path()).unwrap();
        assert_eq!(read, granted);
        assert!(!read.is_enabled("off") && read.is_enabled("on"));
        assert!(!read.is_enabled("a \"folder\"\n"));
        let mut none = read;
        none.forget("off");
        assert!(none.is_enabled("off"));
    }

    #[cfg(unix)]
    #[test]
    fn a_linked_file_is_replaced_at_its_target() {
        let (dir, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (link, file) = (dir.path().join(FILE_NAME), elsewhere.path().join("grants"));
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let mut granted = Grants::default();
        granted.enable("off", false);
        granted.write(dir.path()).unwrap();
        assert!(link.is_symlink() && fs::read_to_string(file).unwrap().contains("[\"off\"]"));
    }

    #[test]
    fn an_error_names_its_line() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE_NAME), "[a]\ngrant = [\"everything\"]\n").unwrap();
        let error = Grants::read(dir.path()).unwrap_err().to_string();
        assert!(error.contains("grants.toml: line 2: unknown variant `everything`"), "{error}");
        fs::write(dir.path().join(FILE_NAME), "[a]\nallow = 1\n").unwrap();
        assert!(Grants::read(dir.path()).is_err());
    }
}
