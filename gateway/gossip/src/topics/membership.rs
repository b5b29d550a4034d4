//! Joins and leaves topics at run time, and joins those of the last run at start.
//!
//! A topic in `topics.join` can only be left by removing it there. Otherwise the next start would join it
//! again, in spite of the command that left it.

mod configured;
mod links;

use std::{future::Future, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, future::BoxFuture};
use iroh::address_lookup::memory::MemoryLookup;
use nostr_gateway_pipeline::{
    JoinSource, JoinedTopics, PrivateTopics, SavedTopic, SecretError, SecretStore, StoreError,
    TopicStore, VisitHandler, VisitPolicy, topics::joined::MAX_TOPICS,
};
use nostr_gateway_protocol::{
    TopicName, input,
    private::{epochs::Refusal, invite::is_meant_as_invite},
};
use nostr_gateway_sys::{clock::unix_now, tasks};
use tokio::{
    sync::{oneshot, watch},
    task::unconstrained,
};
use tokio_util::sync::CancellationToken;

use super::{
    failed::FailedTopics,
    launcher::TopicLauncher,
    left::LeftTopics,
    registry::{TopicEntry, TopicRegistry},
};
use crate::{
    broadcast::publisher::PublisherHandle,
    net::{connection_tracker::ConnectionTracker, stack::StackHandle},
    private::{PrivateTopicError, PrivateTopicRegistry},
    sync::{Comparison, SyncProgress, SyncUnavailable},
};

/// Time for the tasks of a topic to stop when it is left.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Shortest and longest interval between checks for topics without visitors.
const IDLE_CHECK_INTERVAL: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(30)];

/// Errors of operations on topics.
#[derive(Debug, thiserror::Error)]
pub enum TopicError {
    #[error("this gateway is not in the topic {:?}", .0.as_str())]
    NotJoined(TopicName),
    #[error("{:?} is in topics.join of the configuration: take it out there", .0.as_str())]
    Configured(TopicName),
    #[error("{:?} is the name of a private topic here; joining it needs an invite", .0.as_str())]
    Private(TopicName),
    #[error("{:?} is private; `nostr-gateway topic invite` lets others join it", .0.as_str())]
    NoLink(TopicName),
    #[error("this link has an invalid endpoint id")]
    BadLink,
    #[error("this is an invite, not the name of a topic")]
    Invite,
    #[error("{0}; if it really is a topic's name, use `nostr-gateway topic join --force`")]
    OddName(String),
    #[error(
        "the limit of visited topics is reached (topics.join_on_visit); unused ones are left \
         automatically"
    )]
    TooManyVisits,
    #[error("a plugin does not allow visits to join the topic {:?}", .0.as_str())]
    NotForVisits(TopicName),
    #[error("at most {MAX_TOPICS} topics can be joined at once; leave one first")]
    TooMany,
    #[error("{:?} is not a private topic of this gateway", .0.as_str())]
    NotPrivate(TopicName),
    #[error("this gateway is in another topic named {:?}; choose another name, for an invite with --as", .0.as_str())]
    NameTaken(TopicName),
    #[error(
        "this gateway was in another private topic named {:?}, and still stores its events; choose another \
         name, for an invite with --as",
        .0.as_str()
    )]
    NameUsed(TopicName),
    #[error("{0:?} is not an endpoint id; `nostr-gateway topic show` lists the members")]
    Endpoint(String),
    #[error("no member has admitted this gateway yet")]
    NotAdmitted,
    #[error("this topic has the name {:?} on this gateway", .0.as_str())]
    OtherName(TopicName),
    #[error(
        "the members are not confirmed; check them with `topic members`, and run `topic confirm`"
    )]
    Unconfirmed,
    #[error("{}", PrivateTopicError::Outdated)]
    Outdated,
    #[error(
        "no member has answered; one that runs a version after 0.2.0 must be online. Ask for its \
         `topic link global`, and add --link"
    )]
    NoMember,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("the secret store failed: {0}")]
    Secrets(#[from] SecretError),
    #[error(
        "the topic was left, but its secret could not be deleted; leave it again to retry: {0}"
    )]
    SecretStays(SecretError),
    #[error(transparent)]
    CannotSync(#[from] SyncUnavailable),
    #[error(
        "the operator of this gateway left the topic {:?}; only `nostr-gateway topic join` joins it \
         again",
        .0.as_str()
    )]
    LeftByCommand(TopicName),
    #[error(
        "leaving would delete this topic's admin key. Without it nobody can invite or exclude \
         members or rotate the secret. Save it with `nostr-gateway topic export-admin`, or import \
         it on another member; then leave with --forget-admin-key"
    )]
    AdminKeyHere,
    #[error(
        "this topic is not joined at the moment, but its secret is still stored, possibly with its \
         admin key. To delete both, add --forget-admin-key"
    )]
    SecretHere,
    #[error(
        "this topic could not be rejoined at start; the log has the reason. Its secret cannot be \
         found at the moment, and may contain the topic's admin key. To leave without it, add \
         --forget-admin-key"
    )]
    SecretAway,
    #[error(
        "an earlier secret of this topic is still stored, possibly with its admin key, and joining \
         would overwrite it. To discard it, run `nostr-gateway topic leave --forget-admin-key \
         {:?}` first", .0.as_str()
    )]
    AdminKeyOfBefore(TopicName),
    #[error("this gateway has left the topic")]
    Left,
    #[error("the gateway is stopping")]
    Stopping,
    #[error("the change could not be stored: {0}")]
    Store(#[from] StoreError),
}

