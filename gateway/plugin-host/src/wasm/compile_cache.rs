//! Disk cache of compiled plugins, so that a restart need not compile them again.
//!
//! A compiled component is machine code that runs with the gateway's own permissions. So only files that this
//! gateway wrote are loaded: each is private to its owner and has an HMAC over its name and content, with a
//! key that never leaves the directory.

#![allow(unsafe_code, reason = "only what this gateway compiled itself is deserialized")]

use std::{
    fs, hash,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    time::SystemTime,
};

use hmac::{Hmac, Mac};
use sha2::{Digest, Sha256};
use wasmtime::{Engine, component::Component};

use super::engine::{Cores, precompile};

/// Subdirectory of the data directory.
const DIR: &str = "plugin-cache";
const KEY: &str = "key";
const KEY_BYTES: usize = 32;
const TAG_BYTES: usize = 32;
const ENDING: &str = "cwasm";

/// Limits of the cache. The least recently used files are removed first.
const MAX_FILES: usize = 32;
const MAX_BYTES: u64 = 1 << 30;
const MAX_FILE_BYTES: u64 = 512 << 20;

/// The cache directory and its HMAC key.
#[derive(Clone)]
pub struct CompileCache {
    dir: PathBuf,
    key: [u8; KEY_BYTES],
}

impl CompileCache {
    /// Opens the cache in a data directory, and creates it if needed.
    ///
    /// # Errors
    /// When it cannot be written, or others can write to it.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let dir = data_dir.join(DIR);
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true);
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.create(&dir)?;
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

    /// Like [`Self::open`], but only in a directory that exists and belongs to this user. A command of root must
    /// not run the machine code of the service's user, nor create a cache that the service cannot use.
    pub fn open_own(dir: &Path) -> io::Result<Self> {
        require_own(&fs::metadata(dir)?)?;
        Self::open(dir)
    }

    /// Returns the compiled component from the cache, or compiles and
    /// caches it. A failing cache is only logged.
    ///
    /// # Errors
    /// When it does not compile.
    pub fn component(
        &self,
        engine: &Engine,
        cores: Cores,
        bytes: &[u8],
    ) -> wasmtime::Result<Component> {
        let name = name(engine, bytes);
        match self.read(&name) {
            Ok(Some(compiled)) => {
                // SAFETY: the HMAC proves that `write` below wrote these bytes under this name, with our key.
                // wasmtime also checks version and settings.
                match unsafe { Component::deserialize(engine, &compiled) } {
                    Ok(component) => return Ok(component),
                    Err(error) => tracing::warn!("cannot use a cached plugin: {error:#}"),
                }
            }
            Ok(None) => {}
            Err(error) => tracing::warn!("cannot read a cached plugin: {error}"),
        }
        let compiled = precompile(bytes, cores)?;
        if let Err(error) = self.write(&name, &compiled) {
            tracing::warn!("cannot cache a compiled plugin in {}: {error}", self.dir.display());
        }
        // SAFETY: compiled one line above, by an engine with the same settings.
        unsafe { Component::deserialize(engine, &compiled) }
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
                Some(ENDING) => {
                    let metadata = entry.metadata()?;
                    files.push((metadata.modified()?, metadata.len(), path));
                }
                Some("new") => fs::remove_file(path)?,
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
        let mac = <Hmac<Sha256> as Mac>::new_from_slice(&self.key);
        let mut mac = mac.expect("HMAC takes keys of any length");
        mac.update(name.as_bytes());
        mac.update(compiled);
        mac
    }
}

/// Compiles a component without caching it.
///
/// # Errors
/// When it does not compile.
pub fn compile(engine: &Engine, cores: Cores, bytes: &[u8]) -> wasmtime::Result<Component> {
    #[cfg(not(test))]
    let compiled = precompile(bytes, cores)?;
    #[cfg(test)]
    let compiled = tests::compiled_once(engine, cores, bytes)?;
    // SAFETY: compiled above, by an engine with the same settings.
    unsafe { Component::deserialize(engine, &compiled) }
}

