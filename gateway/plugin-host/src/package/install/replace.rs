//! Prepares a package to take the place of an installed version, or to run beside it.

use std::{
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
            // Its settings may be the operator's.
            let package = Self::read(&folder)?;
            let record = Record { config: None, ..package.record };
            return Ok(Self { record, is_previous: true, ..package });
        };
        let (text, manifest) = read_manifest(&folder.join(manifest::FILE_NAME))?;
        let package = if manifest.is_program() {
            Self::new(manifest, text, Content::Program, None)
        } else {
            let component = read_component(&folder.join(&manifest.file))?;
            Self::whole(text, manifest, component, &folder)?
        };
        // Without the files that were added later, which can have any size.
        let paths = record.files.keys().map(Path::new).filter(|path| folder.join(path).exists());
        let files = paths.map(|path| Packed::read(&folder, path)).collect::<io::Result<_>>();
        let files = files.map_err(|error| InstallError::Files { path: folder.clone(), error })?;
        Ok(Self { record, files, folder, is_previous: true, ..package })
    }

    /// Takes over the operator's choices from the version in this folder. Returns those that make a difference.
    ///
    /// # Errors
    /// When the new manifest does not allow them, or the folder is unreadable.
    pub fn inherit(
        &mut self,
        folder: &Path,
        with_config: bool,
    ) -> Result<Vec<String>, InstallError> {
        let text = Manifest::read_text(&folder.join(manifest::FILE_NAME)).unwrap_or_default();
        let record = Record::read(folder).unwrap_or_else(|| {
            // Even a key that the scope lacks may be a choice.
            let mut record = Record { config: None, ..Record::new("", &[]) };
            for (name, _) in choices::ALL.iter().filter(|(_, path)| path[0] == "applies_to") {
                record.values.remove(*name);
            }
            record
        });
        let (mut kept, config) = (Vec::new(), self.manifest.config.clone());
        let (installed, own) =
            (Record::new(&text, &[]).values, Record::new(&self.text, &[]).values);
        let mut new: DocumentMut = self.text.parse().unwrap_or_default();
        let Ok(old) = text.parse::<DocumentMut>() else {
            return self.inherit_files(folder, &record);
        };
        for (name, path) in
            choices::ALL.iter().filter(|(name, _)| record.values.get(*name) != installed.get(*name))
        {
            self.record.values.remove(*name);
            if installed.get(*name) != own.get(*name) {
                let chosen = path.iter().try_fold(old.as_item(), |table, key| table.get(key));
                let chosen = chosen
                    .and_then(Item::as_value)
                    .map(|chosen| value(chosen.clone().decorated(" ", "")));
                let mut changed = new.clone();
                *path.iter().fold(changed.as_item_mut(), |table, key| &mut table[key]) =
                    chosen.unwrap_or_default();
                // An earlier version may not know the choice, as with a timer that only the later one has.
                if !self.is_previous || Manifest::parse(&changed.to_string()).is_ok() {
                    new = changed;
                    kept.push((*name).to_owned());
                }
            }
        }
        self.set_text(new.to_string())?;
        let packaged = record.config.as_ref().zip(self.record.config.as_ref());
        if with_config
            && let Some(text) = manifest::with_config_of(&text, &self.text, packaged)
            && !Manifest::parse(&text).is_ok_and(|manifest| manifest.config == config)
        {
            self.set_text(text)?;
            kept.insert(0, "[config]".to_owned());
        }
        kept.extend(self.inherit_files(folder, &record)?);
        Ok(kept)
    }

    /// Keeps what a program or its operator has written, unless it is code that the package brings. Of a
    /// component's folder, only the data counts.
    fn inherit_files(
        &mut self,
        folder: &Path,
        record: &Record,
    ) -> Result<Vec<String>, InstallError> {
        let (files, is_program) = (&mut self.files, self.manifest.is_program());
        let failed = |error| InstallError::Files { path: folder.to_owned(), error };
        let manifest = Manifest { watch: Vec::new(), ..self.manifest.clone() };
        let is_code = |file: &Packed| {
            is_program
                && (file.mode & 0o100 != 0 || restarts_program(&manifest, file.path.as_os_str()))
        };
        let (mut pending, mut names) = (vec![PathBuf::new()], Vec::new());
        while let Some(under) = pending.pop() {
            for entry in fs::read_dir(folder.join(&under)).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let (path, kind) =
                    (under.join(entry.file_name()), entry.file_type().map_err(failed)?);
                if !is_program && !path.starts_with(DATA) {
                    continue;
                }
                if kind.is_dir() {
                    pending.push(path);
                } else if (kind.is_file() || kind.is_symlink())
                    && ![manifest::FILE_NAME, choices::RECORD].map(Path::new).contains(&&*path)
                    && !record.has_file(folder, &path)
                    && !files.iter().any(|file| file.path == path && is_code(file))
                {
                    files.retain(|file| !file.path.starts_with(&path));
                    names
                        .extend(path.iter().next().map(|name| name.to_string_lossy().into_owned()));
                    self.kept_files.push((entry.path(), path));
                }
            }
        }
        if !is_program {
            self.stage_data(folder.parent().unwrap_or(folder)).map_err(failed)?;
        }
        names.sort();
        names.dedup();
        Ok(names)
    }

    /// Links a file, so that nothing is lost that the old process still writes. A shadow gets a copy.
    pub(super) fn keep_file(&self, from: &Path, to: PathBuf) -> io::Result<PathBuf> {
        to.parent().map_or(Ok(()), fs::create_dir_all)?;
        if self.manifest.shadow_of.is_some() && !from.is_symlink()
            || fs::hard_link(from, &to).is_err()
        {
            fs::copy(from, &to)?;
        }
        Ok(to)
    }

    /// Takes all effect from its verdicts. To run beside an installed version, it gets an id of its own.
    ///
    /// # Errors
    /// When it is no event filter.
    pub fn make_shadow(&mut self, is_beside: bool) -> Result<(), InstallError> {
        let mut new: DocumentMut = self.text.parse().unwrap_or_default();
        new["dry_run"] = value(true);
        if is_beside {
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