impl From<PrivateTopicError> for TopicError {
    fn from(error: PrivateTopicError) -> Self {
        match error {
            PrivateTopicError::Secrets(error) => Self::Secrets(error),
            PrivateTopicError::Store(error) => Self::Store(error),
            PrivateTopicError::AdminKeyHere => Self::AdminKeyHere,
            PrivateTopicError::SecretHere => Self::SecretHere,
            PrivateTopicError::SecretAway => Self::SecretAway,
            PrivateTopicError::Outdated => Self::Outdated,
            PrivateTopicError::Left => Self::Left,
            PrivateTopicError::Stopping => Self::Stopping,
        }
    }
}

/// The result of joining a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Joining {
    Joined,
    /// It was joined already. A topic that is joined by command stays joined without visits or configuration.
    Already,
}

/// Limits for topics that are joined by visits.
#[derive(Debug, Clone, Copy)]
pub struct VisitRules {
    /// How many can be joined at the same time; 0 disables visits.
    pub max: usize,
    /// A topic is left after this time without visitors.
    pub idle: Duration,
}

/// Joins and leaves topics, with everything that this involves.
pub struct Membership {
    pub(crate) launcher: TopicLauncher,
    pub(crate) private_registry: PrivateTopicRegistry,
    /// Known addresses of peers, in addition to the address lookups.
    pub(crate) known: MemoryLookup,
    pub(crate) stack: Arc<StackHandle>,
    pub(crate) connection_tracker: ConnectionTracker,
    pub(crate) secrets: Arc<dyn SecretStore>,
    pub(crate) registry: Arc<TopicRegistry>,
    pub(crate) joined: JoinedTopics,
    pub(crate) private: PrivateTopics,
    pub(crate) store: Arc<dyn TopicStore>,
    pub(crate) queues: PublisherHandle,
    pub(crate) visits: VisitRules,
    pub(crate) visit_policy: Arc<dyn VisitPolicy>,
    /// The policy is asked one question at a time, because there may be many visitors.
    pub(crate) asking: tokio::sync::Mutex<()>,
    pub(crate) left: LeftTopics,
    pub(crate) failed: FailedTopics,
    /// Changes run one at a time, because each takes several steps.
    pub(crate) changing: Arc<tokio::sync::Mutex<()>>,
}

impl Membership {
    /// Joins the configured topics and those of the last run.
    ///
    /// # Errors
    /// When the latter cannot be read.
    pub(crate) async fn start(&self) -> Result<(), StoreError> {
        self.start_private().await?;
        let configured = self.joined.all();
        for name in configured.iter() {
            self.enter(name.clone(), JoinSource::Config, unix_now()).await;
        }
        let kept = self.store.load().await?;
        let is_new = |topic: &&SavedTopic| !topic.private && !configured.contains(&topic.name);
        let (visits, others): (Vec<_>, Vec<_>) =
            kept.iter().filter(is_new).partition(|topic| topic.how == JoinSource::Visit);
        // The newest visited topics, as many as the present setting allows.
        let (past, visits) = visits.split_at(visits.len().saturating_sub(self.visits.max));
        for topic in past {
            self.store.forget(topic.name.clone()).await?;
        }
        for topic in others.iter().chain(visits) {
            if self.private.contains(&topic.name) {
                tracing::warn!(
                    topic = %topic.name,
                    "topic not rejoined: the name now belongs to a private topic"
                );
                self.fail(topic, TopicError::Private(topic.name.clone()));
            } else if self.registry.len() >= MAX_TOPICS {
                tracing::warn!(topic = %topic.name, "topic not rejoined: {}", TopicError::TooMany);
                self.fail(topic, TopicError::TooMany);
            } else {
                self.enter(topic.name.clone(), topic.how, topic.joined_at).await;
            }
        }
        Ok(())
    }

    /// Shows a public topic of the last run as failed, unless another topic has its name now.
    fn fail(&self, topic: &SavedTopic, why: TopicError) {
        if self.registry.get(&topic.name).is_none() && self.failed.get(&topic.name).is_none() {
            let (name, reason) = (topic.name.clone(), why.to_string());
            self.failed.insert(name, topic.private, topic.how, topic.joined_at, reason);
        }
    }

