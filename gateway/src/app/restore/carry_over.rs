//! Copies the state that a restore must not roll back, such as removed members, from the previous data into the
//! restored data. This happens before the gateway uses the network. `store/restore/rules.rs` declares that state.

mod access;
mod events;
mod plugins;
mod secrets;
mod sending;

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::Context;

use crate::{
    app::{Activity, GatewayCore, gateway_core::rejoin},
    config::Config,
    filesystem, gossip,
    pipeline::{SavedPrivateTopic, StoreError, TopicStore},
    protocol::{TopicName, private::epochs::Epochs},
    relay,
    store::{
        data_dir::DataDir,
        restore::{
            Aside,
            rules::{Rule, Step, TABLES},
        },
    },
};
use secrets::Secrets;

/// A file in a restored data directory, until [`carry_over`] is done. It names the folder with the previous data.
const MARKER: &str = "restored";
/// A folder that never exists.
const NO_FOLDER: &str = "no-previous-data";

/// Adds the marker to an unpacked backup. If an earlier restore is unfinished, copies that restore's marker, because
/// the folder that it names has the newest data.
pub(super) fn schedule(data_dir: &Path, unpacked: &Path, previous_folder: &str) -> io::Result<()> {
    let folder = match fs::read_to_string(data_dir.join(MARKER)) {
        Ok(earlier) if data_dir.join(&earlier).exists() => earlier,
        // Its name is still free, so this restore could move the unfinished data there.
        Ok(_) => NO_FOLDER.to_owned(),
        Err(_) => previous_folder.to_owned(),
    };
    filesystem::write(&unpacked.join(MARKER), folder.as_bytes())
}

/// Finishes a restore, if there was one. Returns the private topics that wait for a confirmation. It can be
/// repeated after a crash.
///
/// # Errors
/// When the restored data cannot be used. What cannot be read of the previous data is only logged.
pub async fn carry_over(
    config: &Config,
    data_dir: &DataDir,
) -> anyhow::Result<BTreeSet<TopicName>> {
    let marker = data_dir.path().join(MARKER);
    if !marker.try_exists()? {
        return Ok(BTreeSet::new());
    }
    let folder = data_dir.path().join(fs::read_to_string(&marker)?);
    let own_urls = relay::own_urls(&config.relay, &config.relay.listen);

    // Only events of the previous data need the plugins. On a new machine, the user first sees which programs they are.
    let activity = if folder.join("gateway.db").exists() { Activity::Full } else { Activity::Idle };
    let core = GatewayCore::start(config, data_dir, own_urls, Arc::default(), activity).await?;
    let merge = Merge { config, data_dir: data_dir.path(), folder, core: &core };
    let unconfirmed = merge.run().await;
    core.plugins.close();
    core.stop_pipeline().await;
    core.stop_store().await;
    let unconfirmed = unconfirmed.context("cannot finish the restore")?;
    fs::remove_file(&marker).and_then(|()| filesystem::flush_name(&marker))?;
    super::configuration::forget_placing(data_dir.path());
    Ok(unconfirmed)
}

/// The restored data, and the previous data.
struct Merge<'a> {
    config: &'a Config,
    data_dir: &'a Path,
    /// The previous data. It does not exist after a restore into an empty directory.
    folder: PathBuf,
    core: &'a GatewayCore,
}

