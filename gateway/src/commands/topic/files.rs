//! The part of `topic sync` that fetches the files of a private topic, and says which still differ.

use std::time::Duration;

use nostr_gateway_files::{MissingFiles, Obstacle, TopicFiles};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::{
    commands::{CommandError, Context, execution::Steps},
    gossip::SyncProgress,
    pipeline::traits::files::MemberScope,
    plural::pluralize,
    protocol::TopicName,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A step of `topic sync`.
#[derive(Serialize, Deserialize, JsonSchema)]
pub struct SyncStep {
    #[serde(flatten)]
    pub events: SyncProgress,
    /// Files that are still to be tried, once the events are done.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files_left: Option<usize>,
}

#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ComparedFiles {
    #[serde(flatten)]
    pub here: TopicFiles,
    /// Files of this gateway's users or of removed members that no neighbor has.
    only_here: u64,
}

impl ComparedFiles {
    pub async fn run(
        gateway: &Context,
        topic: &TopicName,
        events: &SyncProgress,
        steps: &Steps<SyncStep>,
    ) -> Result<Self, CommandError> {
        let files = &gateway.running()?.files;
        files.retry(topic).await?;
        let mut reported = 0;
        while let left @ 1.. = files.retries_left(topic) {
            if left != reported {
                steps.send(SyncStep { events: events.clone(), files_left: Some(left) }).await;
                reported = left;
            }
            sleep(POLL_INTERVAL).await;
        }
        let mut only_here = 0;
        if events.compared > 0 {
            only_here = files.copies_in_topic(topic, MemberScope::Neighbors).await.only_here;
        }
        Ok(Self { here: files.in_topic(topic), only_here })
    }

    /// Whether a file is missing for another cause than a limit or an absent member.
    pub fn has_failed(&self) -> bool {
        self.here.missing.iter().any(|one| matches!(one.why, Obstacle::DiskFull | Obstacle::Failed))
    }

    /// Like `3 files are missing here: 2 …, 1 …`. Empty if all are in sync.
    pub fn differences(&self) -> Vec<String> {
        let mut texts = Vec::new();
        let total = self.here.missing.iter().map(|one| one.files).sum();
        if total > 0 {
            let at_least = if self.here.approximate { "at least " } else { "" };
            let causes = Vec::from_iter(self.here.missing.iter().map(cause)).join(", ");
            texts.push(format!("{at_least}{} missing here: {causes}", files_are(total)));
        }
        if self.only_here > 0 {
            texts.push(format!(
                "{} at no neighbor (`topic sync` there says why)",
                files_are(self.only_here)
            ));
        }
        texts
    }

    pub fn elsewhere_text(&self) -> Option<String> {
        match self.here.elsewhere {
            0 => None,
            count => Some(format!(
                "{} linked with https, and neither here nor at a member that is online",
                files_are(count)
            )),
        }
    }
}

pub(super) fn files_are(count: u64) -> String {
    pluralize(count, "file is", "files are")
}

fn cause(MissingFiles { why, files }: &MissingFiles) -> String {
    let why = match why {
        Obstacle::DiskFull => "without room on the disk",
        Obstacle::Failed => "failed in transfer",
        Obstacle::Unavailable => "at no member that is online",
        Obstacle::TooLarge => "larger than files.max_file_bytes",
        Obstacle::OverQuota => "without room in files.uploads_bytes",
        Obstacle::NoRoom => "without room in files.others_bytes",
        Obstacle::Pending => "not fetched yet",
    };
    format!("{files} {why}")
}
