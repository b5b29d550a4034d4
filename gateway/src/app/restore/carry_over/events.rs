//! Keeps through a restore: which events are private, requests to delete, held events, and the files of private topics.

use std::{collections::BTreeSet, fs, io, net::Ipv4Addr, path::Path, sync::Arc};

use futures_util::future::join_all;

use super::Merge;
use crate::{
    filesystem,
    pipeline::{
        Audience, Candidate, EventWriter, Origin, Placement, Target, traits::files::FOLDER,
    },
    protocol::{EventId, TopicName, hex, kinds},
    store::restore::{Aside, StoredRequest},
};

impl Merge<'_> {
    /// Links the files that the backup lacks, and keeps the reasons for them.
    pub(super) async fn keep_files(&self, same: &BTreeSet<TopicName>) -> anyhow::Result<()> {
        let previous = self.folder.join(FOLDER);
        let restored = self.data_dir.join(FOLDER);
        if !previous.exists() {
            return Ok(());
        }
        let rows = self.read("files", |aside| aside.files(same));
        // Without a readable database, all are linked. The gateway takes those that owners' notes name.
        let listed = rows.as_ref().map(|rows| rows.hashes());
        fs::create_dir_all(&restored)?;
        for entry in fs::read_dir(&previous).into_iter().flatten().flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            let Some(hash) = hex::decode(&name) else { continue };
            let from = entry.path();
            let to = restored.join(&name);
            if listed.as_ref().is_none_or(|listed| listed.contains(&hash))
                && !to.exists()
                && let Err(error) = fs::hard_link(&from, &to).or_else(|_| copy(&from, &to))
            {
                tracing::warn!("cannot keep the file {name} of the previous data: {error}");
            }
        }
        filesystem::flush_folder(&restored)?;
        if let Some(rows) = rows {
            self.core.store.keep_files(rows).await?;
        }
        Ok(())
    }

    /// Keeps these events private, also those that were still local when the backup was made.
    pub(super) async fn keep_private(
        &self,
        ids: Vec<(EventId, Vec<TopicName>)>,
        same: &BTreeSet<TopicName>,
    ) -> anyhow::Result<()> {
        for event in self.core.store.keep_private(ids, same).await? {
            // It may have been held or rejected there, so it enters no topic until a member delivers it.
            let target = Target::Approved(Placement::private(Vec::new()));
            let origin = Origin::unknown_client().by_operator();
            let outcome = self.core.ingest.submit(Candidate { event, origin, target }).await;
            if let Some(reason) = outcome.refusal() {
                tracing::warn!("cannot make an event of the backup private again: {reason}");
            }
        }
        Ok(())
    }

    /// Submits the requests to delete and to vanish. Of those in a budget, only the ones with a target here.
    pub(super) async fn keep_requests(&self, same: &BTreeSet<TopicName>) -> anyhow::Result<()> {
        let mut cursor = 0;
        while let Some(page) =
            self.read("deletions", |aside| aside.requests(cursor)).filter(|page| !page.is_empty())
        {
            let mut submitted = Vec::new();
            for StoredRequest { row, event, placement, is_kept } in page {
                cursor = row;
                let related = self.core.store.related(&event, &Origin::Import)?;
                if !is_kept && (related.present.is_some() || related.obsoleted.is_empty()) {
                    continue;
                }
                let Placement { audience, topics, .. } = self.in_present_topics(placement, same);
                let target = match audience {
                    _ if let Some(confined) = Target::of_confined_request(audience) => confined,
                    Audience::Public => Target::Restored(topics),
                    Audience::Local(_) => Target::FETCHED,
                    _ => Target::Marked(Placement::private(topics)),
                };
                // Only a client can ask this one relay.
                let origin = if event.kind == kinds::VANISH && !event.asks_all_relays_to_vanish() {
                    Origin::Client {
                        connection: 0,
                        address: Ipv4Addr::LOCALHOST.into(),
                        viewer: Arc::default(),
                    }
                } else {
                    Origin::Import
                };
                submitted.push(self.core.ingest.submit(Candidate { event, origin, target }));
            }
            let outcomes = join_all(submitted).await;
            if let Some(failed) = outcomes.iter().find(|outcome| !outcome.is_settled()) {
                tracing::warn!("cannot keep a deletion of the previous data: {}", failed.ok().1);
            }
        }
        Ok(())
    }

    /// Adds the events that wait for a review or a job.
    pub(super) async fn keep_reviews(&self, same: &BTreeSet<TopicName>) -> anyhow::Result<()> {
        let mut reviews = self.read("review queue", Aside::reviews).unwrap_or_default();
        for review in &mut reviews {
            review.placement = self.in_present_topics(review.placement.clone(), same);
        }
        Ok(self.core.store.keep_reviews(reviews).await?)
    }

    /// Drops the topics that are not joined now, or whose names mean other topics.
    pub(super) fn in_present_topics(
        &self,
        mut placement: Placement,
        same: &BTreeSet<TopicName>,
    ) -> Placement {
        let is_public = placement.audience == Audience::Public;
        placement.topics.retain(|topic| {
            same.contains(topic) || is_public && self.core.joined.contains(topic.as_str())
        });
        if placement.audience == Audience::Private && placement.topics.is_empty() {
            placement.audience = Audience::Isolated;
        }
        placement
    }
}

/// For a folder on another disk, or a file system without links.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    filesystem::replace(to, |temporary| {
        let mut file = fs::File::create(temporary)?;
        io::copy(&mut fs::File::open(from)?, &mut file)?;
        Ok(file)
    })
}
