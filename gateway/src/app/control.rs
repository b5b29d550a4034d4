//! Runs the commands of the control API in the running gateway.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::{
    command_audit,
    command_errors::{refusal, stream_refusal},
    data_commands::DataCommands,
    owner_commands, plugin_switch,
    reload::Reload,
    restore::RestoreService,
    sites::Sites,
};
use crate::{
    admin::api::{
        Actor, AdminKeyText, Command, CommandError, CommandErrorKind, Control, Line, NameOrInvite,
        Reply,
    },
    gossip::{
        Gossip, Joining, PeerStatus, TopicError,
        config::{DiscoveryConfig, EndpointConfig},
        doctor::{self, CheckResult, CheckStatus, KEYRING},
    },
    owners::OwnerService,
    page::{Sessions, TOKEN_LIFETIME},
    pipeline::{JoinSource, SecretStore},
    plugins::PluginChain,
    protocol::{
        Filter, TopicName, normal_url,
        private::{admin_key::AdminKey, invite::Joinable},
    },
    secrets,
    store::Store,
    tasks,
    upstream::{StreamError, Streams},
};

/// The parts of the gateway that the commands use.
pub(super) struct Commands {
    pub started: Instant,
    pub data_dir: PathBuf,
    /// The relay's URL for local clients, and its public URL, which is empty if there is none.
    pub relay: String,
    pub relay_url: String,
    pub admin: Option<String>,
    /// The URL and the sessions of the web page, unless it is off.
    pub page: Option<(String, Arc<Sessions>)>,
    pub endpoint: EndpointConfig,
    pub discovery: DiscoveryConfig,
    pub store: Arc<Store>,
    pub tools: DataCommands,
    pub sites: Sites,
    pub restores: RestoreService,
    pub owners: Arc<OwnerService>,
    pub gossip: Arc<Gossip>,
    pub streams: Arc<Streams>,
    pub reload: Arc<Reload>,
    pub plugins: Arc<PluginChain>,
    /// The problem that currently keeps the gateway from working, if there is one.
    pub health_problem: Box<dyn Fn() -> Option<&'static str> + Send + Sync>,
    pub secrets: Arc<dyn SecretStore>,
    pub counted: tokio::sync::Mutex<Option<Counted>>,
}

/// The last count of stored events, kept because counting can be slow.
pub(super) struct Counted {
    events: u64,
    at: Instant,
    duration: Duration,
}

/// Counting may use at most 1/20 of the time, because any web page can request the status, as often as it
/// likes.
const COUNTING: u32 = 20;

impl Control for Commands {
    fn run_as(self: Arc<Self>, actor: Actor, command: Command) -> BoxFuture<'static, Reply> {
        async move {
            let execute = |command| self.execute(actor, command);
            command_audit::run(&self.tools.audit, actor, command, execute).await
        }
        .boxed()
    }
}

