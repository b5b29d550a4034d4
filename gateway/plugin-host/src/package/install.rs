//! Reads, checks and installs a plugin. Needs no running gateway; one that runs notices the changes.

pub mod archive;
mod data;
mod replace;
mod settings;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use nostr_gateway_sys::filesystem::{self, give_to_owner_of};
use tempfile::TempDir;

pub use replace::{InstalledConfig, ShadowPlace};

use super::{
    choices::{self, Record},
    folders::previous_folder,
    grants::GrantedError,
    installed::find,
    loader::{Loader, PluginFiles},
    manifest::{self, Manifest, ManifestError},
    shipped, sources,
};
use crate::{
    chain::{PluginChain, entry::ChainEntry},
    host_services::HostServices,
    program::{self, Launch, Packed},
    wasm::{
        compile_cache::CompileCache,
        custom_section::section,
        plugin::{self, PluginError},
    },
};

/// Name of the WebAssembly custom section in which a component can carry its manifest.
const SECTION: &[u8] = b"plugin.toml";

/// Why a plugin cannot be read, installed or removed.
#[derive(Debug, thiserror::Error)]
pub enum InstallError {
    #[error("{}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("{}: {error}", path.display())]
    Manifest { path: PathBuf, error: ManifestError },
    #[error("{}: {error}", path.display())]
    Component { path: PathBuf, error: PluginError },
    #[error(
        "{} has no manifest: put a plugin.toml that names it, or {}.toml, beside it",
        path.display(),
        path.file_stem().unwrap_or_default().to_string_lossy()
    )]
    NoManifest { path: PathBuf },
    #[error("{}: {error}", path.display())]
    Files { path: PathBuf, error: io::Error },
    #[error("it is a program, which is not sandboxed: it starts only with --grant program")]
    Program,
    #[error(
        "{}: there is no such file, folder or shipped plugin; the shipped plugins are {}",
        .0.display(),
        shipped::listed()
    )]
    NotFound(PathBuf),
    #[error("invalid package: {0}")]
    Invalid(String),
    #[error("it does not run: {0}")]
    Broken(String),
    #[error(
        "plugin {id} is already installed in {}; replace it with --replace",
        folder.display()
    )]
    Exists { id: String, folder: PathBuf },
    #[error("there is no plugin {id} in {}", dir.display())]
    Unknown { id: String, dir: PathBuf },
    #[error(
        "with the installed settings, {0}\nif they are the cause, change them, or for [config] use --reset-config"
    )]
    Unfit(String),
    #[error("plugin {0} has no previous version")]
    NoPrevious(String),
    #[error("{0} is not a shipped plugin; update it with `plugin add PATH --replace`")]
    NotShipped(String),
    #[error(transparent)]
    Granted(#[from] GrantedError),
}

/// A plugin to be installed.
pub struct Package {
    pub manifest: Manifest,
    text: String,
    content: Content,
    /// Name and text of the configuration's schema.
    schema: Option<(String, Vec<u8>)>,
    record: Record,
    /// The files of a program, or those in a component's data folder.
    files: Vec<Packed>,
    /// Why the data folder cannot be copied. The plugin can still run where it is.
    data_error: Option<String>,
    /// Files of the installed version that stay: from where, and their paths in the folder.
    kept_files: Vec<(PathBuf, PathBuf)>,
    /// Where it runs before it is installed. Empty for a component without data.
    folder: PathBuf,
    /// It is the version that a rollback returns to.
    is_previous: bool,
    /// Spares its checks the compilation.
    pub cache: CompileCache,
    /// Says that its component is older than the source beside it.
    pub stale_build: Option<String>,
    /// Deletes `folder` on drop.
    _temporary: Option<TempDir>,
}

/// The executable part of a plugin.
enum Content {
    Component(Vec<u8>),
    Program,
}

impl Package {
    fn new(
        manifest: Manifest,
        text: String,
        content: Content,
        schema: Option<(String, Vec<u8>)>,
    ) -> Self {
        Self {
            record: Record::new(&text, &[]),
            manifest,
            text,
            content,
            schema,
            files: Vec::new(),
            data_error: None,
            kept_files: Vec::new(),
            folder: PathBuf::new(),
            is_previous: false,
            cache: CompileCache::default(),
            stale_build: None,
            _temporary: None,
        }
    }

