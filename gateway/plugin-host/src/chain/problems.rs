//! The problems of plugins, their jobs and their downloads.

use std::time::Duration;

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode, ProblemSource, Severity, argument, known},
};

use super::{PluginChain, entry::ChainEntry, health::BackgroundWork};
use crate::{sanitize::one_line, summary::PluginState};

/// A single odd event can make a sound plugin fail, so fewer failures are only a warning.
const MIN_FAILURES_IN_ROW: u32 = 3;
/// A job that events wait for runs again within ten minutes. Any other one may never run again.
const JOB_FAILURE_TTL: Duration = Duration::from_secs(15 * 60);
const MAX_CAUSE_BYTES: usize = 300;

impl ProblemSource for PluginChain {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let chain = self.generation();
        let enabled = chain.entries.iter().filter(|entry| entry.is_on());
        known(enabled.flat_map(|entry| entry.problems()).collect())
    }
}

impl ChainEntry {
    fn command(&self, verb: &str) -> String {
        format!("plugin {verb} {}", argument(&self.id))
    }

    fn problems(&self) -> Vec<Problem> {
        let id = &self.id;
        let summary = self.summary();
        let mut problems = Vec::from_iter(self.failure(&summary.state));
        if let Some(why) = &summary.update {
            let effect = format!(
                "the new version of the plugin {id} does not load, so the previous one runs until the \
                 next start: {}",
                one_line(why, MAX_CAUSE_BYTES)
            );
            let problem = Problem::new(ProblemCode::PluginUpdateRefused, id, effect);
            problems.push(problem.remedy("correct its files", self.command("show")));
        }
        let failed_download = self.failed_download();
        // The failed download is the cause then.
        if let Some(missing) = summary.passes_all
            && failed_download.is_none()
        {
            let effect = format!("the plugin {id} does not do its work: {missing}");
            let problem = Problem::new(ProblemCode::PluginIneffective, id, effect);
            problems.push(
                problem.remedy("set what is missing, or remove the plugin", self.command("show")),
            );
        }
        problems.extend(self.private_addresses());
        problems.extend(self.reported_problem());
        problems.extend(failed_download);
        problems.extend(self.failed_job());
        problems
    }

    /// Why it does not evaluate events, if it does not.
    fn failure(&self, state: &PluginState) -> Option<Problem> {
        let id = &self.id;
        let problem = |code, what: &str, cause: &str| {
            let cause = one_line(cause, MAX_CAUSE_BYTES);
            if self.is_dry_run() {
                let effect = format!("the plugin {id}, which is in shadow mode, {what}: {cause}");
                return Problem::new(code, id, effect).severity(Severity::Warning);
            }
            let consequence = self.world.consequence(self.on_failure);
            Problem::new(code, id, format!("the plugin {id} {what}, so {consequence}: {cause}"))
        };
        let log = self.command("log");
        Some(match state {
            PluginState::Broken { cause } => {
                problem(ProblemCode::PluginDown, "does not load", cause)
                    .remedy("correct that, or disable the plugin", self.command("show"))
            }
            PluginState::Quarantined { cause, .. } => {
                problem(ProblemCode::PluginDown, "is in quarantine", cause)
                    .remedy("mend or disable the plugin; `plugin enable` tries it again", log)
            }
            _ => {
                let (failures, cause) = self.health.breaker.failures_in_row()?;
                let failing = problem(ProblemCode::PluginFailing, "fails", &cause).remedy(
                    "mend or disable the plugin; `plugin enable` forgets the failures",
                    log,
                );
                if failures < MIN_FAILURES_IN_ROW {
                    return Some(failing.severity(Severity::Warning));
                }
                failing
            }
        })
    }

    fn private_addresses(&self) -> Option<Problem> {
        let hosts = Vec::from_iter(self.plugin()?.shared.private_hosts.lock().clone());
        let effect = format!(
            "the plugin {} may not contact {}, because that is a private address here",
            self.id,
            hosts.join(" and ")
        );
        let grant = format!("private-address:{}", hosts.first()?);
        let problem = Problem::new(ProblemCode::PrivateAddress, &self.id, effect);
        let command = format!("{} --grant {}", self.command("enable"), argument(&grant));
        Some(problem.remedy("if you control that name, allow it", command))
    }

    fn reported_problem(&self) -> Option<Problem> {
        let message = self.plugin()?.shared.problem.lock().clone()?;
        let effect =
            format!("the plugin {} reports: {}", self.id, one_line(&message, MAX_CAUSE_BYTES));
        let problem = Problem::new(ProblemCode::PluginWarning, &self.id, effect);
        Some(
            problem.remedy(
                "check its settings and the files that it downloads",
                self.command("config"),
            ),
        )
    }

    fn failed_download(&self) -> Option<Problem> {
        let id = &self.id;
        let failures = self.health.background_failures.lock();
        let (_, (why, _)) =
            failures.iter().find(|(work, _)| matches!(work, BackgroundWork::Download(_)))?;
        let effect = format!("the plugin {id} cannot update {}", one_line(why, MAX_CAUSE_BYTES));
        let problem = Problem::new(ProblemCode::DownloadFailing, id, effect).needs_network();
        Some(problem.remedy("check the URL in its settings", self.command("log")))
    }

    fn failed_job(&self) -> Option<Problem> {
        let id = &self.id;
        let failures = self.health.background_failures.lock();
        // Names and errors of jobs can contain what an event says, so only the plugin's log has them.
        let what = failures.iter().find_map(|(work, (_, failed_at))| match work {
            BackgroundWork::Timer => Some("the timer"),
            BackgroundWork::Jobs if failed_at.elapsed() < JOB_FAILURE_TTL => Some("a job"),
            BackgroundWork::Jobs | BackgroundWork::Download(_) => None,
        })?;
        let effect = format!("{what} of the plugin {id} fails, so its checks or its data are late");
        let problem = Problem::new(ProblemCode::JobFailing, id, effect).needs_network();
        Some(problem.remedy("see why", self.command("log")))
    }
}
