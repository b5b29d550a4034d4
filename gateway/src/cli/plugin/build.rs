//! `nostr-gateway plugin build`: builds a component from source and writes it next to the manifest.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::SystemTime,
};

use clap::Args;
use serde_json::{Value, json};
use wit_component::ComponentEncoder;

use super::{CommandFailure, CommandOutput, Output, in_folder};
use crate::{
    commands::format::size,
    plugins::package::manifest::{FILE_NAME, Manifest},
};

const WASI: &str = "wasm32-wasip2";
/// A target without any system interface.
const BARE: &str = "wasm32-unknown-unknown";
/// Where Debian's package `wasi-libc` has the C library, which a standard library from source needs.
const WASI_LIBC: &str = "/usr/lib/wasm32-wasi";
const C_FLAGS: &str = "CFLAGS_wasm32_wasip2";
/// Windows adds only `.exe` to a name, and Python's installer creates no `python3` there.
const NPM: &str = if cfg!(windows) { "npm.cmd" } else { "npm" };
const PYTHON: &str = if cfg!(windows) { "python" } else { "python3" };

#[derive(Debug, Args)]
pub struct BuildArgs {
    /// The plugin's folder with its plugin.toml
    #[arg(value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    #[command(flatten)]
    pub output: Output,
}

pub(super) fn build(args: &BuildArgs) -> Result<CommandOutput, CommandFailure> {
    build_in(&args.dir)
}

pub(super) fn build_in(dir: &Path) -> Result<CommandOutput, CommandFailure> {
    let began_at = SystemTime::now();
    let file = in_folder(dir, FILE_NAME);
    let manifest = Manifest::read(&file)
        .map_err(|error| CommandFailure(format!("{}: {error}", file.display())))?;
    let out = in_folder(dir, &manifest.file);
    if dir.join("Cargo.toml").is_file() {
        let component = compile(dir)?;
        write(&out, &component)
            .map_err(|error| CommandFailure(format!("{}: {error}", out.display())))?;
    } else if dir.join("package.json").is_file() {
        npm(dir, &out)?;
    } else if dir.join("requirements.txt").is_file() {
        python(dir, &manifest.file)?;
    } else {
        return Err(CommandFailure(format!(
            "{} has no Cargo.toml (Rust), package.json (JavaScript) or requirements.txt (Python)",
            dir.display()
        )));
    }

    // An edit during the build may be missing, so the component must count as older than that. If this fails, only
    // the warning is lost.
    drop(fs::File::options().write(true).open(&out).and_then(|file| file.set_modified(began_at)));

    let bytes = fs::metadata(&out)
        .map_err(|error| CommandFailure(format!("{}: {error}", out.display())))?
        .len();
    let text = format!("{}: {}\n", out.display(), size(bytes));
    Ok(CommandOutput { json: json!({ "file": out, "bytes": bytes }), text })
}

/// Replaces the file atomically, because a gateway may be watching the folder.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let draft = path.with_extension("wasm.new");
    fs::write(&draft, bytes)?;
    crate::filesystem::rename(&draft, path)
}

#[derive(Debug, PartialEq)]
struct Target {
    name: &'static str,
    /// Its standard library is compiled, which needs an unstable option of cargo.
    is_from_source: bool,
}

/// Compiles the crate in this folder and returns its component.
fn compile(dir: &Path) -> Result<Vec<u8>, CommandFailure> {
    let sysroot = sysroot(dir)?;
    // The SDK of earlier versions has an allocator that does not work with WASI.
    let is_old = dir.join("sdk/wit").exists() && !dir.join("sdk/wit/background.wit").exists();
    let wanted = if is_old { &[BARE][..] } else { &[WASI, BARE] };
    let missing = format!(
        "the Rust toolchain in {} has no target {1}: run `rustup target add {1}`",
        sysroot.display(),
        wanted[0]
    );
    let Some(target) = choose(&sysroot, wanted, Path::new(WASI_LIBC).is_dir()) else {
        return Err(CommandFailure(missing));
    };
    if target.name != wanted[0] {
        eprintln!(
            "warning: println!, the system clock and some libraries will not work; {missing}"
        );
    }
    let mut cargo = cargo(dir);
    cargo.args(["build", "--release", "--target", target.name]);
    // Prints JSON messages to standard output, and errors for people to standard error.
    cargo.arg("--message-format=json-render-diagnostics");
    if target.is_from_source {
        cargo.arg("-Zbuild-std=std,panic_abort").env("RUSTC_BOOTSTRAP", "1");
    }
    // For libraries with C code, such as `nostr`: without an SDK, clang would read this system's headers.
    if ["WASI_SDK_PATH", "WASI_SYSROOT", C_FLAGS].iter().all(|name| env::var_os(name).is_none()) {
        cargo.env(C_FLAGS, "-nostdlibinc -isystem /usr/include/wasm32-wasi");
    }
    let mut flags = rust_flags(&sysroot);
    if !flags.is_empty() {
        if target.name == WASI && target.is_from_source {
            flags.extend([format!("-L{WASI_LIBC}"), "-Clink-self-contained=no".to_owned()]);
        }
        cargo.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\u{1f}"));
    }
    let output =
        cargo.stderr(Stdio::inherit()).output().map_err(|error| no_tool("cargo", &error))?;
    if !output.status.success() {
        return Err(CommandFailure("not built: cargo failed".to_owned()));
    }
    let file = module(&String::from_utf8_lossy(&output.stdout), dir)?;
    let built =
        fs::read(&file).map_err(|error| CommandFailure(format!("{}: {error}", file.display())))?;
    if target.name == WASI { Ok(built) } else { encode(&built) }
}

