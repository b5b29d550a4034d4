//! Commands on the stored data: import, export, scan, share, delete, sync, backup, reviews, bans and refusals. They
//! work in the running gateway and, without one, directly on a data directory.

mod backup;
mod delete;
mod export;
mod import;
mod marks;
mod matches;
mod refused;
mod review;
mod rules;
mod share;
mod sync;
mod wait_for_index;

use std::{path::PathBuf, sync::Arc};

use futures_util::{StreamExt, stream::BoxStream};
use nostr_sdk::Keys;
use serde_json::json;

use super::gateway_core::GatewayCore;
use crate::{
    admin::api::{Actor, Command, CommandError, CommandErrorKind, Line, Lines, Reply},
    audit::Audit,
    pipeline::{Ingest, JoinedTopics, Moderation, PrivateTopics, Scope, SecretStore},
    protocol::{EventId, Filter, TopicName},
    relay::Moderator,
    store::{Store, refusals::RefusalLog},
    upstream::{self, EgressPolicy, RelayClientOptions, one_time_sync::SyncRequest},
};
use marks::Marks;
use matches::MatchPager;

/// Runs the commands.
pub(super) struct DataCommands {
    pub store: Arc<Store>,
    pub refusals: Arc<RefusalLog>,
    pub audit: Audit,
    pub data_dir: PathBuf,
    /// Absent when a command needs only the store.
    pub ingest_access: Option<IngestAccess>,
}

/// The ingest pipeline and what else import, sync and bans need.
pub(super) struct IngestAccess {
    pub ingest: Ingest,
    pub moderator: Arc<Moderator>,
    pub joined: JoinedTopics,
    pub private: PrivateTopics,
    pub client_options: RelayClientOptions,
    pub egress: Arc<EgressPolicy>,
    /// Contain the gateway's key. Opened only when it is needed.
    pub secrets: Option<Arc<dyn SecretStore>>,
}

impl DataCommands {
    pub fn new(
        local: &GatewayCore,
        data_dir: PathBuf,
        secrets: Option<Arc<dyn SecretStore>>,
        moderator: Arc<Moderator>,
    ) -> Self {
        let GatewayCore {
            ingest,
            joined,
            private,
            client_options,
            egress,
            store,
            refusals,
            audit,
            ..
        } = local.clone();
        let ingest_access =
            IngestAccess { ingest, moderator, joined, private, client_options, egress, secrets };
        Self { store, refusals, audit, data_dir, ingest_access: Some(ingest_access) }
    }

    /// Runs a command.
    ///
    /// # Errors
    /// With the reason when it fails or needs a running gateway.
    pub async fn execute(&self, actor: Actor, command: Command) -> Result<Reply, CommandError> {
        match command {
            Command::Import { events: Lines(events), first, topics } => {
                let ingest_access = self.ingest_access.as_ref().ok_or_else(only_running)?;
                for name in topics.iter().flatten() {
                    ingest_access.check(name)?;
                }
                let imported =
                    import::import(ingest_access, &self.marks().await?, &events, first, topics)
                        .await;
                Ok(Reply::Done(json!(imported)))
            }
            Command::Share { id, topic } => {
                let ingest_access = self.ingest_access.as_ref().ok_or_else(only_running)?;
                share::share(&self.store, ingest_access, event_id(&id)?, topic)
                    .await
                    .map(Reply::Done)
            }
            Command::Export { filter, topic } => {
                self.check(topic.as_ref()).await?;
                let filter = filter.as_deref().map(read).transpose()?;
                export::export(self.store.clone(), self.marks().await?, filter, topic)
                    .map(Reply::Lines)
            }
            Command::Scan { filter, topic, count } => {
                let matches = self.matches(&filter, topic).await?;
                let indexed =
                    wait_for_index::wait_until_indexed(self.store.clone(), matches.is_search())?;
                let lines =
                    if count { matches.counted() } else { matches.lines(self.marks().await?) };
                let all = indexed.chain(lines).scan(false, |is_over, line| {
                    let line = (!*is_over).then_some(line);
                    *is_over = matches!(line, Some(Line::Refused(_)));
                    std::future::ready(line)
                });
                Ok(Reply::Lines(all.boxed()))
            }
            Command::Delete { filter, topic } => {
                let matches = self.matches(&filter, topic).await?;
                let lines = delete::delete(self.store.clone(), matches)?;
                Ok(Reply::Lines(lines))
            }
            Command::Sync { url, down, up, filter, topic, dry_run, auth, local } => {
                let ingest_access = self.ingest_access.as_ref().ok_or_else(only_running)?;
                if let Some(name) = &topic {
                    ingest_access.check(name)?;
                    if up && ingest_access.private.contains(name) {
                        let why = "private topics are never sent to relays; use --direction down";
                        return Err(CommandError::new(CommandErrorKind::Refused, why));
                    }
                }
                let filter = filter.as_deref().map(read).transpose()?.unwrap_or_default();
                let url = sync::address(&url.0)?;
                let wanted = SyncRequest { url, down, up, filter, topic, dry_run, local };
                let key = if auth { Some(ingest_access.key().await?) } else { None };
                sync::sync(ingest_access, key, self.store.clone(), wanted).map(Reply::Lines)
            }
            Command::ReviewList => review::list(&self.store).await,
            Command::ReviewDecide { id, approve } => {
                let ingest = &self.ingest_access.as_ref().ok_or_else(only_running)?.ingest;
                review::decide(&self.store, ingest, &id, approve).await
            }
            Command::Refused(query) => {
                refused::find(self.refusals.clone(), query).await.map(Reply::Done)
            }
            Command::Ban(request) => {
                rules::ban(self.moderator()?, self.store.owners(), actor, request)
                    .await
                    .map(Reply::Done)
            }
            Command::Unban(request) => {
                rules::unban(self.moderator()?, actor, request).await.map(Reply::Done)
            }
            Command::Allow(request) => {
                rules::allow(self.moderator()?, actor, request).await.map(Reply::Done)
            }
            Command::Unallow(request) => {
                rules::unallow(self.moderator()?, actor, request).await.map(Reply::Done)
            }
            Command::Banned => {
                let rules = match &self.ingest_access {
                    Some(access) => access.moderator.moderation.rules(),
                    None => Moderation::load(Box::new(self.store.moderation()))
                        .await
                        .map_err(|error| CommandError::new(CommandErrorKind::Failed, error))?
                        .rules(),
                };
                Ok(Reply::Done(rules::list(&rules)))
            }
            Command::Backup { file, with_key } => Ok(Reply::Lines(self.backup(file, with_key))),
            _ => Err(only_running()),
        }
    }