    /// Joins a public topic, now and after every restart. Returns as soon as it is joined; neighbors are
    /// found in the background.
    ///
    /// # Errors
    /// When there are too many, the name belongs to something else, or the change cannot be stored.
    pub async fn join(
        self: &Arc<Self>,
        name: TopicName,
        how: JoinSource,
    ) -> Result<Joining, TopicError> {
        self.check(&name)?;
        let own = self.clone();
        self.run_to_completion(async move { own.join_now(name, how).await }).await
    }

    /// Leaves a topic and notifies its neighbors. Its events stay stored. Also leaves a topic that could not
    /// be rejoined at start.
    ///
    /// # Errors
    /// When the topic is not joined, or is in the configuration; when the change cannot be stored; or when
    /// the topic's admin key would be lost and `forget_admin_key` is not set.
    pub async fn leave(
        self: &Arc<Self>,
        name: &TopicName,
        forget_admin_key: bool,
    ) -> Result<(), TopicError> {
        let (own, name) = (self.clone(), name.clone());
        self.run_to_completion(async move {
            match own.registry.get(&name) {
                Some(swarm) => match swarm.state.private_topic() {
                    Some(private_topic) => {
                        return own.leave_private(private_topic, forget_admin_key).await;
                    }
                    None => own.leave_now(&name, |_| true).await.map(drop)?,
                },
                None => own.leave_failed(&name, forget_admin_key).await?,
            }
            own.left.insert(name);
            Ok(())
        })
        .await
    }

    /// Leaves a topic that could not be rejoined at start, so that the next start does not try again. The
    /// caller holds the lock for changes.
    async fn leave_failed(
        &self,
        name: &TopicName,
        forget_admin_key: bool,
    ) -> Result<(), TopicError> {
        let private = self.leave_absent_private(name, forget_admin_key).await?;
        let public = self.store.forget(name.clone()).await?;
        if !private && !public {
            return Err(if self.private.contains(name) {
                TopicError::Private(name.clone())
            } else {
                TopicError::NotJoined(name.clone())
            });
        }
        self.failed.remove(name);
        tracing::info!(topic = %name, "left a topic that could not be rejoined");
        Ok(())
    }