impl Commands {
    async fn execute(&self, actor: Actor, command: Command) -> Result<Reply, CommandError> {
        let membership = self.gossip.membership();
        let done = match command {
            Command::Status => self.status().await?,
            Command::Peers => self.peers(),
            Command::Doctor => {
                let network = self.gossip.check(&self.endpoint, &self.discovery);
                let (mut checks, secrets) = tokio::join!(network, self.check_secrets());
                checks.push(secrets);
                json!({ "checks": checks, "servers": doctor::servers(&self.endpoint) })
            }
            Command::TopicList => json!({ "topics": self.gossip.status() }),
            Command::TopicShow { name } => {
                let mut shown = match self.gossip.failed_topic(&name) {
                    Some(failed) => {
                        json!({ "topic": failed, "url": self.topic_url(&name), "peers": [] })
                    }
                    None => self.topic(&name)?,
                };
                if let Some(private) = membership.private_status(&name) {
                    shown["private"] = json!(private);
                }
                shown
            }
            Command::TopicPeers { name } => {
                self.topic(&name)?;
                json!({ "name": name, "peers": self.peers_in(&name) })
            }
            Command::TopicCreate { name, private: true } => {
                membership.create_private(name.clone()).await.map_err(refusal)?;
                self.joined(&name, Joining::Joined)
            }
            Command::TopicCreate { name, private: false } => self.join(name).await?,
            // The text is not repeated in errors: it may be a mistyped invite, which is secret.
            Command::TopicJoin { topic: NameOrInvite(text) } => match Joinable::parse(&text) {
                Ok(Joinable::Name(name)) => self.join(name).await?,
                Ok(Joinable::Link(link)) => {
                    let name = link.name.clone();
                    let joining = membership.join_by_link(link).await.map_err(refusal)?;
                    self.joined(&name, joining)
                }
                Ok(Joinable::Invite(invite)) => {
                    let name = invite.topic.name.clone();
                    let joining = membership.join_by_invite(invite).await.map_err(refusal)?;
                    self.joined(&name, joining)
                }
                Err(error) => {
                    return Err(CommandError::new(CommandErrorKind::InvalidArgument, error));
                }
            },
            Command::TopicLeave { name, forget_admin_key } => {
                membership.leave(&name, forget_admin_key).await.map_err(refusal)?;
                json!({ "name": name })
            }
            Command::TopicLink { name } => {
                json!({ "name": name, "link": membership.link(&name).map_err(refusal)?.encode() })
            }
            Command::TopicDiscover => json!(self.gossip.discover().await),
            Command::TopicInvite { name, once } => {
                self.topic(&name)?;
                let invite = membership.invite(&name, once).await.map_err(refusal)?;
                json!({ "name": name, "invite": *invite })
            }
            Command::TopicRotate { name, exclude, grace_s } => {
                self.topic(&name)?;
                membership.rotate(&name, &exclude, grace_s).await.map_err(refusal)?;
                json!({ "name": name })
            }
            Command::TopicExportAdmin { name } => {
                let key = membership.export_admin(&name).map_err(refusal)?;
                json!({ "name": name, "admin_key": *key })
            }
            Command::TopicImportAdmin { key: AdminKeyText(text) } => {
                let key = AdminKey::parse(&text);
                let key = key
                    .map_err(|error| CommandError::new(CommandErrorKind::InvalidArgument, error))?;
                let name = key.name.clone();
                let already = membership.import_admin(key).await.map_err(refusal)?;
                json!({ "name": name, "already": already == Joining::Already })
            }
            Command::TopicSync { name } => return self.sync(&name),
            Command::TopicAllow { name, origin } => self.sites.change(name, &origin, true).await?,
            Command::TopicDisallow { name, origin } => {
                self.sites.change(name, &origin, false).await?
            }
            Command::Import { .. }
            | Command::Share { .. }
            | Command::Export { .. }
            | Command::Scan { .. }
            | Command::Delete { .. }
            | Command::ReviewList
            | Command::ReviewDecide { .. }
            | Command::Refused(_)
            | Command::Ban(_)
            | Command::Unban(_)
            | Command::Allow(_)
            | Command::Unallow(_)
            | Command::Banned
            | Command::Backup { .. } => return self.tools.execute(actor, command).await,
            Command::Sync { .. } => return self.sync_with_relay(actor, command).await,
            Command::Restore { file, force } => {
                // With an invalid configuration the gateway could not restart.
                let config = self.reload.config_after_restart().await.map_err(|errors| {
                    let why =
                        format!("nothing was changed; the gateway could not restart: {errors}");
                    CommandError::new(CommandErrorKind::Refused, why)
                })?;
                return self.restores.restore(config.secrets, file, force);
            }
            Command::Owner { request } => {
                owner_commands::execute(&self.owners, &self.relay, request).await?
            }
            Command::UpstreamList => json!({ "upstreams": self.streams.status() }),
            Command::UpstreamShow { name } => self.stream(&name).await?,
            Command::UpstreamPause { name } => {
                let was_paused = self.streams.pause(&name).await.map_err(stream_refusal)?;
                json!({ "name": name, "was_paused": was_paused })
            }
            Command::UpstreamResume { name } => {
                let was_paused = self.streams.resume(&name).await.map_err(stream_refusal)?;
                json!({ "name": name, "was_paused": was_paused })
            }
            Command::PageToken => {
                let (url, sessions) = self.page()?;
                let valid_s = TOKEN_LIFETIME.as_secs();
                json!({ "url": url, "token": sessions.new_token(), "valid_s": valid_s })
            }
            Command::PageSignOut => json!({ "ended": self.page()?.1.close_all() }),
            Command::ConfigReload => match self.reload.reload().await {
                Ok(reloaded) => json!(reloaded),
                Err(errors) => {
                    return Err(CommandError::new(CommandErrorKind::Refused, errors.join("\n")));
                }
            },
            Command::PluginList => self.plugins(),
            Command::PluginShow { id } => self.plugin(id).await?,
            Command::PluginLook { folder } => {
                let plugins = self.plugins.clone();
                let rescanned = tasks::blocking(move || plugins.rescan(folder)).await;
                if !rescanned.unwrap_or_default() {
                    let why = "the gateway does not watch the plugins folder; restart the gateway";
                    return Err(CommandError::new(CommandErrorKind::Failed, why));
                }
                self.plugins()
            }
            Command::PluginForget { id } => {
                let (plugins, name) = (self.plugins.clone(), id.clone());
                let forgotten = tasks::blocking(move || plugins.forget(&name)).await;
                let failed = |error: String| CommandError::new(CommandErrorKind::Failed, error);
                forgotten
                    .map_err(|error| failed(error.to_string()))?
                    .map_err(|error| failed(error.to_string()))?;
                json!({ "id": id })
            }
            Command::PluginLift { id } => match self.plugins.end_quarantine(&id) {
                Some(lifted) => json!({ "id": id, "lifted": lifted }),
                None => return Err(self.no_plugin(&id)),
            },
            Command::PluginEnable { id } => self.switch_plugin(actor, id, true).await?,
            Command::PluginDisable { id } => self.switch_plugin(actor, id, false).await?,
        };
        Ok(Reply::Done(done))
    }

