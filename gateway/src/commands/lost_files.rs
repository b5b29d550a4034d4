//! Notices files of this gateway's users that are gone from the disk, for `backup`, `doctor` and `can-retire`.

use std::path::Path;

use nostr_gateway_files::{config::FilesConfig, count_lost};

use super::Gateway;
use crate::{
    gossip::doctor::{CheckResult, CheckStatus},
    plural::pluralize,
    store::AbsentFiles,
    tasks,
};

const REMEDY: &str = "a running gateway fetches what other members have; upload the rest again, or take it from a backup";

/// 0 if the database cannot be read, which other checks report.
pub async fn count(data_dir: &Path, config: &FilesConfig) -> u64 {
    let data_dir = data_dir.to_owned();
    match tasks::blocking(move || AbsentFiles::find(&data_dir)).await {
        Ok(Ok(AbsentFiles { files, owners })) => count_lost(&files, owners, config),
        _ => 0,
    }
}

impl Gateway {
    /// Counts them, and makes a running gateway fetch them again.
    pub(super) async fn lost_files(&self) -> u64 {
        let lost = count(&self.data_dir, &self.files_config).await;
        if lost > 0
            && let Some(running) = &self.running
        {
            // The list of problems reports a failure.
            drop(running.files.settle_all().await);
        }
        lost
    }
}

fn finding(count: u64) -> Option<String> {
    let files =
        pluralize(count, "file of this gateway's users is", "files of this gateway's users are");
    (count > 0).then(|| format!("{files} gone from the disk"))
}

pub(super) fn warning(count: u64) -> Option<String> {
    finding(count).map(|found| format!("warning: {found}; {REMEDY}"))
}

pub fn check(count: u64) -> Option<CheckResult> {
    finding(count)
        .map(|found| CheckResult::new("files", CheckStatus::Warning, found).advise(REMEDY))
}
