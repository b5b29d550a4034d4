//! Starts programs in their folder, with a minimal environment.

use std::{
    ffi::OsString,
    fs,
    io::{self, Read},
    path::{self, Path, PathBuf},
    process::Stdio,
};

use nostr_gateway_sys::permissions::Trust;
use tokio::process::{Child, Command};

/// Environment variables that a program gets, if they are set: paths, language
/// and time zone. All others may be secret.
const ENVIRONMENT: &[&str] = if cfg!(windows) {
    &[
        "PATH",
        "PATHEXT",
        "COMSPEC",
        "SYSTEMROOT",
        "SYSTEMDRIVE",
        "USERPROFILE",
        "APPDATA",
        "LOCALAPPDATA",
        "TEMP",
        "TMP",
    ]
} else {
    &["PATH", "HOME", "LANG", "LC_ALL", "LC_CTYPE", "TZ", "TMPDIR"]
};

/// Hidden command of the gateway's own executable, which replaces itself with the program. Before that, it
/// asks the kernel to end the program with the gateway. To do so between fork and exec would need unsafe
/// code.
pub const COMMAND: &str = "become-program";

/// Command line of a program.
#[derive(Debug, Clone)]
pub struct Launch {
    program: OsString,
    arguments: Vec<OsString>,
    folder: PathBuf,
    /// The gateway's own executable, if it supports [`COMMAND`].
    launcher: Option<PathBuf>,
    /// Otherwise the program is only tested, in a folder that the user has named.
    pub(super) is_installed: bool,
}

impl Launch {
    /// `words` are the program and its arguments. A program name with a `/` is relative to the folder. On
    /// Windows, so is the bare name of a file there.
    ///
    /// # Errors
    /// When there is no such file, or it cannot be executed. The text names it.
    pub fn new(folder: &Path, words: &[String], launcher: Option<&Path>) -> Result<Self, String> {
        let folder = folder.canonicalize().map_err(|error| format!("{error}"))?;
        let (name, arguments) = words.split_first().ok_or_else(|| "no program".to_owned())?;
        let is_path =
            name.contains(path::is_separator) || cfg!(windows) && folder.join(name).is_file();
        let (mut program, file) = if is_path {
            let path = folder.join(name);
            is_executable(&path)
                .and_then(|()| check_interpreter(&path, &folder))
                .map_err(|error| format!("{name}: {error}"))?;
            (path.clone().into_os_string(), Some(path))
        } else {
            (OsString::from(name), find_in_path(name, &folder)?)
        };
        if let [shell, flag, line] = words
            && shell == "sh"
            && flag == "-c"
            && let Some(script) = line
                .split_whitespace()
                .find(|word| !word.contains('='))
                .filter(|word| word.contains('/'))
        {
            check_interpreter(&folder.join(script), &folder)
                .map_err(|error| format!("{script}: {error}"))?;
        }
        let mut arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
        if let Some(script) = file.filter(|file| needs_shell(file)) {
            program = "/bin/sh".into();
            arguments.insert(0, script.into_os_string());
        }
        Ok(Self {
            program,
            arguments,
            folder,
            launcher: launcher.map(Path::to_owned),
            is_installed: false,
        })
    }

    /// Starts the program in its own process group.
    ///
    /// # Errors
    /// When the system cannot, or other users can change the files of an installed plugin.
    pub fn start(&self) -> io::Result<Child> {
        // Checked at every start, because the files may have changed.
        if self.is_installed {
            Trust::of_process().check_tree(&self.folder).map_err(io::Error::other)?;
        }
        let mut command = match &self.launcher {
            Some(launcher) => {
                let mut command = Command::new(launcher);
                command.arg(COMMAND).arg(std::process::id().to_string()).arg(&self.program);
                command
            }
            None => Command::new(&self.program),
        };
        command
            .args(&self.arguments)
            .current_dir(&self.folder)
            .env_clear()
            .envs(ENVIRONMENT.iter().filter_map(|name| Some((name, std::env::var_os(name)?))))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        #[cfg(unix)]
        command.process_group(0);
        // CREATE_NEW_PROCESS_GROUP. Python would read the requests in the system's code page.
        #[cfg(windows)]
        command.creation_flags(0x200).env("PYTHONUTF8", "1");
        command.spawn().map_err(|error| {
            io::Error::new(error.kind(), format!("{}: {error}", self.program.to_string_lossy()))
        })
    }
}

/// The start of a file; empty if it cannot be read.
fn head(file: &Path) -> Vec<u8> {
    let mut head = Vec::new();
    let _ = fs::File::open(file).and_then(|file| file.take(256).read_to_end(&mut head));
    head
}

/// Whether it is an executable text without a `#!` line. The system cannot start that, but a shell runs it as
/// a script, and strfry starts its plugins with one.
fn needs_shell(file: &Path) -> bool {
    let head = head(file);
    let is_text = !head.is_empty() && !head.contains(&0);
    cfg!(unix) && is_text && !head.starts_with(b"#!") && is_executable(file).is_ok()
}

