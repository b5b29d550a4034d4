//! Distinguishes the operator's choices from the values that a package has brought, so that an update keeps them.
//!
//! Both are in the plugin's folder, where the operator can edit them. So a record there says what the package had.
//! Whatever differs from that record is a choice.

use std::{collections::BTreeMap, fs, io, path::Path};

use nostr_gateway_protocol::hex;
use nostr_gateway_sys::filesystem;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use crate::program::Packed;

pub(super) const RECORD: &str = ".package.json";

/// The name of each choice, and its place in the manifest.
pub const ALL: &[(&str, &[&str])] = &[
    ("topics", &["applies_to", "topics"]),
    ("kinds", &["applies_to", "kinds"]),
    ("origins", &["applies_to", "origins"]),
    ("directions", &["applies_to", "directions"]),
    ("order", &["order"]),
    ("on_failure", &["on_failure"]),
    ("shadow", &["dry_run"]),
    ("time_ms", &["limits", "time_ms"]),
    ("memory_mib", &["limits", "memory_mib"]),
    ("output_bytes", &["limits", "output_bytes"]),
    ("kv_bytes", &["limits", "kv_bytes"]),
    ("kv_keys", &["limits", "kv_keys"]),
    ("timer_s", &["timer_s"]),
    ("download_interval_s", &["download_interval_s"]),
];

/// The content of [`RECORD`].
#[derive(Serialize, Deserialize)]
pub(super) struct Record {
    /// The package's value for each name in [`ALL`], which is null if its manifest has none. A name without an entry is
    /// the operator's choice, whatever its value.
    pub values: BTreeMap<String, Value>,
    /// The hashes of a program's files, by path.
    pub files: BTreeMap<String, String>,
    /// The package's `[config]`.
    #[serde(default)]
    pub config: Option<Map<String, Value>>,
}

impl Record {
    pub fn new(manifest: &str, files: &[Packed]) -> Self {
        let manifest: Value = toml_edit::de::from_str(manifest).unwrap_or_default();
        let value = |path: &[&str]| path.iter().fold(&manifest, |table, key| &table[key]).clone();
        Self {
            values: ALL.iter().map(|(name, path)| ((*name).to_owned(), value(path))).collect(),
            files: files
                .iter()
                .map(|file| (file.path.to_string_lossy().into_owned(), hash(&file.bytes)))
                .collect(),
            config: Some(manifest["config"].as_object().cloned().unwrap_or_default()),
        }
    }

    /// Stands in for a missing record, so that every value in the manifest counts as a choice.
    pub fn unknown() -> Self {
        // The keys of `applies_to` get no entry, because the operator may have deleted one to widen the scope.
        let outside_scope = ALL.iter().filter(|(_, path)| path[0] != "applies_to");
        let values = outside_scope.map(|(name, _)| ((*name).to_owned(), Value::Null)).collect();
        Self { values, files: BTreeMap::new(), config: None }
    }

    /// `None` for a plugin that was copied there, or installed by version 0.2.0.
    pub fn read(folder: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(folder.join(RECORD)).ok()?).ok()
    }

    /// Whether this file is as the package has brought it.
    pub fn is_unmodified(&self, folder: &Path, path: &Path) -> bool {
        let Some(packaged) = self.files.get(&*path.to_string_lossy()) else { return false };
        fs::read(folder.join(path)).is_ok_and(|bytes| hash(&bytes) == *packaged)
    }
}

fn hash(bytes: &[u8]) -> String {
    hex::encode(&Sha256::digest(bytes))
}

/// Records that these are the operator's choices, even where the package has the same value.
///
/// # Errors
/// When the folder cannot be written.
pub fn mark(folder: &Path, names: &[&str]) -> io::Result<()> {
    let Some(mut record) = Record::read(folder) else { return Ok(()) };
    record.values.retain(|name, _| !names.contains(&name.as_str()));
    filesystem::replace(&folder.join(RECORD), |draft: &Path| {
        let file = fs::File::create(draft)?;
        serde_json::to_writer(&file, &record)?;
        filesystem::give_to_owner_of(folder, draft)?;
        Ok(file)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marked_choice_no_longer_counts_as_the_value_of_the_package() {
        let folder = tempfile::tempdir().unwrap();
        let record = Record::new("order = 5\n[limits]\ntime_ms = 20", &[]);
        assert_eq!(record.values["order"], 5);
        fs::write(folder.path().join(RECORD), serde_json::to_vec(&record).unwrap()).unwrap();
        mark(folder.path(), &["order"]).unwrap();
        let values = Record::read(folder.path()).unwrap().values;
        assert_eq!(values.get("order"), None);
        assert_eq!(values["time_ms"], 20);
        assert_eq!(values["topics"], Value::Null);
    }
}
