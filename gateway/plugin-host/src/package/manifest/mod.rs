//! The manifest of a plugin, `plugin.toml`: identity, scope, capabilities, limits and settings.

mod check;
mod keep_config;
mod limits;
mod scope;
#[cfg(test)]
mod tests;
mod world;

use std::{collections::BTreeMap, ffi::OsStr, fs::File, io::Read, path::Path};

use nostr_gateway_pipeline::settings::checks::is_plugin_id;
use nostr_gateway_sys::permissions::Insecure;
use serde::Deserialize;

pub use keep_config::with_config_of;
pub use limits::LimitsOfCall;
pub use scope::{AppliesTo, OnFailure, OriginKind, Way};
pub use world::World;

pub use crate::wasm::capabilities::Capability;

use crate::sanitize::one_line;

/// The manifest's name in a plugin's folder.
pub const FILE_NAME: &str = "plugin.toml";

/// Maximum size of a manifest, in bytes. Enough for a list of some thousand public keys.
pub const MAX_BYTES: u64 = 1024 * 1024;

/// Maximum length of an error message, in bytes.
const MAX_MESSAGE_BYTES: usize = 512;

/// A plugin's manifest.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// Lowercase letters, digits and `-`, at most 64; unique in the directory.
    pub id: String,
    /// A semantic version, for people.
    pub version: String,
    pub world: World,
    /// File name of the component, in the same folder. Empty for a program.
    #[serde(default)]
    pub file: String,
    /// A program that runs outside the sandbox instead of a component,
    /// and its arguments. Empty for a component.
    #[serde(default, deserialize_with = "command")]
    pub program: Vec<String>,
    /// Further files in the folder whose changes restart a program.
    #[serde(default)]
    pub watch: Vec<String>,
    /// Log and count verdicts, but accept every event.
    #[serde(default)]
    pub dry_run: bool,
    /// The id of the plugin beside which `plugin add --shadow` has installed it.
    #[serde(default)]
    pub shadow_of: Option<String>,
    /// Plugins with a lower order are called first; the id decides between equal ones.
    #[serde(default)]
    pub order: i32,
    #[serde(default)]
    pub applies_to: AppliesTo,
    /// Capabilities that the plugin needs. No others are linked. A program has [`Capability::PROGRAM`], which
    /// its manifest need not list.
    #[serde(default)]
    pub capabilities: Vec<Capability>,
    /// Capabilities that the plugin uses if granted, but can run without.
    #[serde(default)]
    pub optional_capabilities: Vec<Capability>,
    #[serde(default = "LimitsOfCall::unspecified")]
    pub limits: LimitsOfCall,
    #[serde(default)]
    pub on_failure: OnFailure,
    /// File name of the JSON Schema of `config`, in the same folder.
    #[serde(default)]
    pub config_schema: Option<String>,
    /// Keys of `config`, or `@owners`. If all are unset or empty, the plugin lets every event pass.
    #[serde(default)]
    pub needs_one_of: Vec<String>,
    /// Seconds between the runs of its timer.
    pub timer_s: Option<u64>,
    /// The key of `config` with the URLs that the gateway downloads.
    pub download_urls: Option<String>,
    /// An hour by default.
    pub download_interval_s: Option<u64>,
    /// Settings, which the plugin reads by key.
    #[serde(default)]
    pub config: BTreeMap<String, serde_json::Value>,
}

