//! Disk cache of compiled plugins, so that a component is compiled once for its test, its installation and each start.
//!
//! A compiled component is machine code that runs with the gateway's own permissions. So only files that this user's
//! gateway or commands wrote are loaded: each is private to its owner and has an HMAC over its name and content, with a
//! key that never leaves the directory.
//!
//! There are two caches. The gateway uses the one in the data directory, and so do `plugin add` and the other commands
//! of its user. `plugin test`, `check` and `pack`, and the commands of another user, write to the one in the user's
//! cache directory. A command also reads the other cache, if that belongs to the same user. So a service compiles again
//! what root has installed.

#![allow(unsafe_code, reason = "only what this gateway compiled itself is deserialized")]

use std::{
    fs, hash,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use wasmtime::{Engine, component::Component};

use super::{
    engine::{self, Cores, precompile},
    function_cache::FunctionCache,
};

/// Subdirectory of the data directory.
const DIR: &str = "plugin-cache";
const KEY: &str = "key";
const KEY_BYTES: usize = 32;
const TAG_BYTES: usize = 32;
const ENDING: &str = "cwasm";
const FUNCTIONS_ENDING: &str = "functions";
/// A smaller component compiles quickly without the functions of its last build.
const MIN_INCREMENTAL_BYTES: usize = 1 << 20;

/// Limits of the cache. The least recently used files are removed first.
const MAX_FILES: usize = 32;
const MAX_BYTES: u64 = 1 << 30;
const MAX_FILE_BYTES: u64 = 512 << 20;

/// A draft of this age is left from a process that was killed.
const MAX_DRAFT_AGE: Duration = Duration::from_secs(3_600);

/// The cache folders, in search order. New machine code goes to the first one. The default has
/// none, and compiles each time.
#[derive(Clone, Default)]
pub struct CompileCache {
    folders: Vec<CacheFolder>,
    /// Whether it also keeps a [`FunctionCache`] for each large plugin. Commands do; a gateway saves the memory.
    is_incremental: bool,
}

/// A cache directory and its HMAC key.
#[derive(Clone)]
struct CacheFolder {
    dir: PathBuf,
    key: [u8; KEY_BYTES],
}

impl CompileCache {
    /// Opens the cache in a data directory, and creates it if needed.
    ///
    /// # Errors
    /// When it cannot be written, or others can write to it.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        Ok(Self { folders: vec![CacheFolder::open(data_dir)?], is_incremental: false })
    }

    /// Adds the cache in a directory, if that exists and belongs to this user. A command of root must not run the
    /// machine code of the service's user, nor create a cache that the service cannot use.
    #[must_use]
    pub fn or_own(mut self, dir: &Path) -> Self {
        let is_own = fs::metadata(dir).is_ok_and(|metadata| require_own(&metadata).is_ok());

        // Only the first folder is written, so no other is created.
        if is_own && (self.folders.is_empty() || dir.join(DIR).join(KEY).exists()) {
            self.folders.extend(CacheFolder::open(dir).ok());
            self.is_incremental = true;
        }
        self
    }

    /// Like [`Self::or_own`] for a folder in the user's cache directory. It is created if there is no other cache.
    #[must_use]
    pub fn or_of_user(self, dir: Option<&Path>) -> Self {
        let Some(dir) = dir else { return self };
        if !self.folders.is_empty() {
            return self.or_own(dir);
        }

        let created = create_private_dir(dir).and_then(|()| require_own(&fs::metadata(dir)?));
        match created.and_then(|()| CacheFolder::open(dir)) {
            Ok(folder) => Self { folders: vec![folder], is_incremental: true },
            Err(error) => {
                tracing::warn!("cannot cache compiled plugins in {}: {error}", dir.display());
                self
            }
        }
    }

    /// Returns the component of a plugin from the cache, or compiles and caches it. A failing cache is only logged.
    ///
    /// # Errors
    /// When it does not compile.
    pub(crate) fn component(
        &self,
        engine: &Engine,
        cores: Cores,
        plugin: &str,
        bytes: &[u8],
    ) -> wasmtime::Result<Component> {
        let name = name(engine, bytes, ENDING);
        if let Some(compiled) = self.find(&name) {
            // SAFETY: the HMAC proves that `CacheFolder::write` wrote these bytes under this name, with our key.
            // wasmtime also checks version and settings.
            match unsafe { Component::deserialize(engine, &compiled) } {
                Ok(component) => return Ok(component),
                Err(error) => tracing::warn!("cannot use a cached plugin: {error:#}"),
            }
        }

        #[cfg(not(test))]
        let compiled = self.compile(engine, cores, plugin, bytes)?;
        #[cfg(test)]
        let compiled = tests::compiled_once(&name, || self.compile(engine, cores, plugin, bytes))?;
        self.save(&name, &compiled);

        // SAFETY: compiled above, by an engine with the same settings.
        unsafe { Component::deserialize(engine, &compiled) }
    }

    fn compile(
        &self,
        engine: &Engine,
        cores: Cores,
        plugin: &str,
        bytes: &[u8],
    ) -> wasmtime::Result<Vec<u8>> {
        if !self.is_incremental || bytes.len() < MIN_INCREMENTAL_BYTES {
            return precompile(plugin, bytes, cores, None);
        }

        let name = name(engine, plugin.as_bytes(), FUNCTIONS_ENDING);
        let earlier = self.folders.iter().find_map(|folder| folder.read(&name).ok()?);
        let functions = Arc::new(FunctionCache::decode(&earlier.unwrap_or_default()));

        let compiled = precompile(plugin, bytes, cores, Some(Arc::clone(&functions)))?;
        self.save(&name, &functions.take_encoded());
        Ok(compiled)
    }

    /// Makes sure that the first folder has a component, if it compiles.
    pub(crate) fn provide(&self, plugin: &str, bytes: &[u8]) {
        let (Some(first), Ok(engine)) = (self.folders.first(), engine::start()) else { return };
        if !first.dir.join(name(&engine, bytes, ENDING)).exists() {
            drop(self.component(&engine, Cores::All, plugin, bytes));
        }
    }

    fn find(&self, name: &str) -> Option<Vec<u8>> {
        for (index, folder) in self.folders.iter().enumerate() {
            match folder.read(name) {
                Ok(Some(compiled)) => {
                    if index > 0 {
                        self.save(name, &compiled);
                    }
                    return Some(compiled);
                }
                Ok(None) => {}
                Err(error) => tracing::warn!("cannot read a cached plugin: {error}"),
            }
        }
        None
    }

    fn save(&self, name: &str, compiled: &[u8]) {
        if let Some(first) = self.folders.first()
            && let Err(error) = first.write(name, compiled)
        {
            tracing::warn!("cannot cache a compiled plugin in {}: {error}", first.dir.display());
        }
    }
}