impl Merge<'_> {
    async fn run(&self) -> anyhow::Result<BTreeSet<TopicName>> {
        let store = &self.core.store;
        // An entry that the previous database lacks counts as removed only if that database is a later state of the
        // backup's. Any other database may never have had the entry.
        let in_backup = store.access_versions().await?;
        let previous = self.read("versions of access", Aside::access_versions);
        let is_later_state = !in_backup.is_empty()
            && previous.is_some_and(|previous| previous.is_superset(&in_backup));
        let previous_topics =
            self.read("private topics", Aside::private_topics).unwrap_or_default();
        let private_ids = self.read("private ids", Aside::private_ids);

        self.keep_reserved_names().await?;

        let mut unconfirmed = BTreeSet::new();
        let topics = Arc::new(store.joined_topics());
        if let Some(secrets) = Secrets::open(self).await? {
            if is_later_state {
                secrets.keep_inboxes().await?;
            }
            let previous = gossip::PreviousTopics {
                topics: &previous_topics,
                secrets: secrets.previous,
                is_later_state,
                knows_ids: private_ids.is_some(),
            };
            unconfirmed = gossip::after_restore(topics.clone(), secrets.restored, previous).await?;
        }
        if is_later_state {
            leave_names_made_private(&*topics, &previous_topics).await?;
        }
        // `joined` has the public topics. `keep_left_topics` reads it, and saves which private topics were left. So the
        // topics are loaded before and after that step.
        rejoin(self.core).await?;
        let is_public = |name: &TopicName| self.core.joined.contains(name.as_str());
        gossip::keep_left_topics(&*topics, &previous_topics, is_public).await?;
        if is_later_state {
            self.keep_public_topics(&*topics).await?;
        }
        rejoin(self.core).await?;
        let same = self.same_topics(&previous_topics, &topics.private().await?);
        self.keep_private(private_ids.unwrap_or_default(), &same).await?;

        self.keep_access(is_later_state, &same).await?;
        self.keep_banned_peers().await?;
        if is_later_state {
            self.keep_grants()?;
            self.keep_moderators().await?;
        } else {
            store.add_access_version().await?;
        }
        self.keep_files(&same).await?;

        let backup_head = self.head();
        self.keep_requests(&same).await?;
        self.keep_reviews(&same).await?;
        self.keep_sending(is_later_state, &same, backup_head).await?;
        self.copy_rows(is_later_state).await?;
        if is_later_state {
            self.record_newer_events(backup_head).await?;
        }
        Ok(unconfirmed)
    }

    /// Reads from the previous database. `None` if there is none, or it fails.
    fn read<T>(&self, what: &str, read: impl FnOnce(&Aside) -> Result<T, StoreError>) -> Option<T> {
        if !self.folder.join("gateway.db").exists() {
            return None;
        }
        let found = Aside::open(&self.folder).and_then(|aside| read(&aside));
        found
            .inspect_err(|error| {
                tracing::warn!("cannot keep the {what} of the previous data: {error}");
            })
            .ok()
    }

    /// Keeps the names private that a `[[private_topic]]` has had since the backup.
    async fn keep_reserved_names(&self) -> Result<(), StoreError> {
        let store = &self.core.store;
        let mut names = BTreeSet::from_iter(store.reserved_topics().await?);
        names.extend(self.read("reserved names", Aside::reserved_topics).unwrap_or_default());
        store.save_reserved_topics(Vec::from_iter(names)).await
    }

    /// Stays in the public topics that were joined after the backup, because they may owe events. A name that is
    /// private in the restored data stays so.
    async fn keep_public_topics(&self, topics: &dyn TopicStore) -> Result<(), StoreError> {
        let joined = topics.load().await?.into_iter().map(|topic| topic.name);
        let private = topics.private().await?.into_iter().map(|topic| topic.name);
        let taken = BTreeSet::from_iter(joined.chain(private));

        for topic in self.read("public topics", Aside::public_topics).unwrap_or_default() {
            if !taken.contains(&topic.name) {
                topics.save(topic).await?;
            }
        }
        Ok(())
    }

    /// The names that mean the same private topic in the previous and the restored data.
    fn same_topics(
        &self,
        previous: &[SavedPrivateTopic],
        restored: &[SavedPrivateTopic],
    ) -> BTreeSet<TopicName> {
        let topic = |all: &[SavedPrivateTopic], name: &TopicName| {
            all.iter().find(|saved| saved.name == *name).map(|saved| Epochs::topic_of(&saved.state))
        };
        let configured = self.config.private_topic.iter().map(|topic| &topic.name);
        let names = restored.iter().map(|saved| &saved.name).chain(configured);
        names.filter(|name| topic(previous, name) == topic(restored, name)).cloned().collect()
    }

    /// Copies the tables whose rule needs no code of its own.
    async fn copy_rows(&self, is_later_state: bool) -> Result<(), StoreError> {
        for (table, rule) in TABLES {
            let replaces_all = match rule {
                Rule::Kept(Step::Rows) if is_later_state => true,
                Rule::Merged(Step::Rows) => false,
                _ => continue,
            };
            let what = format!("table {table}");
            if let Some(rows) = self.read(&what, |aside| aside.rows(table)).flatten() {
                self.core.store.put_rows(rows, replaces_all).await?;
            }
        }
        Ok(())
    }
}

/// Leaves the backup's public topics whose names have become private since, because clients still publish under them.
async fn leave_names_made_private(
    topics: &dyn TopicStore,
    previous: &[SavedPrivateTopic],
) -> Result<(), StoreError> {
    for topic in topics.load().await? {
        if !topic.private && previous.iter().any(|private| private.name == topic.name) {
            topics.forget(topic.name).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_data_of_an_unfinished_restore_never_counts_as_previous_data() {
        let dir = tempfile::tempdir().unwrap();
        let unpacked = tempfile::tempdir().unwrap();
        let previous_for = |aside: &str| {
            schedule(dir.path(), unpacked.path(), aside).unwrap();
            fs::read_to_string(unpacked.path().join(MARKER)).unwrap()
        };
        assert_eq!(previous_for("first"), "first");

        // The first restore found no data, and the second has chosen the same name.
        fs::write(dir.path().join(MARKER), "first").unwrap();
        assert_eq!(previous_for("first"), NO_FOLDER);

        fs::create_dir(dir.path().join("first")).unwrap();
        assert_eq!(previous_for("second"), "first");
    }
}
