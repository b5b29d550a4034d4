//! `nostr-gateway autostart`: starts the gateway when the user logs in.
//!
//! On each system that is one file in the user's home directory. No service manager is called, so this also
//! works over SSH, and does not disturb a gateway that is running.

mod entry;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::Subcommand;
use directories::BaseDirs;

use super::{Failure, GlobalArgs, Outcome, Overrides, config_editor::ConfigEditor, print};
use crate::{
    config::{self, Flags, SetBy, Sources},
    files::identity,
    upstream::relays::proxy_environment,
};
use entry::{Entry, MARK, System};

#[derive(Debug, Clone, Copy, Subcommand)]
pub enum AutostartCommand {
    /// Start this program at each login, as the gateway runs now
    ///
    /// Keeps the data directory, the configuration file and the flags of the running gateway, or of its last start.
    On,
    /// Do not start the gateway at login any more
    Off,
}

pub(super) fn run(command: AutostartCommand, global: &GlobalArgs) -> Outcome {
    let system = System::current()
        .ok_or_else(|| Failure::other("autostart needs Linux, macOS or Windows"))?;
    let user = BaseDirs::new().ok_or_else(|| Failure::other("this user has no home directory"))?;
    let entry = Entry::new(system, user.home_dir(), user.config_dir());
    let file = entry.file.display();
    let failed = |error: io::Error| Failure::other(format!("cannot change {file}: {error}"));

    let data_dir =
        std::path::absolute(super::session::data_dir(global)?).map_err(Failure::other)?;
    let is_for_other =
        fs::read_to_string(&entry.file).is_ok_and(|text| entry.starts_other(&text, &data_dir));
    if is_for_other {
        eprintln!(
            "warning: autostart has one entry; the gateway of another data directory had it, and loses it"
        );
    }

    match command {
        AutostartCommand::On => {
            let (words, flags) = command_line(global)?;
            let text = entry.text(&words, &flags).map_err(Failure::usage)?;
            enable(&entry, &text).map_err(failed)?;
            if system == System::Linux && !Path::new("/run/systemd/system").exists() {
                eprintln!("systemd is not running here; without it, this has no effect");
            }
            if !flags.is_empty() {
                eprintln!(
                    "it keeps the flags {}; to change them, run the gateway with others, and repeat this command",
                    flags.join(" ")
                );
            }
            let start = entry.how_to_start();
            print(&format!("wrote {file}\nthe gateway starts at login; to start it now, {start}\n"))
        }
        AutostartCommand::Off => {
            if !disable(&entry).map_err(failed)? {
                return print("autostart is off already\n");
            }
            let stop = entry.how_to_stop();
            print(&format!("the gateway no longer starts at login; if it is running, {stop}\n"))
        }
    }
}

/// The program with its paths, and the flags that only `run` takes. Paths are absolute, because the working
/// directory at login is another one.
fn command_line(global: &GlobalArgs) -> Outcome<(Vec<PathBuf>, Vec<String>)> {
    let own = global.sources(Overrides::default());
    let ran = ConfigEditor::find(global)?.as_it_ran();
    let sources = Sources {
        file: own.named_file().or(ran.path().filter(|file| file.is_file())),
        environment: [ran.environment, own.environment].concat(),
        flags: ran.flags,
        ..own
    };

    // An invalid configuration would fail at login, where the error is easy to miss.
    let loaded = config::load(&sources).map_err(Failure::usage)?;
    if loaded.data_dir_set_by == SetBy::Default
        && loaded.data_dir == Path::new(config::system::DATA_DIR)
    {
        return Err(Failure::usage(
            "this is the system service; to start it at boot: sudo systemctl enable --now nostr-gateway",
        ));
    }

    for name in sources.setting_variables().keys() {
        eprintln!("{name} will not be set at login; put this setting into the configuration file");
    }
    for name in proxy_environment::names().filter(|_| loaded.config.upstream_proxy.url.is_empty()) {
        eprintln!(
            "{name} may not be set at login, and relays are then reached directly; set upstream_proxy.url"
        );
    }
    let absolute = |path: &Path| std::path::absolute(path).map_err(Failure::other);
    let program = program().map_err(Failure::other)?;
    let mut words = vec![program, "run".into(), "--data-dir".into(), absolute(&loaded.data_dir)?];
    // The standard file may be created or deleted later, but a named one must exist.
    if let Some(file) = loaded.file.filter(|file| sources.standard_file.as_ref() != Some(file)) {
        words.extend([PathBuf::from("--config"), absolute(&file)?]);
    }
    Ok((words, words_of(&sources.flags)))
}