impl CacheFolder {
    fn open(parent: &Path) -> io::Result<Self> {
        let dir = parent.join(DIR);
        create_private_dir(&dir)?;

        // A symbolic link could lead to a directory of another user.
        require_own(&fs::symlink_metadata(&dir)?)?;

        let path = dir.join(KEY);
        if let Some(Ok(key)) = read_own(&path, KEY_BYTES as u64)?.map(TryInto::try_into) {
            return Ok(Self { dir, key });
        }
        let key: [u8; KEY_BYTES] = rand::random();
        write(&dir, KEY, &[&key])?;
        Ok(Self { dir, key })
    }

    /// Reads a cached component and verifies its HMAC.
    fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        let path = self.dir.join(name);
        let Some(mut bytes) = read_own(&path, MAX_FILE_BYTES)? else { return Ok(None) };
        let Some((tag, compiled)) = bytes.split_first_chunk::<TAG_BYTES>() else {
            return Err(io::Error::other(format!("{name} is too short")));
        };
        if self.mac(name, compiled).verify_slice(tag).is_err() {
            return Err(io::Error::other(format!("{name} was not written by this gateway")));
        }
        bytes.drain(..TAG_BYTES);
        // Marks the file as recently used. If that fails, it is only evicted earlier.
        let _ = fs::File::open(&path).and_then(|file| file.set_modified(SystemTime::now()));
        Ok(Some(bytes))
    }

    fn write(&self, name: &str, compiled: &[u8]) -> io::Result<()> {
        let tag = self.mac(name, compiled).finalize().into_bytes();
        write(&self.dir, name, &[&tag, compiled])?;
        self.prune()
    }

    /// Removes the least recently used files beyond the limits, and partial files of a killed gateway.
    fn prune(&self) -> io::Result<()> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let path = entry.path();
            match path.extension().and_then(|ending| ending.to_str()) {
                Some(ENDING | FUNCTIONS_ENDING) => {
                    let metadata = entry.metadata()?;
                    files.push((metadata.modified()?, metadata.len(), path));
                }
                // Another process may be writing a younger one.
                Some("new") if age(&path).is_some_and(|age| age > MAX_DRAFT_AGE) => {
                    fs::remove_file(path)?;
                }
                _ => {}
            }
        }
        files.sort_by_key(|(used, ..)| std::cmp::Reverse(*used));
        let mut sum = 0;
        for (at, (_, bytes, path)) in files.into_iter().enumerate() {
            sum += bytes;
            if at >= MAX_FILES || (sum > MAX_BYTES && at > 0) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn mac(&self, name: &str, compiled: &[u8]) -> Hmac<Sha256> {
        let mac = Hmac::<Sha256>::new_from_slice(&self.key);
        let mut mac = mac.expect("HMAC takes keys of any length");
        mac.update(name.as_bytes());
        mac.update(compiled);
        mac
    }
}