fn cargo(dir: &Path) -> Command {
    let mut cargo = Command::new("cargo");
    cargo.current_dir(dir);
    cargo
}

fn no_tool(name: &str, error: &io::Error) -> CommandFailure {
    if error.kind() == io::ErrorKind::NotFound {
        return CommandFailure(format!("{name} not found: install Rust from https://rustup.rs"));
    }
    CommandFailure(format!("cannot start {name}: {error}"))
}

/// The folder of the toolchain that is used in this folder.
fn sysroot(dir: &Path) -> Result<PathBuf, CommandFailure> {
    let sysroot = Command::new("rustc").args(["--print", "sysroot"]).current_dir(dir).output();
    let sysroot = sysroot.map_err(|error| no_tool("rustc", &error))?;
    if !sysroot.status.success() {
        let stderr = String::from_utf8_lossy(&sysroot.stderr).trim().to_owned();
        return Err(CommandFailure(format!("rustc failed: {stderr}")));
    }
    Ok(PathBuf::from(String::from_utf8_lossy(&sysroot.stdout).trim()))
}

/// Returns the first of these targets that can be built.
fn choose(sysroot: &Path, names: &[&'static str], has_libc: bool) -> Option<Target> {
    let rustlib = sysroot.join("lib/rustlib");
    let has_source = rustlib.join("src/rust/library/std").is_dir();
    let mut targets = names
        .iter()
        .map(|name| Target { name, is_from_source: !rustlib.join(name).join("lib").is_dir() });
    targets.find(|target| !target.is_from_source || has_source && (target.name == BARE || has_libc))
}

/// Removes paths of this machine from panic messages; paths of the plugin itself are relative. All plugins
/// use the same flags, so that shared dependencies are compiled only once. Returns nothing if the author has
/// set flags, because these would replace them.
fn rust_flags(sysroot: &Path) -> Vec<String> {
    if env::var_os("RUSTFLAGS").is_some() || env::var_os("CARGO_ENCODED_RUSTFLAGS").is_some() {
        return Vec::new();
    }
    let cargo_home = env::var_os("CARGO_HOME").map(PathBuf::from);
    let usual = || Some(env::home_dir()?.join(".cargo"));
    let places = [
        (cargo_home.or_else(usual), "/cargo"),
        (Some(sysroot.join("lib/rustlib/src/rust")), "/rust"),
    ];
    let flag = |(place, name): (Option<PathBuf>, &str)| {
        Some(format!("--remap-path-prefix={}={name}", place?.to_str()?))
    };
    places.into_iter().filter_map(flag).collect()
}

/// Finds the module of the crate in this folder in cargo's messages.
fn module(messages: &str, dir: &Path) -> Result<PathBuf, CommandFailure> {
    let own = dir.join("Cargo.toml").canonicalize().ok();
    let artifact = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Value>(line).ok())
        .filter(|message| message["reason"] == "compiler-artifact")
        .filter(|message| {
            let manifest = message["manifest_path"].as_str().map(Path::new);
            manifest.and_then(|path| path.canonicalize().ok()) == own
        })
        .filter_map(|message| {
            let files = message["filenames"].as_array()?.iter().filter_map(Value::as_str);
            files.filter(|name| name.ends_with(".wasm")).map(PathBuf::from).next()
        })
        .next();
    artifact.ok_or_else(|| {
        CommandFailure(
            "cargo built no module: Cargo.toml needs [lib] crate-type = [\"cdylib\", \"rlib\"]"
                .to_owned(),
        )
    })
}

/// Turns a core module into a component. The SDK has stored the world in a custom section of the module.
fn encode(module: &[u8]) -> Result<Vec<u8>, CommandFailure> {
    let mut encoder = ComponentEncoder::default();
    // `{:#}` includes the causes, which name the import or export that does not fit.
    let encoding_error = |error| CommandFailure(format!("cannot create a component: {error:#}"));
    encoder.validate(true).module(module).map_err(encoding_error)?;
    encoder.encode().map_err(encoding_error)
}

/// Builds a JavaScript plugin with the package's build script.
fn npm(dir: &Path, out: &Path) -> Result<(), CommandFailure> {
    if !dir.join("node_modules").is_dir() {
        let install = if dir.join("package-lock.json").is_file() { "ci" } else { "install" };
        step(dir, NPM, &[install, "--no-audit", "--no-fund"], "install Node.js")?;
    }
    step(dir, NPM, &["run", "build"], "install Node.js")?;
    check_output_exists(out)
}

