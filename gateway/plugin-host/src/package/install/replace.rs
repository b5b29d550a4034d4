//! Prepares a package to take the place of an installed version, or to run beside it.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use toml_edit::{DocumentMut, Item, value};

use super::{Content, InstallError, Package, read_component, read_manifest};
use crate::{
    package::{
        choices::{self, Record},
        folders::{DATA, previous_folder, restarts_program},
        installed::shadow_id,
        manifest::{self, Manifest},
    },
    program::Packed,
};

/// What becomes of the installed `[config]`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum InstalledConfig {
    Keep,
    Reset,
}

/// Where a version in shadow mode runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ShadowPlace {
    Alone,
    /// Beside a live version, with an id of its own.
    BesideLive,
}

/// The permission bit with which a file's owner can run it.
const EXECUTABLE: u32 = 0o100;

impl Package {
    /// The version that the plugin in this folder has replaced.
    ///
    /// # Errors
    /// When there is none, or it is unreadable.
    pub fn previous(folder: &Path, id: &str) -> Result<Self, InstallError> {
        let folder = previous_folder(folder, id);
        if !folder.exists() {
            return Err(InstallError::NoPrevious(id.to_owned()));
        }
        let Some(record) = Record::read(&folder) else {
            // Its `[config]` may have been edited, so it must not count as the package's defaults.
            let package = Self::read(&folder)?;
            let record = Record { config: None, ..package.record };
            return Ok(Self { record, is_previous: true, ..package });
        };
        let (text, manifest) = read_manifest(&folder.join(manifest::FILE_NAME))?;
        let package = if manifest.is_program() {
            Self::new(manifest, text, Content::Program, None)
        } else {
            let component = read_component(&folder.join(&manifest.file))?;
            Self::of_component(text, manifest, component, &folder)?
        };
        // Without the files that were added later, which can have any size.
        let paths = record.files.keys().map(Path::new).filter(|path| folder.join(path).exists());
        let files = paths.map(|path| Packed::read(&folder, path)).collect::<io::Result<_>>();
        let files = files.map_err(|error| InstallError::Files { path: folder.clone(), error })?;
        Ok(Self { record, files, folder, is_previous: true, ..package })
    }

    /// Takes over the operator's choices from the version in this folder. Returns the names of those that differ
    /// from this package.
    ///
    /// # Errors
    /// When the new manifest does not allow them, or the folder is unreadable.
    pub fn inherit(
        &mut self,
        folder: &Path,
        config: InstalledConfig,
    ) -> Result<Vec<String>, InstallError> {
        let installed = Manifest::read_text(&folder.join(manifest::FILE_NAME)).unwrap_or_default();
        let record = Record::read(folder).unwrap_or_else(Record::unknown);
        let mut kept = Vec::new();
        // A broken manifest must not prevent its own replacement.
        if let Ok(document) = installed.parse::<DocumentMut>() {
            kept = self.inherit_choices(&document, &record)?;
            if config == InstalledConfig::Keep && self.inherit_config(&installed, &record)? {
                kept.insert(0, "[config]".to_owned());
            }
        }
        kept.extend(self.inherit_files(folder, &record)?);
        Ok(kept)
    }

    /// Copies the values of [`choices::ALL`] that differ from the installed version's record. Returns their names.
    fn inherit_choices(
        &mut self,
        installed: &DocumentMut,
        record: &Record,
    ) -> Result<Vec<String>, InstallError> {
        let installed_values = Record::new(&installed.to_string(), &[]).values;
        let own_values = Record::new(&self.text, &[]).values;
        let mut manifest: DocumentMut = self.text.parse().unwrap_or_default();
        let mut kept = Vec::new();
        for &(name, path) in choices::ALL {
            let chosen = installed_values.get(name);
            if chosen == record.values.get(name) {
                continue;
            }
            // It stays a choice for the next version, too.
            self.record.values.remove(name);
            if chosen == own_values.get(name) {
                continue;
            }
            let mut changed = manifest.clone();
            copy_value(path, installed, &mut changed);
            // An earlier version may not know the choice, as with a timer that only the later one has.
            if !self.is_previous || Manifest::parse(&changed.to_string()).is_ok() {
                manifest = changed;
                kept.push(name.to_owned());
            }
        }
        self.set_text(manifest.to_string())?;
        Ok(kept)
    }