/// Returns a file name: a hash of these bytes and of all engine settings that affect the machine code.
fn name(engine: &Engine, bytes: &[u8], ending: &str) -> String {
    struct Hashed(Sha256);
    impl hash::Hasher for Hashed {
        fn write(&mut self, bytes: &[u8]) {
            self.0.update(bytes);
        }
        fn finish(&self) -> u64 {
            0
        }
    }
    let mut hashed = Hashed(Sha256::new());
    hashed.0.update(Sha256::digest(bytes));
    hash::Hash::hash(&engine.precompile_compatibility_hash(), &mut hashed);
    let digest: [u8; 32] = hashed.0.finalize().into();
    format!("{}.{ending}", nostr_gateway_protocol::hex::encode(&digest))
}

fn create_private_dir(dir: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(dir)
}

fn age(file: &Path) -> Option<Duration> {
    fs::metadata(file).ok()?.modified().ok()?.elapsed().ok()
}

/// Writes a private file atomically.
fn write(dir: &Path, name: &str, parts: &[&[u8]]) -> io::Result<()> {
    let draft = dir.join(format!("{name}.{}.new", std::process::id()));
    let _ = fs::remove_file(&draft);
    let mut options = fs::File::options();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(&draft)?;
    for part in parts {
        file.write_all(part)?;
    }
    drop(file);
    fs::rename(draft, dir.join(name))
}

/// Reads a private file, or returns `None` if there is none.
fn read_own(path: &Path, max: u64) -> io::Result<Option<Vec<u8>>> {
    let mut options = fs::File::options();
    options.read(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt;
        let flags = rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK;
        options.custom_flags(flags.bits().cast_signed());
    }
    let file = match options.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let metadata = file.metadata()?;
    require_own(&metadata)?;
    if !metadata.is_file() || metadata.len() > max {
        return Err(io::Error::other(format!("{} is not a file, or too large", path.display())));
    }
    let mut bytes = Vec::with_capacity(usize::try_from(metadata.len()).unwrap_or_default());
    file.take(max).read_to_end(&mut bytes)?;
    Ok(Some(bytes))
}

/// # Errors
/// When other users own it or can write it.
#[cfg(unix)]
fn require_own(metadata: &fs::Metadata) -> io::Result<()> {
    use std::os::unix::fs::MetadataExt;
    let is_ours = metadata.uid() == rustix::process::geteuid().as_raw();
    if !is_ours || metadata.mode() & 0o022 != 0 || metadata.file_type().is_symlink() {
        return Err(io::Error::other("other users can write there"));
    }
    Ok(())
}

