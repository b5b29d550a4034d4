//! `nostr-gateway doctor`: checks what a gateway needs, and suggests how to fix problems.

mod clock;
mod disk;
mod keyring;
mod ports;
mod relay_url;

use serde_json::json;

use super::{Failure, Outcome, Output, Session};
use crate::{
    commands::{
        Command as _, lost_files,
        problem::ProblemList,
        status::{Checked, Doctor, GatewayStatus, Status, check_database},
    },
    config::{self, Loaded},
    data_dir,
    gossip::doctor::{self, CheckResult, CheckStatus, KEYRING},
};

/// The state of the gateway that is checked. Its configuration decides which servers the checks may contact.
enum Examined {
    /// Running, with its `status`.
    Running(Box<GatewayStatus>),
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
fn find(session: &Session) -> (Examined, Option<Failure>) {
    if data_dir::check(&session.data_dir).is_err() {
        // Another user could answer instead. The check of the data directory reports this.
        return (Examined::Unknown, None);
    }
    match session.ask(&Status {}) {
        Ok(status) => (Examined::Running(Box::new(status)), None),
        Err(Failure::NotRunning(_)) => (Examined::Stopped, None),
        Err(failure) => (Examined::Unknown, Some(failure)),
    }
}

pub(super) fn run(loaded: &Loaded, output: Output) -> Outcome {
    let session = Session::connect(loaded.data_dir.clone())?;
    let (examined, failure) = find(&session);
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
    let database = async {
        // A running gateway checks it itself. Root would create files beside it that the service cannot use.
        let may_open = matches!(examined, Examined::Stopped)
            && !config::system::is_foreign_to_root(&loaded.data_dir);
        let mut checks = Vec::new();
        if may_open {
            checks.push(check_database(&loaded.data_dir).await.0);
            checks.extend(lost_files::check(
                lost_files::count(&loaded.data_dir, &loaded.config.files).await,
            ));
        }
        checks
    };
    let (mut checks, secrets, database, url) = session.runtime().block_on(async {
        tokio::join!(
            network(&session, loaded, &examined),
            secrets,
            database,
            relay_url::check(loaded, &examined)
        )
    });
    if let Some(failure) = &failure {
        checks.push(CheckResult::new("gateway", CheckStatus::Failed, failure.to_string()));
    }
    checks.extend(ports::check(loaded, &examined));
    checks.extend(url);
    checks.extend(secrets);
    if !checks.iter().any(|check| check.what == KEYRING) {
        let found = "not reported by the running gateway";
        checks.push(CheckResult::new(KEYRING, CheckStatus::NotChecked, found));
    }
    checks.extend(disk::check(&loaded.data_dir));
    checks.extend(database);
    let is_running = matches!(examined, Examined::Running(_));
    // After the checks, which may have found damage. A gateway of 0.3.0 or earlier has no list.
    let list = if is_running { session.ask(&ProblemList {}).ok() } else { None };
    let problems = list.as_ref().map(|list| list.problems.as_slice()).unwrap_or_default();
    let reply = json!({ "gateway_running": is_running, "problems": problems, "checks": checks });
    output.print(reply, || match &list {
        Some(list) => format!("{}\n{}", ProblemList {}.text(list), format_checks(&checks)),
        None => format_checks(&checks),
    })?;
    let has_failed = checks.iter().any(|check| check.verdict == CheckStatus::Failed);
    if has_failed { Err(Failure::Reported(1)) } else { Ok(()) }
}

/// All checks that contact other machines.
async fn network(session: &Session, loaded: &Loaded, examined: &Examined) -> Vec<CheckResult> {
    let (mut checks, clock) = match examined {
        Examined::Running(_) => {
            let reply = session
                .send(&Doctor {}, &mut |_| Ok(()))
                .await
                .and_then(|reply| session.read(&reply));
            let (checks, servers) = match reply {
                Ok(Checked { checks, servers }) => (checks, servers),
                Err(why) => {
                    (vec![CheckResult::new("network", CheckStatus::Failed, why.to_string())], None)
                }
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