/// Returns the file name: a hash of the component and of all engine settings that affect its code.
fn name(engine: &Engine, bytes: &[u8]) -> String {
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
    format!("{}.{ENDING}", nostr_gateway_protocol::hex::encode(&digest))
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

    use super::super::engine;
    use super::*;

    const FIXTURES: &[u8] = include_bytes!("../../../../plugins/fixtures/fixtures.wasm");
    /// An empty component.
    const EMPTY: &[u8] = b"\0asm\x0d\0\x01\0";

    /// This package's tests load the same few components many times, which is slow in a debug build.
    pub fn compiled_once(engine: &Engine, cores: Cores, bytes: &[u8]) -> wasmtime::Result<Vec<u8>> {
        static COMPILED: Mutex<BTreeMap<String, Vec<u8>>> = Mutex::new(BTreeMap::new());
        let name = name(engine, bytes);
        // Held while compiling, because tests that start together need the same component.
        let mut all = COMPILED.lock();
        if let Some(compiled) = all.get(&name) {
            return Ok(compiled.clone());
        }
        let compiled = precompile(bytes, cores)?;
        all.insert(name, compiled.clone());
        Ok(compiled)
    }

    fn files(cache: &CompileCache) -> Vec<PathBuf> {
        let entries = fs::read_dir(&cache.dir).unwrap().map(|entry| entry.unwrap().path());
        entries.filter(|path| path.extension().is_some_and(|ending| ending == ENDING)).collect()
    }

    #[test]
    fn own_files_are_reused_and_foreign_ones_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let cache = CompileCache::open(dir.path()).unwrap();
        let run = engine::start().unwrap();
        cache.component(&run, Cores::One, FIXTURES).unwrap();
        let [file] = files(&cache).try_into().unwrap();
        let own = fs::read(&file).unwrap();
        let name = file.file_name().unwrap().to_str().unwrap().to_owned();
        // After a restart.
        let again = CompileCache::open(dir.path()).unwrap();
        assert_eq!(again.read(&name).unwrap().unwrap(), own[TAG_BYTES..]);
        cache.component(&run, Cores::One, FIXTURES).unwrap();
        assert_eq!(files(&cache).len(), 1);

        // Rejected: a changed bit, another gateway's file, and an own file under another name.
        let mut changed = own.clone();
        *changed.last_mut().unwrap() ^= 1;
        fs::write(&file, &changed).unwrap();
        assert!(cache.read(&name).is_err());
        let elsewhere = tempfile::tempdir().unwrap();
        let other = CompileCache::open(elsewhere.path()).unwrap();
        other.component(&run, Cores::All, FIXTURES).unwrap();
        fs::copy(&files(&other)[0], &file).unwrap();
        assert!(cache.read(&name).is_err());
        fs::write(&file, &own).unwrap();
        fs::copy(&file, cache.dir.join("other.cwasm")).unwrap();
        assert!(cache.read("other.cwasm").is_err());
        assert!(cache.read(&name).unwrap().is_some());
        // Then it is compiled again.
        fs::write(&file, changed).unwrap();
        cache.component(&run, Cores::One, FIXTURES).unwrap();
        assert!(cache.read(&name).unwrap().is_some());
    }

    #[cfg(unix)]
    #[test]
    fn files_are_private_to_their_owner() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let cache = CompileCache::open(dir.path()).unwrap();
        let run = engine::start().unwrap();
        cache.component(&run, Cores::All, EMPTY).unwrap();
        let file = files(&cache).remove(0);
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&file), mode(&cache.dir)), (0o600, 0o700));
        assert_eq!(mode(&cache.dir.join(KEY)), 0o600);
        let name = file.file_name().unwrap().to_str().unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o620)).unwrap();
        assert!(cache.read(name).is_err());
        fs::set_permissions(&cache.dir, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(CompileCache::open(dir.path()).is_err());
    }

    #[test]
    fn the_number_of_files_is_limited() {
        let dir = tempfile::tempdir().unwrap();
        let cache = CompileCache::open(dir.path()).unwrap();
        for n in 0..MAX_FILES + 5 {
            cache.write(&format!("{n}.{ENDING}"), b"x").unwrap();
        }
        assert_eq!(files(&cache).len(), MAX_FILES);
    }
}
