//! `autostart` as a command, in a home directory of the test.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "test code fails loudly")]

use std::{fs, process::Command};

const PROGRAM: &str = env!("CARGO_BIN_EXE_nostr-gateway");

#[test]
fn the_unit_has_absolute_paths_and_needs_a_valid_configuration() {
    let dir = tempfile::tempdir().unwrap();
    let home = fs::canonicalize(dir.path()).unwrap();
    let autostart = |word| {
        let mut command = Command::new(PROGRAM);
        command.env_clear().env("HOME", &home).current_dir(&home);
        command.args(["--config", "my.toml", "--data-dir", "my data", "autostart", word]);
        command.output().unwrap().status.success()
    };
    let unit = home.join(".config/systemd/user/default.target.wants/nostr-gateway.service");

    fs::write(home.join("my.toml"), "[relay").unwrap();
    assert!(!autostart("on") && !unit.exists());

    fs::write(home.join("my.toml"), "").unwrap();
    assert!(autostart("on"));
    let (text, home) = (fs::read_to_string(&unit).unwrap(), home.display());
    let arguments = format!(r#" "run" "--data-dir" "{home}/my data" "--config" "{home}/my.toml""#);
    let start = text.lines().find(|line| line.starts_with("ExecStart=\"/")).unwrap();
    assert!(start.ends_with(&arguments), "{start}");

    assert!(autostart("off") && !unit.is_symlink());
}
