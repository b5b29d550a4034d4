//! Keeps what only moves forward from the data that a restore has set aside, before the gateway uses the network.

use std::{collections::BTreeSet, fs, io, net::Ipv4Addr, path::Path, sync::Arc};

use anyhow::Context;
use futures_util::future::join_all;

use crate::{
    app::{GatewayCore, offline::rejoin},
    config::Config,
    files, gossip,
    pipeline::{
        Audience, Candidate, EventWriter, Origin, Placement, SavedPrivateTopic, StoreError, Target,
        TopicStore,
        moderation::{Change, RuleList},
    },
    protocol::{PublicKey, TopicName, kinds, private::epochs::Epochs},
    relay, secrets,
    store::{backup::Aside, data_dir::DataDir},
};
use crate::{
    pipeline::files::{FOLDER, FileChange, FileStore},
    protocol::hex,
};

/// A file in a restored data directory, until this is done. It names the folder with the previous data.
const MARKER: &str = "restored";

/// Adds the marker to an unpacked backup. If an earlier restore is unfinished, its folder has the newest data.
pub(super) fn schedule(data_dir: &Path, unpacked: &Path, aside: &str) -> io::Result<()> {
    files::write(
        &unpacked.join(MARKER),
        &fs::read(data_dir.join(MARKER)).unwrap_or_else(|_| aside.into()),
    )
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
    let core = GatewayCore::start(
        config,
        data_dir,
        relay::own_urls(&config.relay, &config.relay.listen),
        Arc::default(),
    )
    .await?;
    let unconfirmed = merge(config, data_dir.path(), &folder, &core).await;
    core.plugins.close();
    core.stop_pipeline().await;
    core.stop_store().await;
    let unconfirmed = unconfirmed.context("cannot finish the restore")?;
    fs::remove_file(&marker).and_then(|()| files::flush_name(&marker))?;
    Ok(unconfirmed)
}

fn read<T>(
    folder: &Path,
    what: &str,
    read: impl FnOnce(&Aside) -> Result<T, StoreError>,
) -> Option<T> {
    let found = folder.join("gateway.db").exists().then(|| read(&Aside::open(folder)?))?;
    found
        .inspect_err(|error| tracing::warn!("cannot keep the {what} of the previous data: {error}"))
        .ok()
}

/// Links the uploads that are newer than the backup. Their notes return from members, which may lack the files.
async fn keep_uploads(folder: &Path, data_dir: &Path, core: &GatewayCore) -> anyhow::Result<()> {
    let (old, new) = (folder.join(FOLDER), data_dir.join(FOLDER));
    for upload in
        old.exists().then(|| read(folder, "uploads", Aside::uploads)).flatten().unwrap_or_default()
    {
        let name = hex::encode(&upload.hash);
        if !new.join(&name).exists() {
            core.store.change_files(FileChange::Uploaded(upload)).await?;
            if let Err(error) = fs::create_dir_all(&new)
                .and_then(|()| fs::hard_link(old.join(&name), new.join(&name)))
            {
                tracing::warn!("cannot keep the upload {name} of the previous data: {error}");
            }
        }
    }
    Ok(())
}

/// Removes the guests and sites that were revoked after the backup, and the guests for which that is unknown.
async fn keep_revocations(
    folder: &Path,
    core: &GatewayCore,
    same: &BTreeSet<TopicName>,
) -> anyhow::Result<()> {
    let allowed = read(folder, "guests and sites", Aside::sites);
    for (topic, site) in core.store.sites().await? {
        let stays = match allowed.as_ref().filter(|_| same.contains(&topic)) {
            Some(allowed) => allowed.contains(&(topic.to_string(), site.clone())),
            None if PublicKey::from_text(&site).is_some() => {
                tracing::warn!(
                    "revoked the guest {site} of the topic {topic}, because the backup may be outdated; \
                     `nostr-gateway topic allow` admits it again"
                );
                false
            }
            None => true,
        };
        if !stays {
            core.store.save_site(topic, site, false).await?;
        }
    }
    Ok(())
}

async fn merge(
    config: &Config,
    data_dir: &Path,
    folder: &Path,
    core: &GatewayCore,
) -> anyhow::Result<BTreeSet<TopicName>> {
    let (store, mut unconfirmed) = (Arc::new(core.store.joined_topics()), BTreeSet::new());
    let old = read(folder, "private topics", Aside::private_topics).unwrap_or_default();
    let keys = read(folder, "private ids", Aside::private_keys);
    let has_secrets = |folder: &Path| {
        ["secrets.age", "keyring.json"].iter().any(|name| folder.join(name).exists())
    };
    if has_secrets(data_dir) {
        let own = secrets::open(&config.secrets, data_dir).await?;
        let aside = if has_secrets(folder) {
            secrets::open(&config.secrets, folder).await.ok()
        } else {
            None
        };
        unconfirmed =
            gossip::after_restore(store.clone(), own, &old, aside, keys.is_some()).await?;
    }
    rejoin(core).await?;
    let new = store.private().await?;
    let topic = |all: &[SavedPrivateTopic], name: &TopicName| {
        all.iter().find(|saved| saved.name == *name).map(|saved| Epochs::topic_of(&saved.state))
    };
    let names = new
        .iter()
        .map(|saved| &saved.name)
        .chain(config.private_topic.iter().map(|topic| &topic.name));
    let same =
        BTreeSet::from_iter(names.filter(|name| topic(&old, name) == topic(&new, name)).cloned());
    // A new identity has left the topics, but a later restore needs their exclusions.
    for saved in old.iter().filter(|old| same.contains(&old.name)) {
        if new.iter().any(|new| new.is_left && new.name == saved.name) {
            store.save_private(SavedPrivateTopic { is_left: true, ..saved.clone() }).await?;
        }
    }
    core.store.keep_private(keys.unwrap_or_default(), &same).await?;

    keep_uploads(folder, data_dir, core).await?;
    keep_revocations(folder, core, &same).await?;
    let banned = read(folder, "banned peers", Aside::banned_peers).into_iter().flatten();
    core.moderation
        .change(Change {
            put: banned.map(|(peer, why)| (RuleList::BannedPeers, peer, why)).collect(),
            take: Vec::new(),
        })
        .await?;
    apply_requests(folder, core, &same).await?;
    Ok(unconfirmed)
}

/// Submits the requests to delete and to vanish. Of those in a budget, only the ones with a target here.
async fn apply_requests(
    folder: &Path,
    core: &GatewayCore,
    same: &BTreeSet<TopicName>,
) -> anyhow::Result<()> {
    let mut cursor = 0;
    while let Some(page) =
        read(folder, "deletions", |aside| aside.requests(cursor)).filter(|page| !page.is_empty())
    {
        let mut submitted = Vec::new();
        for (row, event, Placement { audience, mut topics, .. }, is_kept) in page {
            cursor = row;
            let related = core.store.related(&event, &Origin::Import)?;
            if !is_kept && (related.present.is_some() || related.obsoleted.is_empty()) {
                continue;
            }
            topics.retain(|topic| {
                same.contains(topic)
                    || audience == Audience::Public && core.joined.contains(topic.as_str())
            });
            let target = match audience {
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
            submitted.push(core.ingest.submit(Candidate { event, origin, target }));
        }
        if let Some(failed) = join_all(submitted).await.iter().find(|outcome| !outcome.is_settled())
        {
            tracing::warn!("cannot keep a deletion of the previous data: {}", failed.ok().1);
        }
    }
    Ok(())
}
