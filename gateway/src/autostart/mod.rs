//! Starts the gateway when the user logs in.
//!
//! On each system that is one file in the user's home directory. No service manager is called, so this also
//! works over SSH, and does not disturb a gateway that is running. All functions block.

mod entry;

use std::{
    fs, io,
    path::{Path, PathBuf, absolute},
};

use directories::BaseDirs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    config::{self, Flags, Loaded, SetBy, Sources},
    filesystem::identity,
    service_manager,
    upstream::relays::proxy_environment,
};
use entry::{Entry, MARK, System};

#[derive(Debug, thiserror::Error)]
pub enum AutostartError {
    /// The gateway could not start like this.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for AutostartError {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

/// Whether the gateway of a data directory starts at login.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "AutostartState")]
pub enum State {
    Off,
    On,
    /// The entry is there, but systemd, which would read it, does not run on this machine.
    WithoutSystemd,
    /// A user has one entry, and it starts the gateway of another data directory.
    OtherGateway,
}

/// The entry of this user.
pub struct Autostart {
    pub entry: Entry,
    /// The entry is a unit, and no systemd runs. It is written all the same, for an image that is being built.
    lacks_systemd: bool,
}

impl Autostart {
    pub fn of_user() -> Result<Self, AutostartError> {
        let failed = |why: &str| AutostartError::Failed(why.to_owned());
        let system =
            System::current().ok_or_else(|| failed("autostart needs Linux, macOS or Windows"))?;
        let user = BaseDirs::new().ok_or_else(|| failed("this user has no home directory"))?;
        Ok(Self {
            entry: Entry::new(system, user.home_dir(), user.config_dir()),
            lacks_systemd: system == System::Linux && !service_manager::is_systemd_running(),
        })
    }

    pub fn state(&self, data_dir: &Path) -> State {
        let text = fs::read_to_string(&self.entry.file).unwrap_or_default();
        let data_dir = absolute(data_dir).unwrap_or_else(|_| data_dir.to_owned());

        // `systemctl --user disable` removes only the link.
        let is_enabled = self.entry.link.as_deref().is_none_or(Path::exists);
        if self.entry.starts_other(&text, &data_dir) {
            State::OtherGateway
        } else if !text.contains(MARK) || !is_enabled {
            State::Off
        } else if self.lacks_systemd {
            State::WithoutSystemd
        } else {
            State::On
        }
    }

    /// Writes the entry for a gateway with these sources. Returns what the user should know about that start.
    pub fn turn_on(&self, sources: &Sources) -> Result<Vec<String>, AutostartError> {
        // An invalid configuration would fail at login, where the error is easy to miss.
        let loaded =
            config::load(sources).map_err(|errors| AutostartError::Invalid(errors.to_string()))?;
        if loaded.data_dir_set_by == SetBy::Default
            && loaded.data_dir == Path::new(config::system::DATA_DIR)
        {
            let why = "this is the system service; to start it at boot: sudo systemctl enable --now nostr-gateway";
            return Err(AutostartError::Invalid(why.to_owned()));
        }

        let flags = words_of(&sources.flags);
        let words = command_line(sources, &loaded)?;
        let text = self.entry.text(&words, &flags).map_err(AutostartError::Invalid)?;
        enable(&self.entry, &text).map_err(|error| self.unchanged(&error))?;
        Ok(notes(sources, &loaded, &flags))
    }

    /// Returns whether there was an entry.
    pub fn turn_off(&self) -> Result<bool, AutostartError> {
        disable(&self.entry).map_err(|error| self.unchanged(&error))
    }

    fn unchanged(&self, error: &io::Error) -> AutostartError {
        AutostartError::Failed(format!("cannot change {}: {error}", self.entry.file.display()))
    }
}

/// The program with its paths. They are absolute, because the working directory at login is another one.
fn command_line(sources: &Sources, loaded: &Loaded) -> io::Result<Vec<PathBuf>> {
    let mut words =
        vec![program()?, "run".into(), "--data-dir".into(), absolute(&loaded.data_dir)?];

    // The standard file may be created or deleted later, but a named one must exist.
    let file = loaded.file.as_ref().filter(|file| sources.standard_file.as_ref() != Some(file));
    if let Some(file) = file {
        words.extend([PathBuf::from("--config"), absolute(file)?]);
    }
    Ok(words)
}

/// How the start at login may differ from what the user expects.
fn notes(sources: &Sources, loaded: &Loaded, flags: &[String]) -> Vec<String> {
    let mut notes = Vec::new();
    for name in sources.setting_variables().keys() {
        notes.push(format!(
            "{name} will not be set at login; put this setting into the configuration file"
        ));
    }
    for name in proxy_environment::names().filter(|_| loaded.config.upstream_proxy.url.is_empty()) {
        notes.push(format!(
            "{name} may not be set at login, and relays are then reached directly; set upstream_proxy.url"
        ));
    }
    if !flags.is_empty() {
        notes.push(format!(
            "it keeps the flags {}; to change them, run the gateway with others, and turn this on again",
            flags.join(" ")
        ));
    }
    notes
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
    if !real.exists() {
        return Err(io::Error::other(
            "this program was replaced or removed; restart the gateway first",
        ));
    }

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
    crate::filesystem::write(&entry.file, text.as_bytes())?;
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

    #[cfg(unix)]
    #[test]
    fn the_state_is_on_only_if_this_gateway_would_start() {
        for (lacks_systemd, enabled) in [(false, State::On), (true, State::WithoutSystemd)] {
            let home = tempfile::tempdir().unwrap();
            let entry = Entry::new(System::Linux, home.path(), &home.path().join("config"));
            let autostart = Autostart { entry, lacks_systemd };
            let entry = &autostart.entry;
            let own = Path::new("/own");
            assert_eq!(autostart.state(own), State::Off);

            let words = ["/gateway", "run", "--data-dir", "/own"].map(PathBuf::from);
            enable(entry, &entry.text(&words, &[]).unwrap()).unwrap();
            assert_eq!(autostart.state(own), enabled);
            assert_eq!(autostart.state(Path::new("/other")), State::OtherGateway);

            fs::remove_file(entry.link.as_ref().unwrap()).unwrap();
            assert_eq!(autostart.state(own), State::Off);
        }
    }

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