/// An error in a manifest. The text follows the file name.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("it cannot be read: {0}")]
    Read(#[from] std::io::Error),
    #[error("it is larger than {MAX_BYTES} bytes")]
    TooLarge,
    #[error("it is not UTF-8 text")]
    Encoding,
    #[error("{0}")]
    Missing(String),
    #[error("line {line}: {message}")]
    Line { line: usize, message: String },
    #[error("{key}: {message}")]
    Value { key: &'static str, message: String },
    /// Another user may have written it.
    #[error(transparent)]
    Insecure(#[from] Insecure),
}

impl Manifest {
    /// Reads a manifest from a file.
    ///
    /// # Errors
    /// When the file is unreadable, larger than [`MAX_BYTES`] or invalid.
    pub fn read(path: &Path) -> Result<Self, ManifestError> {
        Self::parse(&Self::read_text(path)?)
    }

    /// Reads a manifest's text.
    ///
    /// # Errors
    /// When the file is unreadable, larger than [`MAX_BYTES`] or not text.
    pub fn read_text(path: &Path) -> Result<String, ManifestError> {
        let bytes = read_bounded(path, MAX_BYTES)?.ok_or(ManifestError::TooLarge)?;
        nostr_gateway_sys::text_encoding::decode(&bytes).ok_or(ManifestError::Encoding)
    }

    /// Parses and validates a manifest.
    ///
    /// # Errors
    /// Names the line or the key, and what is allowed there.
    pub fn parse(text: &str) -> Result<Self, ManifestError> {
        let mut manifest: Self =
            toml_edit::de::from_str(text).map_err(|error| described(&error, text))?;
        manifest.limits.complete(manifest.is_program());
        manifest.check()?;
        if manifest.dry_run {
            manifest.on_failure = OnFailure::Pass;
        }
        if manifest.is_program() {
            manifest.capabilities = vec![Capability::PROGRAM];
        }
        // Such checks cannot be limited to what is public, and must not be skipped.
        let linked = manifest.linked();
        if Capability::HTTP.is_among(&linked)
            && !manifest.capabilities.contains(&Capability::PRIVATE_DATA)
            && (linked.contains(&Capability::QUERIES)
                || manifest.applies_to.directions != [Way::In])
        {
            manifest.capabilities.push(Capability::PRIVATE_DATA);
        }
        Ok(manifest)
    }

    /// Returns the URLs that the gateway downloads for it.
    pub fn urls(&self) -> impl Iterator<Item = &str> {
        let urls = self.download_urls.as_ref().and_then(|key| self.config.get(key));
        let urls = urls
            .into_iter()
            .flat_map(|urls| urls.as_array().map_or(std::slice::from_ref(urls), Vec::as_slice));
        urls.map(|url| url.as_str().unwrap_or_default())
    }

    /// Returns the id that the text of an invalid manifest contains.
    pub fn id_in(text: &str) -> Option<String> {
        #[derive(Deserialize)]
        struct Line {
            id: String,
        }
        // Each line is parsed alone, because another one may not be TOML.
        let mut lines = text.lines().take_while(|line| !line.trim_start().starts_with('['));
        let line: Line = lines.find_map(|line| toml_edit::de::from_str(line).ok())?;
        is_plugin_id(&line.id).then_some(line.id)
    }

    /// Returns whether the plugin is a program, which runs outside the sandbox.
    pub fn is_program(&self) -> bool {
        !self.program.is_empty()
    }

    /// Returns whether the manifest names this file in the plugin's folder.
    pub fn names(&self, file: &OsStr) -> bool {
        let program = self.program.iter().map(|part| part.strip_prefix("./").unwrap_or(part));
        let mut named = program.chain([self.file.as_str()]).chain(self.config_schema.as_deref());
        named.any(|name| file == name)
    }

    /// Returns the capabilities that its component may import.
    pub fn linked(&self) -> Vec<Capability> {
        [self.capabilities.as_slice(), &self.optional_capabilities].concat()
    }

    /// Returns the values of `[config]` as JSON, which is what the plugin gets.
    pub fn config_json(&self) -> BTreeMap<String, String> {
        let json = |(key, value): (&String, &serde_json::Value)| {
            (key.clone(), plain_dates(value.clone()).to_string())
        };
        self.config.iter().map(json).collect()
    }

    /// Returns `[config]` as one JSON object.
    pub fn config_values(&self) -> serde_json::Value {
        let values = self.config.iter();
        values.map(|(key, value)| (key.clone(), plain_dates(value.clone()))).collect()
    }
}

/// Reads a program with its arguments, or a command line for the shell.
fn command<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "want a command line, or a list of a program and its arguments")]
    enum Command {
        Line(String),
        Words(Vec<String>),
    }
    Ok(match Command::deserialize(deserializer)? {
        Command::Words(words) => words,
        Command::Line(line) if line.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) => {
            vec![line]
        }
        Command::Line(line) => vec!["sh".to_owned(), "-c".to_owned(), line],
    })
}

/// Reads a file, or returns `None` if it is larger than `max` bytes.
pub fn read_bounded(path: &Path, max: u64) -> std::io::Result<Option<Vec<u8>>> {
    // Opening a named pipe would block.
    if !std::fs::metadata(path)?.is_file() {
        return Err(std::io::Error::other("not a regular file"));
    }
    let mut bytes = Vec::new();
    File::open(path)?.take(max + 1).read_to_end(&mut bytes)?;
    let fits = u64::try_from(bytes.len()).is_ok_and(|length| length <= max);
    Ok(fits.then_some(bytes))
}

/// Converts a TOML error to one that names the line.
pub fn described(error: &toml_edit::de::Error, text: &str) -> ManifestError {
    // The message quotes names and values, which are untrusted.
    let message = one_line(&error.message().replace('\n', ", "), MAX_MESSAGE_BYTES);
    // A missing key has no line.
    if message.starts_with("missing field") {
        return ManifestError::Missing(message);
    }
    let message = message + &nostr_gateway_sys::text_encoding::invisible_hint(text, error.span());
    let start = error.span().map_or(0, |span| span.start);
    let before = text.get(..start).unwrap_or(text);
    ManifestError::Line { line: before.matches('\n').count() + 1, message }
}

/// Converts TOML dates to strings. JSON has no dates, so the TOML parser
/// returns them as a table with one special key.
fn plain_dates(value: serde_json::Value) -> serde_json::Value {
    use serde_json::Value;
    const MARK: &str = "$__toml_private_datetime";
    match value {
        Value::Object(mut table) => match table.remove(MARK) {
            Some(date) => date,
            None => table.into_iter().map(|(key, value)| (key, plain_dates(value))).collect(),
        },
        Value::Array(items) => items.into_iter().map(plain_dates).collect(),
        other => other,
    }
}