/// Builds a Python plugin with componentize-py in a virtual environment. The module has the name of the
/// component, with underscores, unless there is an `_entry.py`.
fn python(dir: &Path, file: &str) -> Result<(), CommandFailure> {
    let module = if dir.join("_entry.py").is_file() {
        "_entry".to_owned()
    } else {
        file.strip_suffix(".wasm").unwrap_or(file).replace('-', "_")
    };
    let tools = if cfg!(windows) { "venv/Scripts" } else { "venv/bin" };
    let [pip, componentize] =
        ["pip", "componentize-py"].map(|name| format!("{tools}/{name}{}", env::consts::EXE_SUFFIX));
    let has_tools = dir.join(&componentize).is_file();
    if !has_tools {
        step(dir, PYTHON, &["-m", "venv", "venv"], "install Python 3 with venv")?;
    }

    // pip takes a second to find that nothing has changed. That is certain only for fixed versions.
    let requirements = fs::read_to_string(dir.join("requirements.txt")).unwrap_or_default();
    let installed = dir.join("venv/installed-requirements.txt");
    let is_pinned = |line: &str| line.contains("==") || line.starts_with('#') || line.is_empty();
    let is_installed = has_tools
        && requirements.lines().all(is_pinned)
        && fs::read_to_string(&installed).is_ok_and(|last| last == requirements);
    if !is_installed {
        let install =
            ["install", "--quiet", "--disable-pip-version-check", "-r", "requirements.txt"];
        step(dir, &pip, &install, "it is part of venv")?;
        fs::write(installed, requirements)?;
    }

    let arguments = ["--wit-path", "wit", "--world", "plugin", "componentize"];
    let arguments = [&arguments, [module.as_str(), "--output", file].as_slice()].concat();
    step(dir, &componentize, &arguments, "add it to requirements.txt")?;
    check_output_exists(&in_folder(dir, file))
}

/// Runs a command. Its output goes to standard error.
fn step(
    dir: &Path,
    program: &str,
    arguments: &[&str],
    missing: &str,
) -> Result<(), CommandFailure> {
    let command_line = format!("{program} {}", arguments.join(" "));
    eprintln!("{command_line}");
    // A program with a folder in its path is looked up in the plugin's folder, on all systems.
    let found = std::path::absolute(dir.join(program))?;
    let mut command =
        Command::new(if found.is_file() { found.as_path() } else { Path::new(program) });
    // componentize-py finds the installed packages by it.
    command.env("VIRTUAL_ENV", std::path::absolute(dir.join("venv"))?);
    let status = command.args(arguments).current_dir(dir).stdout(io::stderr()).status();
    let status = status
        .map_err(|error| CommandFailure(format!("cannot start {program}: {error}; {missing}")))?;
    if status.success() {
        Ok(())
    } else {
        Err(CommandFailure(format!("not built: {command_line} failed")))
    }
}

fn check_output_exists(out: &Path) -> Result<(), CommandFailure> {
    if out.is_file() {
        Ok(())
    } else {
        Err(CommandFailure(format!("not built: {} is missing", out.display())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_target_or_its_source_is_found() {
        let sysroot = tempfile::tempdir().unwrap();
        let add =
            |path: &str| fs::create_dir_all(sysroot.path().join("lib/rustlib").join(path)).unwrap();
        let chosen = |has_libc| {
            choose(sysroot.path(), &[WASI, BARE], has_libc)
                .map(|target| (target.name, target.is_from_source))
        };
        assert_eq!(chosen(true), None);
        add("src/rust/library/std");
        assert_eq!([chosen(false), chosen(true)], [Some((BARE, true)), Some((WASI, true))]);
        add("wasm32-wasip2/lib");
        assert_eq!(chosen(false), Some((WASI, false)));
    }

    #[test]
    fn the_module_of_this_crate_is_chosen() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("Cargo.toml"), "").unwrap();
        let message = |manifest: &Path, file: &str| {
            json!({ "reason": "compiler-artifact", "manifest_path": manifest, "filenames": [file] })
                .to_string()
        };
        let own = dir.path().join("Cargo.toml");
        let other = message(Path::new("/other/Cargo.toml"), "/t/other.wasm");
        let rlib = message(&own, "/t/own.rlib");
        let wasm = message(&own, "/t/own.wasm");
        let all = format!("warning: not JSON\n{other}\n{rlib}\n{wasm}\n");
        assert_eq!(module(&all, dir.path()).ok(), Some("/t/own.wasm".into()));
        let none = module(&format!("{other}\n{rlib}\n"), dir.path()).err().unwrap().0;
        assert!(none.contains("crate-type"), "{none}");
    }

    #[test]
    fn invalid_modules_are_refused() {
        assert!(encode(b"nonsense").err().unwrap().0.starts_with("cannot create a component:"));
        let empty = encode(b"\0asm\x01\0\0\0");
        assert!(empty.is_err() || empty.is_ok_and(|component| component.len() > 8));
    }
}