    async fn marks(&self) -> Result<Marks, CommandError> {
        Marks::load(&self.data_dir, self.store.has_private_events())
            .await
            .map_err(|error| CommandError::new(CommandErrorKind::Failed, error))
    }

    fn moderator(&self) -> Result<&Moderator, CommandError> {
        Ok(&self.ingest_access.as_ref().ok_or_else(only_running)?.moderator)
    }

    fn backup(&self, file: PathBuf, with_key: bool) -> BoxStream<'static, Line> {
        backup::backup(self.data_dir.clone(), file, with_key)
    }

    async fn matches(
        &self,
        filter: &str,
        topic: Option<TopicName>,
    ) -> Result<MatchPager, CommandError> {
        self.check(topic.as_ref()).await?;
        let scope = topic.map_or(Scope::All, Scope::Topic);
        Ok(MatchPager::new(self.store.clone(), read(filter)?, scope))
    }

    /// Fails when no stored event was ever in the topic.
    async fn check(&self, topic: Option<&TopicName>) -> Result<(), CommandError> {
        let Some(name) = topic else { return Ok(()) };
        match self.store.has_topic(name.clone()).await {
            Ok(true) => Ok(()),
            Ok(false) => {
                let why = format!("no stored event was ever in the topic {:?}", name.as_str());
                Err(CommandError::new(CommandErrorKind::Unknown, why))
            }
            Err(error) => Err(CommandError::new(CommandErrorKind::Failed, error)),
        }
    }
}

impl IngestAccess {
    /// The key with which the gateway authenticates to relays.
    async fn key(&self) -> Result<Arc<Keys>, CommandError> {
        let secrets = self.secrets.as_ref().ok_or_else(only_running)?;
        let key = upstream::own_key(&**secrets).await;
        key.map_err(|error| {
            CommandError::new(CommandErrorKind::Failed, format!("no key (--auth): {error}"))
        })
    }

    fn check(&self, name: &TopicName) -> Result<(), CommandError> {
        if self.joined.contains(name.as_str()) || self.private.contains(name) {
            return Ok(());
        }
        let why = format!("the topic {:?} is not joined", name.as_str());
        Err(CommandError::new(CommandErrorKind::Unknown, why))
    }
}

fn read(filter: &str) -> Result<Filter, CommandError> {
    Filter::from_text(filter).map_err(|error| {
        CommandError::new(CommandErrorKind::InvalidArgument, format!("the filter: {error}"))
    })
}

fn event_id(text: &str) -> Result<EventId, CommandError> {
    let why = "not an event id; write 64 hex digits, note1… or nevent1…";
    EventId::from_text(text)
        .ok_or_else(|| CommandError::new(CommandErrorKind::InvalidArgument, why))
}

fn only_running() -> CommandError {
    CommandError::new(CommandErrorKind::Refused, "this command needs a running gateway")
}