    fn with_files(self, folder: &Path, files: Vec<Packed>) -> Self {
        Self { record: Record::new(&self.text, &files), files, folder: folder.to_owned(), ..self }
    }

    /// Reads a plugin from its folder, an archive, or a component with its manifest beside or in it. A bare
    /// name that is not in the current folder stands for a shipped plugin.
    ///
    /// # Errors
    /// When a part of it is missing or invalid.
    pub fn read(path: &Path) -> Result<Self, InstallError> {
        if path.parent() == Some(Path::new("")) && !path.exists() {
            return Self::shipped(path);
        }
        let failed = |error| InstallError::Io { path: path.to_owned(), error };
        let is_folder = fs::metadata(path).map_err(failed)?.is_dir();
        if is_folder {
            let manifest_file = path.join(manifest::FILE_NAME);
            let (text, manifest) = read_manifest(&manifest_file)?;
            if manifest.is_program() {
                let files = program::pack(path, "");
                let failed = |error| InstallError::Files { path: path.to_owned(), error };
                let package = Self::new(manifest, text, Content::Program, None);
                return Ok(package.with_files(path, files.map_err(failed)?));
            }
            let file = path.join(&manifest.file);
            let package = Self::of_component(text, manifest, read_component(&file)?, path)?;
            return Ok(Self {
                stale_build: sources::stale_build(&file),
                ..package.with_data(path)
            });
        }
        if path.extension().is_some_and(|extension| extension == "gz" || extension == "tgz") {
            return Self::unpack(&archive::read(path)?);
        }
        Ok(Self { stale_build: sources::stale_build(path), ..Self::read_component_file(path)? })
    }

    /// Reads a component with its manifest beside or in it.
    fn read_component_file(path: &Path) -> Result<Self, InstallError> {
        let component = read_component(path)?;
        let folder = path.parent().unwrap_or(Path::new(""));
        let beside = folder.join(manifest::FILE_NAME);
        if beside.exists() {
            let (text, manifest) = read_manifest(&beside)?;
            if path.file_name().is_some_and(|name| *name == *manifest.file) {
                return Ok(Self::of_component(text, manifest, component, folder)?.with_data(folder));
            }
        }
        let named = path.with_extension("toml");
        if named.exists() {
            let (text, manifest) = read_manifest(&named)?;
            return Self::of_component(text, manifest, component, folder);
        }
        let no_manifest = || InstallError::NoManifest { path: path.to_owned() };
        let text = section(&component, SECTION).ok_or_else(no_manifest)?;
        let invalid = |error| InstallError::Manifest { path: path.to_owned(), error };
        let text =
            String::from_utf8(text.to_vec()).map_err(|_| invalid(ManifestError::Encoding))?;
        let manifest = Manifest::parse(&text).map_err(invalid)?;
        Self::of_component(text, manifest, component, folder)
    }

    /// Returns the shipped plugin with this id, whatever files there are.
    ///
    /// # Errors
    /// When there is none.
    pub fn shipped(name: &Path) -> Result<Self, InstallError> {
        let found = shipped::ALL.iter().find(|plugin| name.as_os_str() == plugin.id);
        let found = found.ok_or_else(|| InstallError::NotFound(name.to_owned()))?;
        let invalid = |error| InstallError::Manifest { path: name.to_owned(), error };
        let manifest = Manifest::parse(found.manifest).map_err(invalid)?;
        let schema = manifest.config_schema.clone().map(|name| (name, found.schema.to_vec()));
        let content = Content::Component(found.component.to_vec());
        Ok(Self::new(manifest, found.manifest.to_owned(), content, schema))
    }

