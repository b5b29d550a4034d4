//! The problems of files: own ones that are missing or exceed their limit, and orphans that are short of space.

use std::collections::BTreeMap;

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode, ProblemSource, Resolution, Severity, argument},
    traits::files::FileChange,
};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::plural::pluralize;

use crate::{Files, catalog::Totals, wanted::Obstacle};

fn files(count: u64) -> String {
    pluralize(count, "file", "files")
}

impl ProblemSource for Files {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        async {
            drop(self.settle().await?);
            let mut problems = self.problems_of_own_files();
            problems.extend(self.problem_of_orphans().await?);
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
            if problem.code != ProblemCode::FilesOrphaned || resolution != Resolution::Dismiss {
                return Ok(false);
            }
            let count = self.catalog.lock().totals().orphans.files;
            self.services.store.change_files(vec![FileChange::DismissedOrphans(count)]).await?;
            Ok(true)
        }
        .boxed()
    }
}

impl Files {
    fn problems_of_own_files(&self) -> Vec<Problem> {
        let catalog = self.catalog.lock();
        let mut missing = BTreeMap::<&TopicName, u64>::new();
        let mut has_unfetched = false;
        for (hash, entry) in catalog.missing().take_while(|(_, entry)| entry.reason().is_own()) {
            for place in &entry.verdict.places {
                match catalog.obstacle(hash, place) {
                    _ if !self.services.private.is_joined(&place.topic) => {}
                    None | Some(Obstacle::Pending | Obstacle::NoRoom) => {}
                    // A note can name any hash, so only a file that was here is known to exist.
                    Some(Obstacle::Unavailable) if !place.has_entered => {}
                    Some(Obstacle::OverQuota) => has_unfetched = true,
                    Some(_) => *missing.entry(&place.topic).or_default() += 1,
                }
            }
        }
        let mut problems = Vec::from_iter(missing.into_iter().map(|(topic, count)| {
            let effect = format!(
                "this gateway lacks {} of its own users, and cannot fetch any",
                files(count)
            );
            Problem::new(ProblemCode::FilesMissing, topic.as_str(), effect).remedy(
                "upload the originals again, or try all members and see the cause",
                format!("topic sync {}", argument(topic.as_str())),
            )
        }));
        let used = catalog.totals().own.cost;
        if used > self.config.uploads_bytes || has_unfetched {
            let effect = "the files of this gateway's users need more than files.uploads_bytes; none is \
                          evicted, but uploads are refused";
            let enough = (2 * used).max(self.config.uploads_bytes + self.config.max_file_bytes);
            problems.push(Problem::new(ProblemCode::FilesOverQuota, "", effect).remedy(
                "delete notes with files, or raise the limit and restart",
                format!("config set files.uploads_bytes {enough}"),
            ));
        }
        problems
    }

    async fn problem_of_orphans(&self) -> Result<Option<Problem>, StoreError> {
        let Totals { others, orphans, .. } = self.catalog.lock().totals();
        let max = self.config.others_bytes;
        let is_short = others.cost + self.config.max_file_bytes > max / 5 * 4;
        if orphans.files == 0 || !is_short {
            return Ok(None);
        }
        let problem = |consequence: &str| {
            let effect = format!(
                "this gateway has {} of removed members, or without another keeper, and {consequence}",
                files(orphans.files)
            );
            let enough = 2 * (max.max(orphans.cost) + self.config.max_file_bytes);
            Problem::new(ProblemCode::FilesOrphaned, "", effect).remedy(
                "make a backup, or raise the limit and restart",
                format!("config set files.others_bytes {enough}"),
            )
        };
        if orphans.cost > max {
            let problem = problem("those beyond files.others_bytes will be evicted within a day");
            return Ok(Some(problem.severity(Severity::Serious)));
        }
        if self.services.store.dismissed_orphans().await? >= orphans.files {
            return Ok(None);
        }
        let problem =
            problem("files.others_bytes is nearly used up; newer files are evicted before these");
        Ok(Some(problem.dismissible()))
    }
}
