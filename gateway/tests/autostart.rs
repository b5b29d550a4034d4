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

#[test]
fn the_unit_keeps_a_link_and_a_lost_proxy_is_named() {
    let home = tempfile::tempdir().unwrap();
    let link = home.path().join("gateway");
    std::os::unix::fs::symlink(PROGRAM, &link).unwrap();
    let mut command = Command::new("gateway");
    command
        .env_clear()
        .envs([("HOME", home.path()), ("PATH", home.path())])
        .env("all_proxy", "socks://proxy");
    let said = command.args(["--data-dir", "data", "autostart", "on"]).output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&said).contains("all_proxy may not be set at login"));
    let unit =
        fs::read_to_string(home.path().join(".config/systemd/user/nostr-gateway.service")).unwrap();
    assert!(unit.contains(&format!("ExecStart={link:?}")), "{unit}");
}
