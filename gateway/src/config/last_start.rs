//! Records how a gateway was started, and finds other gateways that use the same configuration file.
//!
//! Each data directory has the file, flags and variables of its last start. A hidden list beside the configuration file
//! names the data directories to look at. The standard one is always looked at, so a single gateway needs no list.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf, absolute},
};

use serde::{Deserialize, Serialize};

use super::{
    Flags, Sources,
    layers::{CONFIG_VARIABLE, DATA_DIR_VARIABLE, PREFIX, is_foreign},
    toml_file::TomlFile,
};
use crate::{filesystem, permissions::Trust, plugins::package::manifest::read_bounded};

const RECORD: &str = "last-start.json";
const MAX_RECORD_BYTES: u64 = 1 << 20;
const LIST_KEY: &str = "data_directories";

#[derive(PartialEq, Serialize, Deserialize)]
struct LastStart {
    /// Absolute. The standard file need not exist.
    file: Option<PathBuf>,
    has_read_file: bool,
    flags: Flags,
    /// Those that are settings.
    variables: BTreeMap<String, String>,
    /// The values of `--topic` in the starts before. A service may still have one of them.
    #[serde(default)]
    earlier_topics: BTreeSet<String>,
}

impl LastStart {
    fn read(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&read_bounded(&data_dir.join(RECORD), MAX_RECORD_BYTES).ok()??).ok()
    }
}

/// The values of `--topic` in all recorded starts. Blocks.
pub(crate) fn topics_of_starts(data_dir: &Path) -> BTreeSet<String> {
    let Some(start) = LastStart::read(data_dir) else { return BTreeSet::new() };
    start.earlier_topics.into_iter().chain(start.flags.topics).collect()
}

/// The paths need not exist.
pub fn is_same_file(one: &Path, other: &Path) -> bool {
    absolute(one).ok() == absolute(other).ok()
        || filesystem::identity(one).is_some_and(|one| Some(one) == filesystem::identity(other))
}

impl Sources {
    /// Records a start. The gateway also runs if that fails, for example in a read-only folder. Blocks.
    pub fn record_start(&self, data_dir: &Path) {
        let file = self.lasting_path();
        let has_read_file = file.as_ref().is_some_and(|file| file.exists());
        let start = LastStart {
            file,
            has_read_file,
            flags: self.flags.clone(),
            variables: self.setting_variables(),
            earlier_topics: topics_of_starts(data_dir),
        };
        if let Err(error) = self.save_start(&start, data_dir) {
            tracing::debug!("cannot record this start: {error:#}");
        }
    }

    fn save_start(&self, start: &LastStart, data_dir: &Path) -> anyhow::Result<()> {
        if LastStart::read(data_dir).as_ref() != Some(start) {
            filesystem::write(&data_dir.join(RECORD), &serde_json::to_vec(start)?)?;
        }
        if self.standard_data_dir.as_ref().is_some_and(|standard| is_same_file(standard, data_dir))
        {
            return Ok(());
        }

        let Some(mut list) = self.open_list() else { return Ok(()) };
        let mut data_dirs = self.others_among(listed(&list), data_dir);
        data_dirs.insert(absolute(data_dir)?);
        list.set(&[LIST_KEY], &serde_json::to_value(data_dirs)?)?;
        Ok(list.save()?)
    }

    /// With the file, flags and variables of the last start, unless these sources name another file. Blocks.
    #[must_use]
    pub fn as_last_started(&self, data_dir: &Path) -> Self {
        // A gateway of another user must not choose which file root writes.
        let start =
            Trust::of_process().check(data_dir).ok().and_then(|()| LastStart::read(data_dir));
        let Some(LastStart { file, has_read_file, flags, variables, .. }) = start else {
            return self.clone();
        };
        let is_same =
            self.path().zip(file.as_ref()).is_some_and(|(own, file)| is_same_file(&own, file));
        if self.named_file().is_some() && !is_same {
            return self.clone();
        }

        let recorded = variables.into_iter().map(|(name, value)| (name.into(), value.into()));
        let environment = recorded.chain(self.environment.clone()).collect();
        let file = if has_read_file && !is_same { file } else { self.file.clone() };
        Self { file, flags, environment, ..self.clone() }
    }

    /// The environment variables that are settings.
    pub fn setting_variables(&self) -> BTreeMap<String, String> {
        let is_setting = |name: &str| {
            ![CONFIG_VARIABLE, DATA_DIR_VARIABLE].contains(&name)
                && !is_foreign(&name[PREFIX.len()..])
        };
        self.variables().into_iter().filter(|(name, _)| is_setting(name)).collect()
    }

    /// The warning if the gateway of another data directory uses the same file. Blocks.
    pub fn sharing_warning(&self, data_dir: &Path) -> Option<String> {
        let mut candidates = self.open_list().as_ref().map(listed).unwrap_or_default();
        candidates.extend(self.standard_data_dir.clone());

        let others = self.others_among(candidates, data_dir);
        if others.is_empty() {
            return None;
        }

        let others = Vec::from_iter(others.iter().map(|other| other.display().to_string()));
        let file = self.path()?;
        Some(format!(
            "another gateway uses the configuration file {} too, the one in {}; each change applies to both, unless \
             you give one its own file with --config",
            file.display(),
            others.join(", ")
        ))
    }

    /// Those of the candidates that still use the file, except this data directory.
    fn others_among(&self, candidates: Vec<PathBuf>, data_dir: &Path) -> BTreeSet<PathBuf> {
        let uses_file = |other: &PathBuf| {
            let file = match LastStart::read(other) {
                Some(start) => start.file,
                // Earlier releases recorded nothing.
                None if other.join("gateway.db").exists() => self.standard_file.clone(),
                None => None,
            };
            file.zip(self.path()).is_some_and(|(file, own)| is_same_file(&file, &own))
        };
        candidates
            .into_iter()
            .filter(|other| !is_same_file(other, data_dir))
            .filter(uses_file)
            .collect()
    }

    /// The absolute path of the file, unless that is a pipe or a device.
    fn lasting_path(&self) -> Option<PathBuf> {
        let path = absolute(self.path()?).ok()?;
        (path.is_file() || !path.exists()).then_some(path)
    }

    fn open_list(&self) -> Option<TomlFile> {
        let file = filesystem::real_path(&self.lasting_path()?);
        let list = file.with_file_name(format!(".{}.gateways", file.file_name()?.display()));

        // In a shared folder, a link could lead to any file.
        if list.is_symlink() { None } else { TomlFile::open(&list).ok() }
    }
}

fn listed(list: &TomlFile) -> Vec<PathBuf> {
    list.get(&[LIST_KEY]).and_then(|paths| serde_json::from_value(paths).ok()).unwrap_or_default()
}