    fn of_component(
        text: String,
        manifest: Manifest,
        component: Vec<u8>,
        folder: &Path,
    ) -> Result<Self, InstallError> {
        let mut schema = None;
        if let Some(name) = &manifest.config_schema {
            let path = folder.join(name);
            let failed = |error| InstallError::Manifest { path: path.clone(), error };
            let read = manifest::read_bounded(&path, manifest::MAX_BYTES);
            let text = read.map_err(|error| failed(ManifestError::Read(error)))?;
            schema = Some((name.clone(), text.ok_or_else(|| failed(ManifestError::TooLarge))?));
        }
        Ok(Self::new(manifest, text, Content::Component(component), schema))
    }

    /// Compiles the plugin and checks that it starts, with all capabilities granted. Blocks while compiling,
    /// and runs plugin code. A program is started without a sandbox.
    ///
    /// # Errors
    /// When it does not run.
    pub fn check(&self) -> Result<(), InstallError> {
        let services =
            HostServices::none().map_err(|error| InstallError::Broken(error.to_string()))?;
        self.start_alone(services).map(drop)
    }

    /// Like [`Self::check`], with another manifest for the same component. It never starts a program.
    ///
    /// # Errors
    /// Returns why it does not run.
    pub fn check_manifest(mut self, text: &str) -> Result<(), String> {
        let invalid = |error: ManifestError| format!("{}: {error}", manifest::FILE_NAME);
        if text.len() as u64 > manifest::MAX_BYTES {
            return Err(invalid(ManifestError::TooLarge));
        }
        self.manifest = Manifest::parse(text).map_err(invalid)?;
        if self.manifest.is_program() || matches!(self.content, Content::Program) {
            return Err(InstallError::Program.to_string());
        }
        self.check().map_err(|error| match error {
            InstallError::Broken(why) => why,
            error => error.to_string(),
        })
    }

    /// Puts the machine code into the cache, if it is not there. [`Self::check`] says why a component does not compile.
    pub fn compile(&self) {
        if let Content::Component(component) = &self.content {
            self.cache.provide(&self.manifest.id, component);
        }
    }

    /// Like [`Self::check`], but returns the running plugin in a chain of its own. Its verdicts take effect there, also
    /// in shadow mode. Its data folder may be deleted when the package is dropped.
    pub(crate) fn start_alone(
        &self,
        services: HostServices,
    ) -> Result<(PluginChain, Arc<ChainEntry>), InstallError> {
        let component: &[u8] = match &self.content {
            Content::Component(component) => component,
            Content::Program => &[],
        };
        let manifest = Manifest { dry_run: false, ..self.manifest.clone() };
        let found = PluginFiles::of(&manifest, component, self.schema.clone(), &self.folder);

        let loader = Loader::new(self.cache.clone(), 0, services.clone());
        let entry = loader.load_alone(&found).map_err(InstallError::Broken)?;
        Ok((PluginChain::alone(loader, services, Arc::clone(&entry)), entry))
    }

    /// Checks that a program could be started, without starting it, because its effects cannot be undone.
    ///
    /// # Errors
    /// When it does not exist or cannot be executed.
    pub fn check_program(&self) -> Result<(), InstallError> {
        let Content::Program = &self.content else { return Ok(()) };
        let launch = Launch::new(&self.folder, &self.manifest.program, None);
        launch.map(drop).map_err(InstallError::Broken)
    }

    /// Installs the plugin into a plugins folder, which never has a half-written one. Keeps the version that
    /// it replaces as `.ID.previous`. Returns the plugin's folder.
    ///
    /// # Errors
    /// When the plugin exists and is not to be replaced, or the folder cannot be written.
    pub fn install(&self, dir: &Path, replace: bool) -> Result<PathBuf, InstallError> {
        self.check_data()?;
        let id = &self.manifest.id;
        let existing = match find(dir, id) {
            Err(InstallError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => None,
            existing => existing?,
        };
        if let Some(folder) = existing.as_ref().filter(|_| !replace) {
            return Err(InstallError::Exists { id: id.clone(), folder: folder.clone() });
        }
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |error| InstallError::Io { path: path.clone(), error }
        };
        make_dir(dir).map_err(failed(dir))?;
        let folder = existing.clone().unwrap_or_else(|| dir.join(id));
        if existing.is_none() && folder.exists() {
            return Err(InstallError::Exists { id: id.clone(), folder });
        }
        let draft = dir.join(format!(".{id}.new"));
        remove_all(&draft).map_err(failed(&draft))?;
        self.write(&draft, dir).map_err(failed(&draft))?;
        let placed = match existing {
            Some(_) => replace_folder(&folder, &draft, &previous_folder(&folder, id)),
            None => filesystem::rename(&draft, &folder),
        };
        placed.and_then(|()| filesystem::flush_folder(dir)).map_err(failed(&folder))?;
        Ok(folder)
    }

