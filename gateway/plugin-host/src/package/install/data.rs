//! Reads and writes the files that come with a plugin, such as a component's data folder.

use std::{
    io,
    path::{Path, PathBuf},
};

use nostr_gateway_sys::filesystem::give_to_owner_of;
use tempfile::TempDir;

use super::{InstallError, Package};
use crate::{package::folders::DATA, program};

/// Creates a hidden folder in `dir`, private to its owner.
pub(super) fn temporary_folder(dir: &Path) -> io::Result<TempDir> {
    let builder = &mut tempfile::Builder::new();
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    builder.tempdir_in(dir)
}

impl Package {
    /// Adds the data of the component in this folder.
    pub(super) fn with_data(self, folder: &Path) -> Self {
        let folder = Path::new(".").join(folder);
        let data = folder.join(DATA);
        // The plugin's author may run a gateway with `--data-dir data`, whose secrets must not be packed.
        if !data.is_dir() || data.join("gateway.db").exists() {
            return self;
        }
        let files = if data.is_symlink() {
            Err(io::Error::other("it is a link"))
        } else {
            program::pack(&folder, DATA)
        };
        match files {
            Ok(files) => self.with_files(&folder, files),
            Err(error) => Self {
                folder,
                data_error: Some(format!("cannot copy the data folder: {error}")),
                ..self
            },
        }
    }

    /// Fails if the data could not be read. Reading the package defers this error: only copying needs the data.
    pub(super) fn check_data(&self) -> Result<(), InstallError> {
        match &self.data_error {
            Some(why) => Err(InstallError::Invalid(why.clone())),
            None => Ok(()),
        }
    }

    /// Assembles the data as it will be installed in `plugins_dir`, so that the component is checked with it.
    pub(super) fn stage_data(&mut self, plugins_dir: &Path) -> io::Result<()> {
        if self.files.is_empty() && self.kept_files.is_empty() {
            // An empty path means that the plugin has no data.
            self.folder = PathBuf::new();
            return Ok(());
        }
        let staged = temporary_folder(plugins_dir)?;
        self.write_files(staged.path(), plugins_dir)?;
        self.folder = staged.path().to_owned();
        self._temporary = Some(staged);
        Ok(())
    }

    /// Writes the package's files and the kept ones into `folder`, for the owner of `plugins_dir`.
    pub(super) fn write_files(&self, folder: &Path, plugins_dir: &Path) -> io::Result<()> {
        let mut written = Vec::new();
        for file in &self.files {
            written.push(file.write(folder)?);
        }
        for (from, to) in &self.kept_files {
            written.push(self.keep_file(from, folder.join(to))?);
        }
        for path in written {
            if !path.is_symlink() {
                give_to_owner_of(plugins_dir, &path)?;
            }
            for parent in path.ancestors().skip(1).take_while(|parent| *parent != folder) {
                give_to_owner_of(plugins_dir, parent)?;
            }
        }
        Ok(())
    }
}