    /// Runs a change to completion, even if the caller is cancelled. Changes run one after the other, in the
    /// order of the calls.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        change: impl Future<Output = Result<T, TopicError>> + Send + 'static,
    ) -> Result<T, TopicError> {
        let (done, result) = oneshot::channel();
        // Queues for the lock now, and not when the new task first runs, because a later task may run sooner.
        let mut turn = Box::pin(unconstrained(self.changing.clone().lock_owned()));
        let at_once = (&mut turn).now_or_never();
        self.launcher.tasks.spawn("membership", async move {
            let _changing = match at_once {
                Some(changing) => changing,
                None => turn.await,
            };
            let _ = done.send(change.await);
        });
        result.await.unwrap_or(Err(TopicError::Stopping))
    }

    /// The caller holds the lock for changes.
    async fn join_now(&self, name: TopicName, how: JoinSource) -> Result<Joining, TopicError> {
        if how == JoinSource::Visit && self.left.contains(&name) {
            return Err(TopicError::LeftByCommand(name));
        }
        if let Some(swarm) = self.registry.get(&name) {
            if how == JoinSource::Command && swarm.how != how {
                self.keep(&name, how, swarm.joined_at).await?;
                // A configured topic counts as configured until it is removed from the configuration.
                if swarm.how == JoinSource::Visit {
                    self.registry.rejoined(&name, how);
                }
            }
            return Ok(Joining::Already);
        }
        if self.launcher.tasks.token().is_cancelled() {
            return Err(TopicError::Stopping);
        }
        if how == JoinSource::Visit && self.visited() >= self.visits.max {
            return Err(TopicError::TooManyVisits);
        }
        if self.registry.len() >= MAX_TOPICS {
            return Err(TopicError::TooMany);
        }
        let now = unix_now();
        self.keep(&name, how, now).await?;
        tracing::info!(topic = %name, how = how.name(), "joining a topic");
        self.left.remove(&name);
        self.enter(name, how, now).await;
        Ok(Joining::Joined)
    }

    /// Reconciles a topic with all neighbors now. The returned channel reports the progress until the end.
    ///
    /// # Errors
    /// When the topic is not joined, is being left, or too many clients watch it.
    pub fn sync(&self, name: &TopicName) -> Result<watch::Receiver<SyncProgress>, TopicError> {
        if self.registry.get(name).is_none() {
            return Err(TopicError::NotJoined(name.clone()));
        }
        Ok(self.launcher.sync_context.sync_now(name)?)
    }

    /// Compares the stored events of a topic with those of its neighbors.
    pub async fn compare(&self, name: &TopicName) -> Comparison {
        self.launcher.sync_context.compare(name).await
    }

    pub(crate) fn is_reconciling(&self, name: &TopicName) -> bool {
        self.launcher.sync_context.topic(name).is_some_and(|topic| topic.is_reconciling())
    }

    /// Leaves a topic if `holds` is still true. The caller holds the lock for changes.
    async fn leave_now(
        &self,
        name: &TopicName,
        holds: impl Fn(&TopicEntry) -> bool,
    ) -> Result<bool, TopicError> {
        let swarm = self.registry.get(name).ok_or_else(|| TopicError::NotJoined(name.clone()))?;
        if swarm.how == JoinSource::Config {
            return Err(TopicError::Configured(name.clone()));
        }
        if !holds(&swarm) {
            return Ok(false);
        }
        // On disk first, so that a topic that was left does not come back after a crash.
        self.store.forget(name.clone()).await?;
        // From here on, no events enter the topic, and its clients are disconnected.
        self.joined.remove(name);
        self.end(&swarm).await;
        Ok(true)
    }

    pub(crate) async fn end(&self, swarm: &TopicEntry) {
        let name = swarm.state.name();
        self.registry.remove(name);
        if !swarm.tasks.stop(STOP_TIMEOUT).await {
            tracing::warn!(topic = %name, "some tasks of the topic did not stop in time");
        }
        self.queues.close(name.clone()).await;
        swarm.state.remove_metrics();
        tracing::info!(topic = %name, "left a topic");
    }

    /// Whether a public topic may have this name.
    fn check(&self, name: &TopicName) -> Result<(), TopicError> {
        if is_meant_as_invite(name.as_str()) {
            return Err(TopicError::Invite);
        }
        if self.private.contains(name) {
            return Err(TopicError::Private(name.clone()));
        }
        Ok(())
    }

    async fn keep(&self, name: &TopicName, how: JoinSource, at: u64) -> Result<(), StoreError> {
        self.store.save(SavedTopic { name: name.clone(), how, joined_at: at, private: false }).await
    }

    async fn enter(&self, name: TopicName, how: JoinSource, joined_at: u64) {
        let (swarm, queue) = self.launcher.join(&name, how, joined_at);
        // Before any event of the topic can be committed, because the publisher follows the log from here on.
        self.queues.open(name.clone(), queue, swarm.state.count()).await;
        swarm.state.measure_delays();
        self.failed.joined(swarm.state.name());
        self.registry.insert(swarm);
        self.joined.insert(name);
    }

    /// Leaves visited topics that have had no visitors for a while, until shutdown.
    pub(crate) async fn leave_idle(self: Arc<Self>, token: CancellationToken) {
        let [shortest, longest] = IDLE_CHECK_INTERVAL;
        let pause = (self.visits.idle / 4).clamp(shortest, longest);
        while token.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
            let is_idle = |swarm: &TopicEntry| {
                swarm.how == JoinSource::Visit
                    && self.joined.idle_for(swarm.state.name()) >= self.visits.idle
            };
            for swarm in self.registry.all().iter().filter(|swarm| is_idle(swarm)) {
                let _changing = self.changing.lock().await;
                if let Err(error) = self.leave_now(swarm.state.name(), is_idle).await {
                    tracing::warn!(topic = %swarm.state.name(), %error, "cannot leave an idle topic");
                }
            }
        }
    }

    /// Checks whether a visit may join a topic. Plugins are asked last, because they take longest.
    async fn ask_policy(&self, name: &TopicName) -> Result<(), TopicError> {
        self.check(name)?;
        if self.left.contains(name) {
            return Err(TopicError::LeftByCommand(name.clone()));
        }
        if self.registry.get(name).is_some() {
            return Ok(());
        }
        input::new_topic_name(name).map_err(TopicError::OddName)?;

        let _asking = self.asking.lock().await;
        if self.visited() >= self.visits.max {
            return Err(TopicError::TooManyVisits);
        }
        let (policy, requested) = (self.visit_policy.clone(), name.clone());
        match tasks::blocking(move || policy.may_visit(&requested)).await {
            Ok(true) => Ok(()),
            _ => Err(TopicError::NotForVisits(name.clone())),
        }
    }

    fn visited(&self) -> usize {
        self.registry.all().iter().filter(|swarm| swarm.how == JoinSource::Visit).count()
    }
}

impl VisitHandler for Membership {
    fn visit(self: Arc<Self>, name: TopicName) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async move {
            if self.visits.max == 0 {
                return Err(TopicError::NotJoined(name).to_string());
            }
            self.ask_policy(&name).await.map_err(|error| error.to_string())?;
            self.join(name, JoinSource::Visit).await.map(drop).map_err(|error| error.to_string())
        })
    }
}