    /// Returns the names and contents of the manifest, the component and the schema.
    fn main_files(&self) -> Vec<(&str, &[u8])> {
        let mut files = vec![(manifest::FILE_NAME, self.text.as_bytes())];
        if let Content::Component(bytes) = &self.content {
            files.push((&self.manifest.file, bytes));
        }
        files.extend(self.schema.as_ref().map(|(name, text)| (name.as_str(), text.as_slice())));
        files
    }

    /// Writes the files durably.
    fn write(&self, folder: &Path, dir: &Path) -> io::Result<()> {
        fs::create_dir(folder)?;
        self.write_files(folder, dir)?;
        let record = serde_json::to_vec(&self.record)?;
        for (name, bytes) in self.main_files().into_iter().chain([(choices::RECORD, &record[..])]) {
            filesystem::write(&folder.join(name), bytes)?;
            give_to_owner_of(dir, &folder.join(name))?;
        }
        give_to_owner_of(dir, folder)?;
        filesystem::flush_folders(folder)
    }
}

/// Replaces a plugin's folder with the new one, and keeps the old one under the name `previous`. If this
/// fails, the old one stays in place.
fn replace_folder(folder: &Path, new: &Path, previous: &Path) -> io::Result<()> {
    remove_all(previous)?;
    if exchange(folder, new).is_ok() {
        return filesystem::rename(new, previous);
    }
    filesystem::rename(folder, previous)?;
    filesystem::rename(new, folder).inspect_err(|_| drop(filesystem::rename(previous, folder)))
}

