//! Runs commands in a home directory of their own, so that they use the standard paths.

use std::{fs, path::Path, process::Command, time::Duration};

use nostr_gateway_tests::{Child, CommandResult, Gateway};
use serde_json::Value;
use tempfile::TempDir;
use toml_edit::DocumentMut;

use crate::GATEWAY;

pub const TIMEOUT: Duration = Duration::from_secs(60);
pub const STANDARD_CONFIG: &str = ".config/nostr-gateway/config.toml";
pub const STANDARD_DATA: &str = ".local/share/nostr-gateway";

/// Keeps a gateway on this machine, even if it reads the wrong configuration file.
const OFFLINE: [(&str, &str); 4] = [
    ("NOSTR_GATEWAY_DISCOVERY__DHT", "false"),
    ("NOSTR_GATEWAY_DISCOVERY__MDNS", "false"),
    ("NOSTR_GATEWAY_ENDPOINT__IROH_RELAYS", "disabled"),
    ("NOSTR_GATEWAY_ENDPOINT__BIND", "127.0.0.1:0"),
];

/// A home directory on a machine without a keyring. It is also the working directory of commands.
pub struct Home(TempDir);

impl Home {
    pub fn create() -> Self {
        Self(TempDir::with_prefix("ngh").unwrap())
    }

    pub fn path(&self, name: &str) -> String {
        self.0.path().join(name).display().to_string()
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.path().join(name).exists()
    }

    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
    }

    /// Writes a configuration with free ports and this `relay.name`, and returns its text.
    pub fn write_config(&self, file: &str, name: &str) -> String {
        let text = format!(
            "[relay]\nname = '{name}'\nlisten = '127.0.0.1:0'\n[admin]\nlisten = '127.0.0.1:0'\n"
        );
        let file = self.0.path().join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, &text).unwrap();
        text
    }

    pub fn program(&self, arguments: &[impl AsRef<str>]) -> Command {
        let mut command = Command::new(GATEWAY.as_str());
        command.args(arguments.iter().map(AsRef::as_ref)).current_dir(self.0.path());
        command.env_clear().envs(OFFLINE).env("HOME", self.0.path()).env("PATH", "/usr/bin:/bin");
        command.env("DBUS_SESSION_BUS_ADDRESS", format!("unix:path={}", self.path("no-bus")));
        command
    }

    pub async fn try_run(&self, line: &str) -> CommandResult {
        finish(self.program(&words(line))).await
    }

    /// Runs a command that must succeed, and returns both of its outputs.
    pub async fn run(&self, line: &str) -> String {
        let result = self.try_run(line).await;
        result.assert_success();
        output(&result)
    }

    pub async fn start(&self, line: &str) -> Child {
        start(self.program(&words(line))).await
    }

    pub async fn status(&self) -> Value {
        self.try_run("status --json").await.json()
    }

    /// Returns a text setting of the standard gateway.
    pub async fn setting(&self, section: &str, key: &str) -> String {
        let shown = self.try_run("config show").await;
        shown.assert_success();
        shown.stdout.parse::<DocumentMut>().unwrap()[section][key].as_str().unwrap().to_owned()
    }

    /// Returns the copy of the configuration that a restore has left in a data directory.
    pub fn restored_config(&self, data_dir: &str) -> Option<String> {
        let mut entries = fs::read_dir(self.path(data_dir)).unwrap().map(Result::unwrap);
        let folder = entries
            .find(|entry| entry.file_name().to_string_lossy().starts_with("restored-config-"))?;
        Some(fs::read_to_string(folder.path().join("config.toml")).unwrap())
    }

    /// Backs up a gateway to the file `backup` in this directory.
    pub async fn back_up_with_key(&self, gateway: &Gateway) {
        gateway.command(&["backup", &self.path("backup"), "--with-key"]).await.assert_success();
    }

    /// Starts the standard gateway, which must have got a configuration file.
    pub async fn start_restored(&self) -> Child {
        assert!(self.has(STANDARD_CONFIG), "the restore has written no configuration");
        self.start("run").await
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

pub async fn finish(command: Command) -> CommandResult {
    let mut child = Child::spawn(format!("{:?}", command.get_args()), command);
    let code = child.exit(TIMEOUT).await.code();
    CommandResult { code, stdout: child.stdout().join("\n"), stderr: child.stderr().join("\n") }
}

pub async fn start(command: Command) -> Child {
    let child = Child::spawn("gateway", command);
    child.stdout_line(TIMEOUT, |line| line == "ready").await;
    child
}

/// Stops a gateway, and returns its log.
pub async fn stop(mut gateway: Child) -> String {
    gateway.signal("INT");
    assert!(gateway.exit(TIMEOUT).await.success());
    gateway.stderr().join("\n")
}

/// Stops a gateway, and deletes its data directory with everything beside it.
pub async fn destroy(mut gateway: Gateway) {
    gateway.interrupt().await;
    fs::remove_dir_all(gateway.data_dir().parent().unwrap()).unwrap();
}

/// Returns a value that a gateway has printed at its start.
pub fn banner(gateway: &Child, name: &str) -> String {
    let (lines, prefix) = (gateway.stdout(), format!("{name} "));
    let value = lines.iter().find_map(|line| line.trim_start().strip_prefix(&prefix));
    value.unwrap_or_else(|| panic!("no {name} in {lines:?}")).trim().to_owned()
}

pub fn output(result: &CommandResult) -> String {
    format!("{}\n{}", result.stdout, result.stderr)
}

/// Returns one field of all entries in a list of the status, sorted.
pub fn column<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    let entries = list.as_array().unwrap().iter();
    let mut values = Vec::from_iter(entries.map(|entry| entry[field].as_str().unwrap()));
    values.sort_unstable();
    values
}

pub fn toml_path(path: &Path) -> String {
    format!("'{}'", path.display())
}