    /// Takes over the installed settings. Returns whether they differ from those of this package.
    fn inherit_config(&mut self, installed: &str, record: &Record) -> Result<bool, InstallError> {
        let defaults = record.config.as_ref().zip(self.record.config.as_ref());
        let Some(text) = manifest::with_config_of(installed, &self.text, defaults) else {
            return Ok(false);
        };
        if Manifest::parse(&text).is_ok_and(|merged| merged.config == self.manifest.config) {
            return Ok(false);
        }
        self.set_text(text)?;
        Ok(true)
    }

    /// Keeps the files that the operator or the plugin has added or changed, and returns their top-level names.
    ///
    /// For a component, that applies only within its folder `data`. For a program, the package's code replaces even
    /// edited files.
    fn inherit_files(
        &mut self,
        folder: &Path,
        record: &Record,
    ) -> Result<Vec<String>, InstallError> {
        let failed = |error| InstallError::Files { path: folder.to_owned(), error };
        let is_program = self.manifest.is_program();
        let within = Path::new(if is_program { "" } else { DATA });
        // A watched file restarts the program too, but is data.
        let unwatched = Manifest { watch: Vec::new(), ..self.manifest.clone() };
        let is_code = |file: &Packed| {
            file.mode & EXECUTABLE != 0 || restarts_program(&unwatched, file.path.as_os_str())
        };
        let mut names = BTreeSet::new();
        for path in list_files(folder, within).map_err(failed)? {
            let is_of_gateway =
                path == Path::new(manifest::FILE_NAME) || path == Path::new(choices::RECORD);
            let is_new_code =
                is_program && self.files.iter().any(|file| file.path == path && is_code(file));
            if is_of_gateway || is_new_code || record.is_unmodified(folder, &path) {
                continue;
            }
            self.files.retain(|file| !file.path.starts_with(&path));
            if let Some(name) = path.iter().next() {
                names.insert(name.to_string_lossy().into_owned());
            }
            self.kept_files.push((folder.join(&path), path));
        }
        if !is_program {
            self.stage_data(folder.parent().unwrap_or(folder)).map_err(failed)?;
        }
        Ok(Vec::from_iter(names))
    }

    /// Keeps a file by a hard link, because the old program may still be writing to it. A shadow gets a copy.
    pub(super) fn keep_file(&self, from: &Path, to: PathBuf) -> io::Result<PathBuf> {
        if let Some(parent) = to.parent() {
            fs::create_dir_all(parent)?;
        }
        let needs_copy = self.manifest.shadow_of.is_some() && !from.is_symlink();
        // Some file systems have no hard links.
        if needs_copy || fs::hard_link(from, &to).is_err() {
            fs::copy(from, &to)?;
        }
        Ok(to)
    }

    /// Puts it into shadow mode, in which its verdicts are only logged.
    ///
    /// # Errors
    /// When the changed manifest is invalid, for example because the id of the shadow is too long.
    pub fn make_shadow(&mut self, place: ShadowPlace) -> Result<(), InstallError> {
        let mut new: DocumentMut = self.text.parse().unwrap_or_default();
        new["dry_run"] = value(true);
        if place == ShadowPlace::BesideLive {
            new["id"] = value(shadow_id(&self.manifest.id));
            new["shadow_of"] = value(&self.manifest.id);
        }
        self.record.values.remove("shadow");
        self.text = new.to_string();
        self.manifest = Manifest::parse(&self.text)
            .map_err(|error| InstallError::Broken(format!("in shadow mode, {error}")))?;
        Ok(())
    }

    pub(super) fn set_text(&mut self, text: String) -> Result<(), InstallError> {
        self.manifest =
            Manifest::parse(&text).map_err(|error| InstallError::Unfit(error.to_string()))?;
        self.text = text;
        Ok(())
    }
}

/// Copies the value at this path of keys, without its comment. Removes it if `from` has none.
fn copy_value(path: &[&str], from: &DocumentMut, to: &mut DocumentMut) {
    let source = path.iter().try_fold(from.as_item(), |table, key| table.get(key));
    let target = path.iter().fold(to.as_item_mut(), |table, key| &mut table[key]);
    *target = match source.and_then(Item::as_value) {
        Some(chosen) => value(chosen.clone().decorated(" ", "")),
        None => Item::None,
    };
}

/// Lists the files and links in a folder whose relative paths begin with `within`. Follows no link.
fn list_files(folder: &Path, within: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(parent) = pending.pop() {
        for entry in fs::read_dir(folder.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            if !path.starts_with(within) {
                continue;
            }
            let kind = entry.file_type()?;
            if kind.is_dir() {
                pending.push(path);
            } else if kind.is_file() || kind.is_symlink() {
                files.push(path);
            }
        }
    }
    Ok(files)
}