/// Exchanges the names of two folders, so that even a crash leaves both. Not all file systems support it.
#[cfg(any(target_os = "linux", target_os = "android", target_vendor = "apple"))]
fn exchange(one: &Path, other: &Path) -> io::Result<()> {
    use rustix::fs::{CWD, RenameFlags, renameat_with};
    Ok(renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
}

#[cfg(not(any(target_os = "linux", target_os = "android", target_vendor = "apple")))]
fn exchange(_: &Path, _: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Creates a directory and its parents, private to their owner.
fn make_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(dir)?;
    match dir.parent() {
        Some(parent) => give_to_owner_of(parent, dir),
        None => Ok(()),
    }
}

pub(super) fn remove_all(path: &Path) -> io::Result<()> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn read_manifest(path: &Path) -> Result<(String, Manifest), InstallError> {
    let invalid = |error| InstallError::Manifest { path: path.to_owned(), error };
    let text = Manifest::read_text(path).map_err(invalid)?;
    let manifest = Manifest::parse(&text).map_err(invalid)?;
    Ok((text, manifest))
}

fn read_component(path: &Path) -> Result<Vec<u8>, InstallError> {
    plugin::read(path).map_err(|error| InstallError::Component { path: path.to_owned(), error })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::{
        grants::Grants,
        installed::{list, remove},
    };

    const BLOCKLIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../plugins/blocklist");

    #[test]
    fn a_plugin_is_installed_replaced_and_removed() {
        let dir = tempfile::tempdir().unwrap();
        let plugins = dir.path().join("data/plugins");
        let package = Package::read(Path::new(BLOCKLIST)).unwrap();
        package.check().unwrap();
        let folder = package.install(&plugins, false).unwrap();
        assert_eq!(folder, plugins.join("blocklist"));
        let mut names: Vec<_> =
            fs::read_dir(&folder).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        names.sort();
        assert_eq!(names, [".package.json", "blocklist.wasm", "config.schema.json", "plugin.toml"]);
        let again = package.install(&plugins, false).unwrap_err().to_string();
        assert!(again.contains("--replace"), "{again}");

        // The folder may have any name. The replaced version is kept.
        fs::rename(&folder, plugins.join("mine")).unwrap();
        fs::write(plugins.join("mine/notes"), "x").unwrap();
        assert_eq!(package.install(&plugins, true).unwrap(), plugins.join("mine"));
        assert!(!plugins.join("mine/notes").exists());
        assert!(plugins.join(".blocklist.previous/notes").exists());
        let surveyed = list(&plugins, &Grants::default()).unwrap();
        assert_eq!(surveyed.len(), 1);
        let manifest = surveyed[0].manifest.as_ref().unwrap();
        assert_eq!([&manifest.id, &manifest.world], ["blocklist", "event-filter"]);
        assert_eq!(remove(&plugins, "blocklist").unwrap(), plugins.join("mine"));
        assert!(list(&plugins, &Grants::default()).unwrap().is_empty());
        assert!(matches!(remove(&plugins, "blocklist"), Err(InstallError::Unknown { .. })));
    }

    #[test]
    fn a_plugin_stays_if_it_cannot_be_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let [folder, new, previous] =
            ["a", ".a.new", ".a.previous"].map(|name| dir.path().join(name));
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("plugin.toml"), "old").unwrap();
        replace_folder(&folder, &new, &previous).unwrap_err();
        assert_eq!(fs::read_to_string(folder.join("plugin.toml")).unwrap(), "old");
    }

    #[test]
    fn the_manifest_is_found_beside_or_in_the_component() {
        let dir = tempfile::tempdir().unwrap();
        let shipped = |name: &str| fs::read(Path::new(BLOCKLIST).join(name)).unwrap();
        let (manifest, component) = (shipped("plugin.toml"), shipped("blocklist.wasm"));
        fs::write(dir.path().join("config.schema.json"), shipped("config.schema.json")).unwrap();
        let file = dir.path().join("x.wasm");
        fs::write(&file, &component).unwrap();
        let error = Package::read(&file).err().unwrap().to_string();
        assert!(error.ends_with("or x.toml, beside it"), "{error}");
        fs::write(dir.path().join("x.toml"), &manifest).unwrap();
        assert_eq!(Package::read(&file).unwrap().manifest.id, "blocklist");
        fs::remove_file(dir.path().join("x.toml")).unwrap();
        // A plugin.toml for another file does not count.
        fs::write(dir.path().join("plugin.toml"), &manifest).unwrap();
        assert!(Package::read(&file).is_err());
        fs::rename(&file, dir.path().join("blocklist.wasm")).unwrap();
        let file = dir.path().join("blocklist.wasm");
        assert_eq!(Package::read(&file).unwrap().manifest.id, "blocklist");
        fs::remove_file(dir.path().join("plugin.toml")).unwrap();

        let mut content = vec![u8::try_from(SECTION.len()).unwrap()];
        content.extend(SECTION);
        content.extend(&manifest);
        let mut carrying = component.clone();
        carrying.push(0);
        let length = u32::try_from(content.len()).unwrap();
        carrying.extend([(length & 0x7f) as u8 | 0x80, (length >> 7) as u8]);
        carrying.extend(&content);
        fs::write(&file, &carrying).unwrap();
        let package = Package::read(&file).unwrap();
        assert_eq!(package.manifest.id, "blocklist");
        package.check().unwrap();
        // A truncated component does not panic.
        for length in 0..40 {
            assert!(section(&carrying[..length], SECTION).is_none());
        }
    }

    #[test]
    fn check_reports_why_a_plugin_does_not_run() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["plugin.toml", "config.schema.json"] {
            fs::copy(Path::new(BLOCKLIST).join(name), dir.path().join(name)).unwrap();
        }
        fs::write(dir.path().join("blocklist.wasm"), "nonsense").unwrap();
        let error = Package::read(dir.path()).unwrap().check().unwrap_err().to_string();
        assert!(error.starts_with("it does not run: blocklist.wasm: "), "{error}");
    }
}
