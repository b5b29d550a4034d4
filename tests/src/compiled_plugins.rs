//! Compiles each component once for all test gateways, and puts the result into their caches.
//!
//! The gateway under test does the compiling, in a data directory beside the test program. It names the result after
//! the component and its engine, so no gateway loads what does not fit it.

use std::{
    fs::{self, DirBuilder, File},
    io::{Read, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
    process::Command,
};

use hmac::{Hmac, KeyInit, Mac};
use nostr_gateway::protocol::hex;
use sha2::{Digest, Sha256};

const CACHE: &str = "plugin-cache";
const KEY: &str = "key";
const TAG_BYTES: usize = 32;
const MANIFEST: &str = "id = 'x'\nversion = '1.0.0'\nworld = 'event-filter'\nfile = 'x.wasm'\n";

/// Provides the plugins that are installed in a data directory, before its gateway starts.
pub(crate) fn provide_installed(binary: &Path, data_dir: &Path) {
    for plugin in entries(&data_dir.join("plugins")) {
        provide(binary, &plugin, data_dir);
    }
}

/// Provides what `plugin add` is about to install: a folder, or a shipped plugin by its name.
pub(crate) fn provide_added(binary: &Path, source: &str, data_dir: &Path) {
    // Tests look at what this command creates.
    if data_dir.join(CACHE).exists() {
        let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join("../plugins");
        provide(binary, &shipped.join(source), data_dir);
    }
}

fn provide(binary: &Path, plugin: &Path, data_dir: &Path) {
    // A script that wraps the gateway works only in the environment of its test.
    if is_script(binary) {
        return;
    }

    for component in files_with_extension(plugin, "wasm") {
        if let Some(compiled) = compile_once(binary, &fs::read(component).unwrap()) {
            copy_into_cache(&compiled, &data_dir.join(CACHE));
        }
    }
}

/// Returns the file with the machine code, or `None` if the component does not compile.
fn compile_once(binary: &Path, component: &[u8]) -> Option<PathBuf> {
    let pool = std::env::current_exe().unwrap().with_file_name("compiled-plugins");
    let folder = pool.join(hex::encode(&Sha256::digest(component)));
    let data_dir = folder.join("data");
    create_private_folder(&data_dir);

    // Other tests that need this component wait here, also those in other processes.
    let lock = File::create(folder.join("lock")).unwrap();
    lock.lock().unwrap();

    // Each build is asked once. It compiles only if its engine differs from the last one.
    let build = format!("{binary:?} {:?}", binary.metadata().unwrap().modified().unwrap());
    let last_build = folder.join("last-build");
    if !fs::read_to_string(&last_build).is_ok_and(|last| last == build) {
        compile(binary, component, &data_dir);
        fs::write(last_build, build).unwrap();
    }

    // The gateway sets the time of the file that it has used.
    let compiled = files_with_extension(&data_dir.join(CACHE), "cwasm");
    compiled.max_by_key(|file| file.metadata().unwrap().modified().unwrap())
}

/// Lets `plugin add` compile a component. That it then refuses the manifest, which may not fit, does not matter.
fn compile(binary: &Path, component: &[u8], data_dir: &Path) {
    let source = tempfile::tempdir().unwrap();
    fs::write(source.path().join("x.wasm"), component).unwrap();
    fs::write(source.path().join("plugin.toml"), MANIFEST).unwrap();
    let config = tempfile::NamedTempFile::new().unwrap();

    let mut command = Command::new(binary);
    command.env_clear().arg("--config").arg(config.path()).arg("--data-dir").arg(data_dir);
    command.args(["plugin", "add", "--replace"]).arg(source.path()).output().unwrap();
}

/// Signs the machine code with the key of this cache, as its gateway would.
fn copy_into_cache(compiled: &Path, cache: &Path) {
    let name = compiled.file_name().unwrap();
    if cache.join(name).exists() {
        return;
    }
    if !cache.join(KEY).exists() {
        create_private_folder(cache);
        write_private_file(&cache.join(KEY), &fs::read(compiled.with_file_name(KEY)).unwrap());
    }

    let mut bytes = fs::read(compiled).unwrap();
    let (tag, code) = bytes.split_at_mut(TAG_BYTES);
    let mut mac = Hmac::<Sha256>::new_from_slice(&fs::read(cache.join(KEY)).unwrap()).unwrap();
    mac.update(name.as_encoded_bytes());
    mac.update(code);
    tag.copy_from_slice(&mac.finalize().into_bytes());
    write_private_file(&cache.join(name), &bytes);
}

fn is_script(program: &Path) -> bool {
    let mut start = [0; 2];
    File::open(program).unwrap().read_exact(&mut start).unwrap();
    &start == b"#!"
}

/// The content of a folder, if it is one.
fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path())
}

fn files_with_extension(
    folder: &Path,
    extension: &'static str,
) -> impl Iterator<Item = PathBuf> + use<> {
    entries(folder)
        .filter(move |path| path.is_file() && path.extension() == Some(extension.as_ref()))
}

fn create_private_folder(path: &Path) {
    DirBuilder::new().recursive(true).mode(0o700).create(path).unwrap();
}

fn write_private_file(path: &Path, bytes: &[u8]) {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path).unwrap();
    file.write_all(bytes).unwrap();
}