/// Checks the `#!` line of a script. The system would only say that the script itself does not exist.
fn check_interpreter(script: &Path, folder: &Path) -> Result<(), String> {
    let head = head(script);
    let head = String::from_utf8_lossy(&head);
    if cfg!(windows) && head.trim_start_matches('\u{feff}').starts_with("#!") {
        return Err("Windows ignores #! lines; name what runs it, as in program = [\"python\", \"policy.py\"]".to_owned());
    }
    if head.starts_with("\u{feff}#!") {
        return Err("a byte order mark hides its #! line; save it as UTF-8 without one".to_owned());
    }
    let Some((line, _)) = head.strip_prefix("#!").and_then(|rest| rest.split_once('\n')) else {
        return Ok(());
    };
    let mut words = line.split([' ', '\t']).filter(|word| !word.is_empty());
    let interpreter = words.next().unwrap_or_default();
    let found = match words.next() {
        _ if !folder.join(interpreter).exists() => Err(format!("{interpreter:?} does not exist")),
        Some(name) if interpreter.ends_with("/env") && !name.starts_with('-') => {
            find_in_path(name, folder).map(drop)
        }
        _ => Ok(()),
    };
    found.map_err(|why| {
        if line.ends_with('\r') {
            format!("its interpreter {why}; save it with Unix line ends (LF) instead of CRLF")
        } else {
            format!("its interpreter {why}; install it, or change the #! line")
        }
    })
}

/// Finds a program; `None` if that is left to the system.
fn find_in_path(name: &str, folder: &Path) -> Result<Option<PathBuf>, String> {
    // Other systems add extensions to the name.
    let Some(path) = std::env::var_os("PATH").filter(|_| cfg!(unix) && !name.contains('/')) else {
        return Ok(None);
    };
    let mut files = std::env::split_paths(&path).map(|dir| folder.join(dir).join(name));
    if let Some(file) = files.find(|file| file.is_file()) {
        return Ok(Some(file));
    }
    let hint = if folder.join(name).is_file() {
        " (begin it with ./ for the file in this folder)"
    } else {
        ""
    };
    Err(format!("{name:?} is not found in PATH{hint}"))
}

fn is_executable(path: &Path) -> Result<(), String> {
    let metadata = fs::metadata(path).map_err(|error| error.to_string())?;
    if !metadata.is_file() {
        return Err("not a regular file".to_owned());
    }
    #[cfg(unix)]
    if std::os::unix::fs::PermissionsExt::mode(&metadata.permissions()) & 0o111 == 0 {
        return Err("it is not executable: chmod +x, or name what runs it, as in program = \
                    [\"python3\", \"policy.py\"]"
            .to_owned());
    }
    Ok(())
}

/// Replaces this process with a program that ends with the gateway, even after a crash. Runs in the process
/// of the program, never in the gateway. `words` are the gateway's process id, the program, and its
/// arguments. Returns only on failure, with the error.
#[cfg(unix)]
pub fn become_program(mut words: impl Iterator<Item = OsString>) -> String {
    use std::os::unix::process::CommandExt;
    let gateway = words.next().and_then(|word| word.to_str()?.parse::<i32>().ok());
    let Some(program) = words.next() else { return "no program given".to_owned() };
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{Signal, getppid, set_parent_process_death_signal};
        if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
            return format!("cannot make the program end with the gateway: {error}");
        }
        // The service may bind low ports, but its programs need not. A kernel that fails has no such set.
        let _ = rustix::thread::clear_ambient_capability_set();
        // The gateway may have ended before.
        let parent = getppid().map(|parent| parent.as_raw_nonzero().get());
        if parent != gateway {
            return "the gateway has ended".to_owned();
        }
    }
    #[cfg(not(target_os = "linux"))]
    let _ = gateway;
    let error = std::process::Command::new(&program).args(words).exec();
    format!("{}: {error}", program.to_string_lossy())
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[tokio::test]
    async fn a_script_without_an_interpreter_line_runs_with_its_arguments() {
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("start");
        fs::write(&script, "echo \"$1\"\n").unwrap();
        fs::set_permissions(&script, fs::Permissions::from_mode(0o700)).unwrap();
        let words = ["./start".to_owned(), "two words".to_owned()];
        let child = Launch::new(folder.path(), &words, None).unwrap().start().unwrap();
        assert_eq!(child.wait_with_output().await.unwrap().stdout, b"two words\n");
        assert!(!needs_shell(Path::new("/bin/sh")));
    }

    #[tokio::test]
    async fn an_installed_program_is_checked_without_a_launcher() {
        let folder = tempfile::tempdir().unwrap();
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o777)).unwrap();
        // Other users may be unable to reach the directory for temporary files.
        let is_safe = Trust::of_process().check_tree(folder.path()).is_ok();
        let mut launch = Launch::new(folder.path(), &["true".to_owned()], None).unwrap();
        assert!(launch.start().is_ok());
        launch.is_installed = true;
        assert_eq!(launch.start().is_ok(), is_safe);
    }
}