/// With `=`, because a topic's name may begin with a hyphen.
fn words_of(Flags { listen, admin, topics, upstreams }: &Flags) -> Vec<String> {
    let flags = [
        ("listen", listen.as_slice()),
        ("admin", admin.as_slice()),
        ("topic", topics),
        ("upstream", upstreams),
    ];
    flags
        .iter()
        .flat_map(|(flag, values)| values.iter().map(move |value| format!("--{flag}={value}")))
        .collect()
}

/// This program, by a link if there is one: an upgrade keeps the link, and removes its target.
fn program() -> io::Result<PathBuf> {
    let (real, called) =
        (std::env::current_exe()?, PathBuf::from(std::env::args_os().next().unwrap_or_default()));
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&folders)
        .map(|folder| folder.join(called.file_name().unwrap_or_default()));
    let mut paths = in_path.chain([called.clone()]).flat_map(std::path::absolute);
    let is_link = |path: &PathBuf| {
        *path != real && identity(path).is_some_and(|file| Some(file) == identity(&real))
    };
    Ok(paths.find(is_link).unwrap_or(real))
}

fn enable(entry: &Entry, text: &str) -> io::Result<()> {
    require_ours(&entry.file)?;
    for path in [Some(&entry.file), entry.link.as_ref(), entry.log.as_ref()].into_iter().flatten() {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
    }
    crate::files::write(&entry.file, text.as_bytes())?;
    #[cfg(unix)]
    if let Some(link) = &entry.link {
        remove(link)?;
        std::os::unix::fs::symlink(&entry.file, link)?;
    }
    Ok(())
}

/// Returns whether it was enabled.
fn disable(entry: &Entry) -> io::Result<bool> {
    require_ours(&entry.file)?;
    let had_link = entry.link.as_deref().map_or(Ok(false), remove)?;
    Ok(remove(&entry.file)? || had_link)
}

/// Protects a file that the user has written.
fn require_ours(file: &Path) -> io::Result<()> {
    match fs::read(file) {
        Ok(bytes) if String::from_utf8_lossy(&bytes).contains(MARK) => Ok(()),
        Ok(_) => Err(io::Error::other("this command did not write it; move it away first")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns whether the file existed.
fn remove(path: &Path) -> io::Result<bool> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn off_undoes_on_and_files_of_the_user_are_kept() {
        for system in [System::Linux, System::MacOs, System::Windows] {
            let home = tempfile::tempdir().unwrap();
            let entry = Entry::new(system, home.path(), &home.path().join("config"));
            assert!(!disable(&entry).unwrap());
            for program in ["/old/gateway", "/new/gateway"] {
                let text = entry.text(&[program.into(), "run".into()], &[]).unwrap();
                enable(&entry, &text).unwrap();
                // systemd reads the unit through the link.
                let read = entry.link.as_ref().filter(|_| cfg!(unix)).unwrap_or(&entry.file);
                assert_eq!(fs::read_to_string(read).unwrap(), text);
            }
            assert!(disable(&entry).unwrap());
            assert!(!entry.file.exists() && !entry.link.as_deref().is_some_and(Path::is_symlink));

            fs::write(&entry.file, "mine").unwrap();
            assert!(enable(&entry, MARK).is_err() && disable(&entry).is_err());
            assert_eq!(fs::read_to_string(&entry.file).unwrap(), "mine");
        }
    }
}
