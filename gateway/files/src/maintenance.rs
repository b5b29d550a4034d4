//! Applies the rule to the files whose facts have changed, and deletes or evicts what must go.
//!
//! The folder can have files that the database does not list, as after the database was lost. Such a file is neither
//! served, counted nor deleted. It enters a topic if an owner's note names it there.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use nostr_gateway_pipeline::traits::files::{
    FileChange, FileFacts, FileHash, MemberScope, NoteState, TopicFile,
};
use nostr_gateway_sys::clock::unix_now;
use tokio::{
    sync::MutexGuard,
    time::{sleep, timeout},
};

use crate::{
    FileError, FileServices, Files,
    catalog::Entry,
    rule::{Members, Reason, Rule},
};

const PAGE: usize = 500;
const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Nothing reports the passing of time, or a change of owners or members.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// For this long, a problem announces that orphans will be evicted.
const ORPHAN_WARNING_S: u64 = 86_400;

/// The work that is left. Its lock is held while files are added to the disk or removed from it.
#[derive(Default)]
pub struct Maintenance {
    /// The rule that was applied to all files.
    applied: Option<Rule>,
    /// Files stay here until they are done, so that the work can be cancelled at any point.
    pub changed: BTreeSet<FileHash>,
    /// Since when the orphans alone exceed `files.others_bytes`.
    orphans_exceed_since: Option<u64>,
}

impl Files {
    pub(crate) fn rule(&self) -> Rule {
        let FileServices { owners, private, peers, .. } = &self.services;
        let mut members = BTreeMap::new();
        for topic in private.names().into_iter().filter(|topic| private.is_joined(topic)) {
            let others = peers.members(&topic, MemberScope::All).into_iter().collect();
            let has_removals = private.has_removed_members(&topic);
            members.insert(topic, Members { others, has_removals });
        }
        let kept_authors = self.config.keep_authors.iter().copied().collect();
        Rule { owners: owners.all(), kept_authors, members }
    }

    pub(crate) async fn maintain(&self) {
        loop {
            if let Err(error) = self.settle().await {
                tracing::warn!(%error, "cannot clean up the files of private topics");
            }
            let _ = timeout(CHECK_INTERVAL, self.services.store.has_changed_files()).await;
            sleep(BATCH_DELAY).await;
        }
    }

