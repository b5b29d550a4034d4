//! The configuration in a backup: one file that also has the flags and variables, and copies of the files that
//! it names.

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::{Value, json};

use super::{Config, Loaded, SECTIONS, SetBy, Sources, load, paths, toml_file::TomlFile};

/// The name of the file. The copies beside it are named after their settings.
pub const FILE: &str = "config.toml";
/// Its file is not copied, because the secrets in such a backup have a key of their own.
const KEY_FILE: &str = "secrets.key_file";

pub struct Portable {
    pub text: String,
    /// The settings that name files or folders, with these.
    pub named: Vec<(&'static str, PathBuf)>,
}

/// Reads the configuration of these sources. Blocks.
///
/// # Errors
/// When it is invalid, or comes from a pipe.
pub fn pack(sources: &Sources) -> anyhow::Result<Portable> {
    let is_pipe = sources.path().is_some_and(|path| path.exists() && !path.is_file());
    anyhow::ensure!(!is_pipe, "it was read from a pipe");
    let mut loaded = load(sources)?;

    // This is never saved, and a missing file is an empty one.
    let mut toml =
        TomlFile::open(&loaded.file.clone().unwrap_or_else(|| loaded.data_dir.join(".no-file")))?;
    add_overrides(&mut toml, &loaded)?;

    let mut named =
        Vec::from_iter(paths::all(&mut loaded.config).map(|(key, path)| (key, path.clone())));
    named.retain(|(key, path)| *key != KEY_FILE && path.exists());
    Ok(Portable { text: toml.text(), named })
}

/// Writes what flags and variables have set into the text of the file.
fn add_overrides(
    toml: &mut TomlFile,
    Loaded { config, provenance, .. }: &Loaded,
) -> anyhow::Result<()> {
    let values = serde_json::to_value(config)?;

    for section in SECTIONS.iter().filter(|section| !section.list) {
        for key in section.keys {
            if provenance.of(&format!("{}.{}", section.name, key.name)).overrides_file() {
                toml.set(&[section.name, key.name], &values[section.name][key.name])?;
            }
        }
    }

    // A variable replaces the tables of the file, and a flag adds one.
    for name in SECTIONS.iter().filter(|section| section.list).map(|section| section.name) {
        if !matches!(provenance.of(&format!("{name}[0]")), SetBy::File { .. }) {
            toml.unset(&[name])?;
        }
        let tables = values[name].as_array().into_iter().flatten().filter_map(Value::as_object);
        for (index, table) in tables.enumerate() {
            let is_given =
                |key: &str| provenance.of(&format!("{name}[{index}].{key}")).overrides_file();
            let given = table.iter().filter(|(key, _)| is_given(key));
            let fields = Vec::from_iter(given.map(|(key, value)| (key.as_str(), value.clone())));
            if !fields.is_empty() {
                toml.push_table(name, &fields)?;
            }
        }
    }
    Ok(())
}

/// Points the settings of a restored file to the copies beside it, where this machine lacks the originals.
/// `has_key` says whether the secrets have come with their key. Blocks.
///
/// # Errors
/// When the file cannot be read or written.
pub fn adapt(file: &Path, has_key: bool) -> anyhow::Result<()> {
    let mut toml = TomlFile::open(file)?;

    for (key, _) in paths::all(&mut Config::default()) {
        let names = Vec::from_iter(key.split('.'));
        let Some(Value::String(original)) = toml.get(&names) else { continue };
        let copy = std::path::absolute(file.with_file_name(key))?;
        if is_here(Path::new(&original), &copy) {
            continue;
        }

        if copy.exists() {
            toml.set(
                &names,
                &json!(copy.to_str().context("the path of the data directory is not UTF-8")?),
            )?;
        } else if key == KEY_FILE && has_key {
            toml.unset(&names)?;
        }
    }
    Ok(toml.save()?)
}

/// A folder must have all entries of its copy, or the gateway would start without some plugins.
fn is_here(original: &Path, copy: &Path) -> bool {
    let mut entries = copy.read_dir().into_iter().flatten().flatten();
    original.is_absolute()
        && original.exists()
        && entries.all(|entry| original.join(entry.file_name()).exists())
}
