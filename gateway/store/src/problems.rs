//! The problems of the database, the disk, and the queues of held events.

use std::collections::BTreeMap;

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    EventWriter, StoreError,
    budget::DiskPressure,
    problems::{Problem, ProblemCode, ProblemSource, Resolution, argument},
};
use nostr_gateway_sys::plural::pluralize;

use crate::{
    Store,
    waiting::{Downtimes, Wait, review_queue::QueueUse},
    write::{outage::OutageKind, wal_sync::NEEDS_RESTART},
};

const MAX_REVIEW_WAIT_S: u64 = 86_400;
/// Longer than a job needs to get over a short outage of its server.
const MAX_JOB_WAIT_S: u64 = 3_600;

fn needs_space(code: ProblemCode, effect: &str) -> Problem {
    Problem::new(code, "", effect)
        .remedy("free disk space, or see what limits would remove", "retention --dry-run")
}

fn store_failing(effect: &str) -> Problem {
    Problem::new(ProblemCode::StoreFailing, "", effect)
        .remedy("see the log, and check the disk", "doctor")
}

impl ProblemSource for Store {
    fn outage(&self) -> Option<Problem> {
        if !self.writes.is_open() {
            return Some(store_failing("the store is closed: events cannot be stored"));
        }
        if self.memory.damage.is_found() {
            let problem = Problem::new(ProblemCode::DatabaseDamaged, "", "the database is damaged");
            return Some(problem.remedy("stop the gateway, and restore a backup or run", "repair"));
        }
        if self.on_disk.needs_restart() {
            let problem = Problem::new(ProblemCode::StoreFailing, "", NEEDS_RESTART);
            return Some(problem.remedy("check the disk, restart the gateway, and run", "doctor"));
        }
        Some(match self.failing.cause()? {
            OutageKind::DiskFull => needs_space(
                ProblemCode::DiskFull,
                "the disk is full: events cannot be stored until there is room",
            ),
            OutageKind::Failure => store_failing("the last commit failed: events cannot be stored"),
        })
    }

    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        async {
            let mut problems = Vec::new();
            let is_low = self.budgets().disk_pressure() != DiskPressure::None;
            if is_low && !self.failing.is_disk_full() {
                let effect =
                    "the disk is nearly full; events of peers, caches and web pages are refused";
                problems.push(needs_space(ProblemCode::DiskLow, effect));
            }
            problems.extend(self.size_limit_problem().await?);
            problems.extend(self.removed_unsent_problems().await?);
            let downtimes = self.downtimes().await?;
            for queue in self.queue_use().await? {
                if queue.is_full {
                    problems.push(queue_full(&queue));
                }
                let waited_s = downtimes.running_since(queue.oldest);
                if queue.is_for_jobs && waited_s > MAX_JOB_WAIT_S {
                    problems.extend(self.slow_jobs(&downtimes).await?);
                } else if !queue.is_for_jobs && waited_s > MAX_REVIEW_WAIT_S {
                    problems.push(review_waiting(&queue));
                }
            }
            Ok(problems)
        }
        .boxed()
    }

    fn resolve<'a>(
        &'a self,
        problem: &'a Problem,
        resolution: Resolution,
    ) -> BoxFuture<'a, Result<bool, StoreError>> {
        async move {
            match (problem.code, resolution) {
                (ProblemCode::SizeLimitReached, Resolution::Dismiss) => {
                    self.accept_size_limit().await?
                }
                (ProblemCode::UnsentRemoved, Resolution::Dismiss) => {
                    self.dismiss_removed_unsent(problem.subject.clone()).await?;
                }
                _ => return Ok(false),
            }
            Ok(true)
        }
        .boxed()
    }
}

fn queue_full(queue: &QueueUse) -> Problem {
    if queue.is_for_jobs {
        let effect = format!(
            "{} events wait for the jobs of plugins, so further ones from the busiest sources are refused",
            queue.events
        );
        Problem::new(ProblemCode::QueueFull, "jobs", effect)
            .remedy("mend or disable the plugin that they wait for", "waiting")
    } else {
        let effect = format!(
            "{} events wait for your review, so further ones that plugins hold are refused",
            queue.events
        );
        Problem::new(ProblemCode::QueueFull, "review", effect)
            .remedy("approve or reject them", "review list")
    }
}

fn review_waiting(queue: &QueueUse) -> Problem {
    let events = pluralize(queue.events, "event waits", "events wait");
    let effect = format!("{events} for your review, the oldest for more than a day");
    Problem::new(ProblemCode::ReviewWaiting, "", effect)
        .since(queue.oldest)
        .remedy("approve or reject them", "review list")
}

impl Store {
    /// One problem for each plugin whose jobs have let events wait too long.
    async fn slow_jobs(&self, downtimes: &Downtimes) -> Result<Vec<Problem>, StoreError> {
        let mut times_by_plugin = BTreeMap::<String, Vec<u64>>::new();
        for event in self.waiting_events(None).await? {
            if let Wait::Job { plugin } = event.wait
                && downtimes.running_since(event.since) > MAX_JOB_WAIT_S
            {
                times_by_plugin.entry(plugin).or_default().push(event.since);
            }
        }
        let problem = |(plugin, times): (String, Vec<u64>)| {
            let events = pluralize(times.len() as u64, "event has", "events have");
            let effect = format!(
                "{events} waited more than an hour for a check by the plugin {plugin}; after a day, \
                 a waiting event is rejected"
            );
            Problem::new(ProblemCode::JobWaiting, &plugin, effect).since(times[0]).remedy(
                "see why the check does not end",
                format!("plugin log {}", argument(&plugin)),
            )
        };
        Ok(times_by_plugin.into_iter().map(problem).collect())
    }

    /// Records that the operator has dismissed what a problem has reported up to this time.
    pub async fn save_dismissal(&self, problem: &Problem, until: u64) -> Result<(), StoreError> {
        let name = dismissal_name(problem.code, &problem.subject);
        let sql = "REPLACE INTO state (name, value) VALUES (?1, ?2)";
        let saved =
            self.change(move |connection| connection.execute(sql, (&name, until.cast_signed())));
        saved.await.map(drop)
    }

    /// The time that [`Self::save_dismissal`] has saved.
    pub async fn dismissed_until(
        &self,
        code: ProblemCode,
        subject: &str,
    ) -> Result<Option<u64>, StoreError> {
        let sql = "SELECT value FROM state WHERE name = ?1";
        let mut times = self.select(sql, [dismissal_name(code, subject)], |row| row.get(0)).await?;
        Ok(times.pop().map(i64::cast_unsigned))
    }
}

fn dismissal_name(code: ProblemCode, subject: &str) -> String {
    format!("dismissed/{}/{subject}", code.name())
}