    /// Brings the catalog and the disk up to date. They do not change while the caller holds the result.
    pub(crate) async fn settle(&self) -> Result<MutexGuard<'_, Maintenance>, FileError> {
        let mut work = self.maintenance.lock().await;
        self.settle_locked(&mut work).await?;
        Ok(work)
    }

    /// The same, after looking at these files again.
    pub(crate) async fn settle_files(&self, hashes: &[FileHash]) -> Result<(), FileError> {
        let mut work = self.maintenance.lock().await;
        work.changed.extend(hashes);
        self.settle_locked(&mut work).await
    }

    /// The same, after looking at all files again. This also finds those that were deleted by hand.
    ///
    /// # Errors
    /// When the store or the folder cannot be read.
    pub async fn settle_all(&self) -> Result<(), FileError> {
        let mut work = self.maintenance.lock().await;
        work.applied = None;
        self.settle_locked(&mut work).await
    }

    pub(crate) async fn settle_locked(&self, work: &mut Maintenance) -> Result<(), FileError> {
        let rule = self.rule();
        work.changed.extend(self.services.store.take_changed_files());
        work.changed.extend(self.catalog.lock().due(unix_now()));
        if work.applied.as_ref() != Some(&rule) {
            self.add_all_files(&mut work.changed).await?;
            work.applied = Some(rule.clone());
        }
        let has_changes = !work.changed.is_empty();
        while !work.changed.is_empty() {
            let hashes = Vec::from_iter(work.changed.iter().take(PAGE).copied());
            self.apply(&rule, &hashes).await?;
            for hash in &hashes {
                work.changed.remove(hash);
            }
        }
        if has_changes {
            self.has_wanted.notify_one();
        }
        self.evict(work).await
    }

    async fn add_all_files(&self, hashes: &mut BTreeSet<FileHash>) -> Result<(), FileError> {
        let store = &self.services.store;
        store.complete_file_index().await?;
        self.disk.remove_old_partial().await?;
        hashes.extend(self.disk.list().await?);
        let mut page = store.files_after(None).await?;
        while let Some(&last) = page.last() {
            hashes.extend(page);
            page = store.files_after(Some(last)).await?;
        }
        Ok(())
    }

    async fn apply(&self, rule: &Rule, hashes: &[FileHash]) -> Result<(), FileError> {
        let store = &self.services.store;
        let all_facts = store.file_facts(hashes.to_vec()).await?;
        let sizes = self.disk.sizes(hashes.to_vec()).await?;
        let now = unix_now();
        let mut changes = Vec::new();
        let mut unwanted = Vec::new();
        let mut unlisted = 0;
        for ((&hash, mut facts), size) in hashes.iter().zip(all_facts).zip(sizes) {
            if size.is_some() && !is_listed(&facts) {
                self.adopt(rule, hash, &mut facts).await;
            }
            let verdict = rule.apply(&facts, now);
            let is_admitted = verdict.as_ref().is_some_and(|verdict| verdict.is_admitted);
            changes.extend(stale_rows(hash, &facts));
            if is_listed(&facts) {
                if !is_admitted {
                    unwanted.push(hash);
                    changes.push(FileChange::Dropped(hash));
                }
            } else if size.is_some() {
                // It stays, because this may be the wrong database.
                unlisted += 1;
            } else if verdict.is_none() {
                // It may have a partial download.
                unwanted.push(hash);
            }
            let size = if is_admitted { size } else { None };
            self.catalog.lock().set(hash, verdict.map(|verdict| Entry { verdict, size }));
        }
        if unlisted > 0 {
            tracing::warn!(
                files = unlisted,
                "the database does not list some files; they are neither served nor deleted"
            );
        }
        // A failure must not stop the work on other files, least of all on a full disk. The next start repeats it.
        if !unwanted.is_empty()
            && let Err(error) = self.disk.remove(unwanted).await
        {
            tracing::warn!(%error, "cannot delete a file");
        } else if !changes.is_empty()
            && let Err(error) = store.change_files(changes).await
        {
            tracing::debug!(%error, "cannot delete the rows of files");
        }
        Ok(())
    }

    async fn adopt(&self, rule: &Rule, hash: FileHash, facts: &mut FileFacts) {
        for topic in Vec::from_iter(rule.adopting_topics(facts).into_iter().cloned()) {
            let entered = FileChange::Delivered(TopicFile { topic: topic.clone(), hash }, None);
            if self.services.store.change_files(vec![entered]).await.is_ok() {
                facts.entered.push((topic, None));
            }
        }
    }

    async fn evict(&self, work: &mut Maintenance) -> Result<(), FileError> {
        loop {
            let Some((hash, reason)) = self.catalog.lock().next_to_evict() else {
                work.orphans_exceed_since = None;
                return Ok(());
            };
            if reason == Reason::Orphan {
                let since = *work.orphans_exceed_since.get_or_insert_with(unix_now);
                if unix_now() < since + ORPHAN_WARNING_S {
                    return Ok(());
                }
                tracing::warn!(
                    "evicting a file that no member is known to keep (files.others_bytes)"
                );
            }
            self.disk.remove(vec![hash]).await?;
            self.catalog.lock().evicted(hash);
        }
    }
}

/// Whether the database knows how the file came here.
fn is_listed(facts: &FileFacts) -> bool {
    !facts.uploads.is_empty() || !facts.entered.is_empty()
}

/// Deletes ended notes, and takes the file out of the topics that have no other.
fn stale_rows(hash: FileHash, FileFacts { notes, entered, .. }: &FileFacts) -> Vec<FileChange> {
    let mut changes = Vec::new();
    if notes.iter().any(|note| note.state == NoteState::Ended) {
        changes.push(FileChange::Pruned(hash));
    }
    for (topic, _) in entered {
        if notes.iter().all(|note| note.topic != *topic || note.state == NoteState::Ended) {
            changes.push(FileChange::Left(TopicFile { topic: topic.clone(), hash }));
        }
    }
    changes
}