#[cfg(not(unix))]
fn require_own(_: &fs::Metadata) -> io::Result<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use parking_lot::Mutex;

    use super::*;

    const FIXTURES: &[u8] = include_bytes!("../../../../plugins/fixtures/fixtures.wasm");
    /// An empty component.
    const EMPTY: &[u8] = b"\0asm\x0d\0\x01\0";

    /// This package's tests load the same few components many times, which is slow in a debug build.
    pub fn compiled_once(
        name: &str,
        compile: impl FnOnce() -> wasmtime::Result<Vec<u8>>,
    ) -> wasmtime::Result<Vec<u8>> {
        static COMPILED: Mutex<BTreeMap<String, Vec<u8>>> = Mutex::new(BTreeMap::new());
        // Held while compiling, because tests that start together need the same component.
        let mut all = COMPILED.lock();
        if let Some(compiled) = all.get(name) {
            return Ok(compiled.clone());
        }
        let compiled = compile()?;
        all.insert(name.to_owned(), compiled.clone());
        Ok(compiled)
    }

    fn files(cache: &CompileCache) -> Vec<PathBuf> {
        let entries =
            fs::read_dir(&cache.folders[0].dir).unwrap().map(|entry| entry.unwrap().path());
        entries.filter(|path| path.extension().is_some_and(|ending| ending == ENDING)).collect()
    }

    #[test]
    fn own_files_are_reused_and_foreign_ones_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let cache = CompileCache::open(dir.path()).unwrap();
        let run = engine::start().unwrap();
        cache.component(&run, Cores::One, "x", FIXTURES).unwrap();
        let [file] = files(&cache).try_into().unwrap();
        let own = fs::read(&file).unwrap();
        let name = file.file_name().unwrap().to_str().unwrap().to_owned();
        // After a restart.
        let again = CompileCache::open(dir.path()).unwrap();
        assert_eq!(again.folders[0].read(&name).unwrap().unwrap(), own[TAG_BYTES..]);
        cache.component(&run, Cores::One, "x", FIXTURES).unwrap();
        assert_eq!(files(&cache).len(), 1);

        // Rejected: a changed bit, another gateway's file, and an own file under another name.
        let mut changed = own.clone();
        *changed.last_mut().unwrap() ^= 1;
        fs::write(&file, &changed).unwrap();
        assert!(cache.folders[0].read(&name).is_err());
        let elsewhere = tempfile::tempdir().unwrap();
        let other = CompileCache::open(elsewhere.path()).unwrap();
        other.component(&run, Cores::All, "x", FIXTURES).unwrap();
        fs::copy(&files(&other)[0], &file).unwrap();
        assert!(cache.folders[0].read(&name).is_err());
        fs::write(&file, &own).unwrap();
        fs::copy(&file, cache.folders[0].dir.join("other.cwasm")).unwrap();
        assert!(cache.folders[0].read("other.cwasm").is_err());
        assert!(cache.folders[0].read(&name).unwrap().is_some());
        // Then it is compiled again.
        fs::write(&file, changed).unwrap();
        cache.component(&run, Cores::One, "x", FIXTURES).unwrap();
        assert!(cache.folders[0].read(&name).unwrap().is_some());
    }

    #[cfg(unix)]
    #[test]
    fn files_are_private_to_their_owner() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let cache = CompileCache::open(dir.path()).unwrap();
        let run = engine::start().unwrap();
        cache.component(&run, Cores::All, "x", EMPTY).unwrap();
        let file = files(&cache).remove(0);
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&file), mode(&cache.folders[0].dir)), (0o600, 0o700));
        assert_eq!(mode(&cache.folders[0].dir.join(KEY)), 0o600);
        let name = file.file_name().unwrap().to_str().unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o620)).unwrap();
        assert!(cache.folders[0].read(name).is_err());
        fs::set_permissions(&cache.folders[0].dir, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(CompileCache::open(dir.path()).is_err());
    }

    #[test]
    fn code_of_a_second_folder_is_verified_there_and_signed_again() {
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let source = CompileCache::open(second.path()).unwrap();
        source.save("good.cwasm", b"code");
        fs::write(source.folders[0].dir.join("forged.cwasm"), [0; 40]).unwrap();

        let both = CompileCache::default().or_own(first.path()).or_own(second.path());
        assert_eq!(both.find("forged.cwasm"), None);
        assert_eq!(both.find("good.cwasm").unwrap(), b"code");

        let only_first = CompileCache::open(first.path()).unwrap();
        assert_eq!(only_first.find("good.cwasm").unwrap(), b"code");
        assert_eq!(files(&only_first).len(), 1);
    }

    #[cfg(unix)]
    #[test]
    fn a_second_folder_that_others_can_write_is_not_read() {
        use std::os::unix::fs::PermissionsExt;
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        CompileCache::open(second.path()).unwrap().save("a.cwasm", b"code");
        fs::set_permissions(second.path(), fs::Permissions::from_mode(0o777)).unwrap();

        let both = CompileCache::default().or_own(first.path()).or_own(second.path());
        assert_eq!(both.find("a.cwasm"), None);
    }

    #[test]
    fn the_number_of_files_is_limited() {
        let dir = tempfile::tempdir().unwrap();
        let cache = CompileCache::open(dir.path()).unwrap();
        for n in 0..MAX_FILES + 5 {
            cache.folders[0].write(&format!("{n}.{ENDING}"), b"x").unwrap();
        }
        assert_eq!(files(&cache).len(), MAX_FILES);
    }
}