    fn page(&self) -> Result<&(String, Arc<Sessions>), CommandError> {
        let why = "the web page is off; set relay.page = true and restart the gateway";
        self.page.as_ref().ok_or_else(|| CommandError::new(CommandErrorKind::Refused, why))
    }

    fn sync(&self, name: &TopicName) -> Result<Reply, CommandError> {
        self.topic(name)?;
        let progress = self.gossip.membership().sync(name).map_err(refusal)?;
        Ok(steps(name.clone(), progress))
    }

    /// Runs `nostr-gateway sync`. When a download is complete, it also tells the streams: their relay may
    /// have returned only part of the events of one second, and this sync has fetched the rest.
    async fn sync_with_relay(&self, actor: Actor, command: Command) -> Result<Reply, CommandError> {
        let brings = match &command {
            Command::Sync { url, down: true, dry_run: false, filter, .. } => {
                let filter = filter.as_deref().and_then(|filter| Filter::parse(filter).ok());
                let since = filter.and_then(|filter| filter.since).unwrap_or(0);
                normal_url(&url.0).map(|url| (url, since))
            }
            _ => None,
        };
        let reply = self.tools.execute(actor, command).await?;
        Ok(match (reply, brings) {
            (Reply::Lines(lines), Some((url, since))) => {
                let streams = self.streams.clone();
                let lines = lines.inspect(move |line| {
                    if matches!(line, Line::Done(_)) {
                        streams.synced(&url, since);
                    }
                });
                Reply::Lines(lines.boxed())
            }
            (reply, _) => reply,
        })
    }

    async fn join(&self, name: TopicName) -> Result<Value, CommandError> {
        let joining = self.gossip.membership().join(name.clone(), JoinSource::Command).await;
        Ok(self.joined(&name, joining.map_err(refusal)?))
    }

    fn joined(&self, name: &TopicName, joining: Joining) -> Value {
        json!({ "name": name, "already": joining == Joining::Already, "url": self.topic_url(name) })
    }

    async fn status(&self) -> Result<Value, CommandError> {
        let events = self.events().await?;
        Ok(json!({
            "version": env!("CARGO_PKG_VERSION"),
            "pid": std::process::id(),
            "uptime_s": self.started.elapsed().as_secs(),
            "trouble": (self.health_problem)().map(str::trim_end),
            "data_dir": self.data_dir.display().to_string(),
            "relay": self.relay,
            "relay_url": self.relay_url,
            "admin": self.admin,
            "store": { "events": events, "bytes": self.store.bytes() },
            "endpoint": self.gossip.endpoint_id().to_string(),
            "addresses": self.gossip.addresses(),
            "iroh_relays": self.gossip.iroh_relays(),
            "topics": self.gossip.status(),
            "sites": self.sites.status(),
            "upstreams": self.streams.status(),
            "config": self.reload.state(),
            "plugins": self.plugins.summary(),
            "secrets": self.secrets.location().as_str(),
        }))
    }

    /// Checks that secrets can still be saved and read: the keyring may have been locked since the start.
    async fn check_secrets(&self) -> CheckResult {
        let place = self.secrets.location().as_str();
        match secrets::probe_open(&*self.secrets).await {
            Ok(()) => {
                let found = format!("secrets are stored in: {place}; write, read and delete work");
                CheckResult::new(KEYRING, CheckStatus::Ok, found)
            }
            Err(error) => CheckResult::new(KEYRING, CheckStatus::Failed, error.to_string()).advise(
                "the gateway keeps running with the secrets it has loaded, but cannot save new \
                 ones: unlock the keyring or start its service, or repair the file named above",
            ),
        }
    }

    async fn events(&self) -> Result<u64, CommandError> {
        let mut last = self.counted.lock().await;
        if let Some(last) = &*last
            && last.at.elapsed() < last.duration * COUNTING
        {
            return Ok(last.events);
        }
        let started_at = Instant::now();
        let events = self.store.count_events().await;
        let events = events.map_err(|error| CommandError::new(CommandErrorKind::Failed, error))?;
        *last = Some(Counted { events, at: Instant::now(), duration: started_at.elapsed() });
        Ok(events)
    }

