//! `nostr-gateway doctor`: checks what a gateway needs, and suggests how to fix problems.

mod clock;
mod disk;
mod keyring;
mod ports;

use std::{path::Path, process::ExitCode};

use serde_json::{Value, json};

use super::{Output, control, print};
use crate::{
    admin::api::Command,
    config::Loaded,
    data_dir,
    gossip::doctor::{self, CheckResult, CheckStatus, KEYRING},
    tasks,
};

/// The state of the gateway that is checked. Its configuration decides which servers the checks may contact.
enum Examined {
    /// Running, with its `status`.
    Running(Value),
    /// Not running. The next start will use the configuration that was read here.
    Stopped,
    /// Does not answer, so its configuration is unknown.
    Unknown,
}

impl Examined {
    /// The result of a check that needs the configuration.
    fn unknown(what: &str) -> CheckResult {
        let found = "the configuration of the gateway in this data directory is not known";
        CheckResult::new(what, CheckStatus::NotChecked, found)
    }
}

/// Finds the gateway of a data directory, and why it cannot be reached.
fn find(data_dir: &Path) -> (Examined, Option<control::ControlError>) {
    if data_dir::check(data_dir).is_err() {
        // Another user could answer instead. The check of the data directory reports this.
        return (Examined::Unknown, None);
    }
    match control::ask(data_dir, &Command::Status, drop) {
        Ok(status) => (Examined::Running(status), None),
        Err(control::ControlError::NotRunning(_)) => (Examined::Stopped, None),
        // There is no control socket on this system.
        Err(_) if cfg!(not(unix)) && !control::is_held(data_dir) => (Examined::Stopped, None),
        Err(failure) => (Examined::Unknown, Some(failure)),
    }
}

pub(super) fn run(loaded: &Loaded, output: Output) -> ExitCode {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("cannot start: {error}");
            return ExitCode::FAILURE;
        }
    };
    let (examined, failure) = find(&loaded.data_dir);
    if !output.json {
        let state = match &examined {
            Examined::Running(_) => "using the gateway running",
            Examined::Stopped => "no gateway is running",
            Examined::Unknown => "cannot reach the gateway",
        };
        eprintln!("{} in {}; checking, up to half a minute …", state, loaded.data_dir.display());
    }
    let secrets = async {
        match &examined {
            Examined::Stopped => Some(keyring::check(loaded).await),
            Examined::Unknown => Some(Examined::unknown(KEYRING)),
            // The running gateway checks its secrets itself.
            Examined::Running(_) => None,
        }
    };
    let (mut checks, secrets) =
        runtime.block_on(async { tokio::join!(network(loaded, &examined), secrets) });
    if let Some(failure) = &failure {
        checks.push(CheckResult::new("gateway", CheckStatus::Failed, failure.to_string()));
    }
    checks.extend(ports::check(loaded, &examined));
    checks.extend(secrets);
    if !checks.iter().any(|check| check.what == KEYRING) {
        let found = "not reported by the running gateway";
        checks.push(CheckResult::new(KEYRING, CheckStatus::NotChecked, found));
    }
    checks.extend(disk::check(&loaded.data_dir));
    // Does not wait for the port mapper, which may still wait for a router.
    runtime.shutdown_background();

    let printed = if output.json {
        let is_running = matches!(examined, Examined::Running(_));
        let checks = json!({ "gateway_running": is_running, "checks": checks });
        print(&format!("{checks}\n"))
    } else {
        print(&format_checks(&checks))
    };
    let has_failed = checks.iter().any(|check| check.verdict == CheckStatus::Failed);
    if has_failed { ExitCode::FAILURE } else { printed }
}

/// All checks that contact other machines.
async fn network(loaded: &Loaded, examined: &Examined) -> Vec<CheckResult> {
    let (mut checks, clock) = match examined {
        Examined::Running(_) => {
            let (checks, servers) = match ask(loaded).await {
                Ok(answer) => answer,
                Err(why) => (vec![CheckResult::new("network", CheckStatus::Failed, why)], None),
            };
            let clock = match servers {
                Some(servers) => clock::check(&servers).await,
                None => Examined::unknown(clock::WHAT),
            };
            (checks, clock)
        }
        Examined::Stopped => {
            let config = &loaded.config;
            let servers = doctor::servers(&config.endpoint);
            tokio::join!(
                doctor::network(&config.endpoint, &config.discovery),
                clock::check(&servers)
            )
        }
        Examined::Unknown => (vec![Examined::unknown("network")], Examined::unknown(clock::WHAT)),
    };
    checks.push(clock);
    checks
}

/// Runs the checks of the running gateway. Also returns the servers that it may contact, which earlier
/// versions do not report.
async fn ask(loaded: &Loaded) -> Result<(Vec<CheckResult>, Option<Vec<String>>), String> {
    let data_dir = loaded.data_dir.clone();
    // `ask` blocks its thread.
    let answer = tasks::blocking(move || control::ask(&data_dir, &Command::Doctor, drop)).await;
    let answer = answer.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
    let checks = serde_json::from_value(answer["checks"].clone());
    let checks = checks.map_err(|error| format!("the answer is not understood: {error}"))?;
    Ok((checks, serde_json::from_value(answer["servers"].clone()).ok()))
}

fn format_checks(checks: &[CheckResult]) -> String {
    let width = checks.iter().map(|check| check.what.chars().count()).max().unwrap_or_default();
    let mut lines = String::new();
    for CheckResult { what, verdict, found, advice } in checks {
        let verdict = match verdict {
            CheckStatus::Ok => "ok",
            CheckStatus::Warning => "warning",
            CheckStatus::Failed => "failed",
            CheckStatus::NotChecked => "not checked",
        };
        lines.push_str(&format!("{verdict:<11}  {what:<width$}  {found}\n"));
        if let Some(advice) = advice {
            lines.push_str(&format!("{:<11}  {:<width$}  -> {advice}\n", "", ""));
        }
    }
    lines
}
