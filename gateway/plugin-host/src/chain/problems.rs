//! The problems of plugins, their jobs and their downloads.

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode, ProblemSource, Severity, known},
};

use super::{PluginChain, entry::ChainEntry, health::BackgroundWork};
use crate::{sanitize::one_line, summary::PluginState};

/// A single odd event can make a sound plugin fail.
const MIN_FAILURES_IN_ROW: u32 = 3;
const MAX_CAUSE_BYTES: usize = 300;

impl ProblemSource for PluginChain {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let chain = self.generation();
        let enabled = chain.entries.iter().filter(|entry| entry.is_on());
        known(enabled.flat_map(|entry| entry.problems()).collect())
    }
}

impl ChainEntry {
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
            problems.push(problem.remedy("correct its files", format!("plugin show {id}")));
        }
        let failed_download = self.failed_download();
        // The failed download is the cause then.
        if let Some(missing) = summary.passes_all.filter(|_| failed_download.is_none()) {
            let effect = format!("the plugin {id} does not do its work: {missing}");
            let problem = Problem::new(ProblemCode::PluginIneffective, id, effect);
            problems.push(
                problem.remedy("add that, or remove the plugin", format!("plugin show {id}")),
            );
        }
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
        let log = format!("plugin log {id}");
        Some(match state {
            PluginState::Broken { cause } => {
                problem(ProblemCode::PluginDown, "does not load", cause)
                    .remedy("correct that, or disable the plugin", format!("plugin show {id}"))
            }
            PluginState::Quarantined { cause, .. } => {
                problem(ProblemCode::PluginDown, "is in quarantine", cause)
                    .remedy("mend or disable the plugin; `plugin enable` tries it again", log)
            }
            _ => {
                let cause = self.health.breaker.repeated_failure(MIN_FAILURES_IN_ROW)?;
                problem(ProblemCode::PluginFailing, "keeps failing", &cause)
                    .remedy("mend or disable the plugin", log)
            }
        })
    }

    fn failed_download(&self) -> Option<Problem> {
        let id = &self.id;
        let failures = self.health.background_failures.lock();
        let (_, why) =
            failures.iter().find(|(work, _)| matches!(work, BackgroundWork::Download(_)))?;
        let effect = format!("the plugin {id} cannot update {}", one_line(why, MAX_CAUSE_BYTES));
        let problem = Problem::new(ProblemCode::DownloadFailing, id, effect).needs_network();
        Some(problem.remedy("check the URL in its settings", format!("plugin log {id}")))
    }

    fn failed_job(&self) -> Option<Problem> {
        let id = &self.id;
        let failures = self.health.background_failures.lock();
        // Names and errors of jobs can contain what an event says, so only the plugin's log has them.
        let what = failures.keys().find_map(|work| match work {
            BackgroundWork::Timer => Some("the timer"),
            BackgroundWork::Job(_) => Some("a job"),
            BackgroundWork::Download(_) => None,
        })?;
        let effect = format!("{what} of the plugin {id} fails, so its checks or its data are late");
        let problem = Problem::new(ProblemCode::JobFailing, id, effect).needs_network();
        Some(problem.remedy("see why", format!("plugin log {id}")))
    }
}