    fn plugins(&self) -> Value {
        json!({ "dir": self.plugins.dir(), "plugins": self.plugins.summary() })
    }

    /// Status, configuration and recently rejected events of a stream.
    async fn stream(&self, name: &str) -> Result<Value, CommandError> {
        let unknown = || stream_refusal(StreamError::Unknown(name.to_owned()));
        let (config, report) = self.streams.show(name).ok_or_else(unknown)?;
        let dropped = self.streams.dropped(name).await;
        let dropped =
            dropped.map_err(|error| CommandError::new(CommandErrorKind::Failed, error))?;
        let dropped: Vec<Value> = dropped
            .into_iter()
            .map(|event| {
                json!({
                    "url": event.url,
                    "id": event.id.to_string(),
                    "at": event.at,
                    "reason": event.reason,
                })
            })
            .collect();
        let mut shown = json!(report);
        shown["config"] = json!(*config);
        shown["dropped"] = json!(dropped);
        Ok(shown)
    }

    async fn plugin(&self, id: String) -> Result<Value, CommandError> {
        let (plugins, data_dir) = (self.plugins.clone(), self.data_dir.clone());
        let described = tasks::blocking(move || plugins.describe(&id, &data_dir).ok_or(id)).await;
        let described =
            described.map_err(|error| CommandError::new(CommandErrorKind::Failed, error))?;
        described.map_err(|id| self.no_plugin(&id))
    }

    async fn switch_plugin(
        &self,
        actor: Actor,
        id: String,
        enable: bool,
    ) -> Result<Value, CommandError> {
        let (plugins, data_dir) = (self.plugins.clone(), self.data_dir.clone());
        let switch = move || plugin_switch::switch(&plugins, &data_dir, actor, &id, enable);
        let switched = tasks::blocking(switch).await;
        switched.map_err(|error| CommandError::new(CommandErrorKind::Failed, error))?
    }

    fn no_plugin(&self, id: &str) -> CommandError {
        let dir = self.plugins.dir().display();
        CommandError::new(CommandErrorKind::Unknown, format!("there is no plugin {id} in {dir}"))
    }

    fn peers(&self) -> Value {
        json!({
            "endpoint": self.gossip.endpoint_id().to_string(),
            "addresses": self.gossip.addresses(),
            "iroh_relays": self.gossip.iroh_relays(),
            "peers": self.gossip.peers(),
        })
    }

    fn peers_in(&self, name: &TopicName) -> Vec<PeerStatus> {
        let peers = self.gossip.peers().into_iter();
        peers.filter(|peer| peer.topics.contains_key(name)).collect()
    }

    fn topic(&self, name: &TopicName) -> Result<Value, CommandError> {
        let topic = self.gossip.topic(name);
        let topic = topic.ok_or_else(|| refusal(TopicError::NotJoined(name.clone())))?;
        Ok(json!({
            "topic": topic,
            "url": self.topic_url(name),
            "peers": self.peers_in(name),
        }))
    }

    /// The URL of the topic for local clients.
    fn topic_url(&self, name: &TopicName) -> String {
        use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
        const ESCAPED: &percent_encoding::AsciiSet =
            &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
        format!("{}/topic/{}", self.relay, utf8_percent_encode(name.as_str(), ESCAPED))
    }
}

/// Streams each state of a task as a progress line, and the last state as the result.
fn steps<T>(name: TopicName, progress: watch::Receiver<T>) -> Reply
where
    T: Clone + Serialize + Send + Sync + 'static,
{
    let lines = stream::unfold(Some((progress, true)), move |state| {
        let name = name.clone();
        async move {
            let (mut progress, is_first) = state?;
            let goes_on = is_first || progress.changed().await.is_ok();
            let now = progress.borrow_and_update().clone();
            if goes_on {
                Some((Line::Progress(json!(now)), Some((progress, false))))
            } else {
                Some((Line::Done(json!({ "name": name, "result": now })), None))
            }
        }
    });
    Reply::Lines(lines.boxed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reply_in_steps_ends_with_its_result() {
        let (progress, watching) = watch::channel(1);
        let Reply::Lines(mut lines) = steps(TopicName::new("t").unwrap(), watching) else {
            panic!("lines")
        };
        assert_eq!(lines.next().await, Some(Line::Progress(json!(1))));
        progress.send_replace(2);
        assert_eq!(lines.next().await, Some(Line::Progress(json!(2))));
        progress.send_replace(3);
        drop(progress);
        assert_eq!(lines.next().await, Some(Line::Progress(json!(3))));
        let done = json!({ "name": "t", "result": 3 });
        assert_eq!(lines.next().await, Some(Line::Done(done)));
        assert_eq!(lines.next().await, None);
    }
}
