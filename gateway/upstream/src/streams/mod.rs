//! Manages the streams of a running gateway: starts, stops, pauses and reconfigures them.

mod problems;
pub(crate) mod progress;
pub(crate) mod quota;
pub(crate) mod relay_status;
pub(crate) mod stream;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::future::join_all;
use nostr_gateway_pipeline::{
    JoinedTopics, PrivateTopics, Seq, StoreError, StreamScopes, UpstreamStore,
    metrics::{Metrics, StreamLabels},
};
use nostr_gateway_protocol::TopicName;
use nostr_gateway_sys::{clock::unix_now, tasks::Tasks};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::{
    sync::{Notify, oneshot},
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

use super::{config::UpstreamConfig, publish};
use crate::{Relays, SavedStreams, relays::EgressPolicy};
use stream::{Stream, StreamSetup, StreamStatus};

/// How often to check what keeps streams from running.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long a stream may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// What [`Streams::new`] needs.
pub struct StartStreams {
    pub setup: Arc<StreamSetup>,
    pub store: Arc<dyn UpstreamStore>,
    pub egress: Arc<EgressPolicy>,
    pub scopes: StreamScopes,
    pub joined: JoinedTopics,
    pub private: PrivateTopics,
    pub metrics: Arc<Metrics>,
    /// The streams end with this group.
    pub tasks: Tasks,
}

/// All streams, in the order of the configuration.
pub struct Streams {
    start: StartStreams,
    entries: Mutex<Vec<Entry>>,
    /// Tasks of removed streams that did not stop in time, by stream name.
    leftovers: Mutex<Vec<(String, Tasks)>>,
    /// Topics that the next restart makes private.
    private_later: Mutex<Vec<TopicName>>,
    /// Held during a change, so that there is one at a time.
    changing: tokio::sync::Mutex<()>,
    /// Notified when the configuration was applied.
    configured: Notify,
}

/// A configured stream.
struct Entry {
    config: Arc<UpstreamConfig>,
    /// When the operator paused it, in Unix seconds.
    paused: Option<u64>,
    /// Why it is not running although it is not paused.
    obstacle: Option<String>,
    /// When this state began, in Unix seconds.
    since: u64,
    /// For a sending stream that does not run: log position of its slowest relay.
    reached: Option<Seq>,
    running: Option<Running>,
    /// The previous run, if it has not ended yet. Two runs at once would write the same cursor.
    ending: Option<Tasks>,
}

struct Running {
    stream: Arc<Stream>,
    tasks: Tasks,
}

/// Whether a stream runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum StreamState {
    Running,
    /// By the operator.
    Paused,
    /// For a topic or a plugin.
    Waiting,
}

/// State and status of a stream.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct StreamReport {
    pub name: String,
    pub state: StreamState,
    /// Why it is paused or waiting.
    pub reason: Option<String>,
    /// When this state began, in Unix seconds.
    pub since: u64,
    #[serde(flatten)]
    pub status: StreamStatus,
}

/// Names of the streams that [`Streams::apply`] added, changed and removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applied {
    pub added: Vec<String>,
    pub changed: Vec<String>,
    pub removed: Vec<String>,
    /// A line for each stream that has lost a relay to which it owed events.
    #[serde(skip)]
    pub left_unsent: Vec<String>,
}

impl Applied {
    pub fn is_empty(&self) -> bool {
        self.added.is_empty() && self.changed.is_empty() && self.removed.is_empty()
    }
}

/// Why a stream could not be paused or resumed.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error("unknown stream {0:?}; `nostr-gateway upstream list` shows all")]
    Unknown(String),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Streams {
    /// Without any stream yet.
    pub fn new(start: StartStreams) -> Arc<Self> {
        Arc::new(Self {
            start,
            entries: Mutex::default(),
            leftovers: Mutex::default(),
            private_later: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
            configured: Notify::new(),
        })
    }

    /// Stops streams into these topics, which the next restart makes private: until then, everybody could
    /// read their events.
    pub fn private_later(&self, topics: Vec<TopicName>) {
        *self.private_later.lock() = topics;
    }

    /// Applies the configured streams: stops removed ones, starts new ones and restarts changed ones. The
    /// others keep running.
    ///
    /// # Errors
    /// When the store cannot be read or written; nothing is changed then.
    pub async fn apply(
        self: &Arc<Self>,
        configs: &[UpstreamConfig],
    ) -> Result<Applied, StoreError> {
        let (streams, configs) = (self.clone(), configs.to_vec());
        self.run_to_completion(async move { streams.apply_now(&configs).await }).await?
    }

    async fn apply_now(&self, configs: &[UpstreamConfig]) -> Result<Applied, StoreError> {
        let _one = self.changing.lock().await;
        let paused: BTreeMap<String, u64> = self.start.store.paused().await?.into_iter().collect();
        let left_unsent =
            self.saved().configure_all(configs, |config| self.blocked_by(config).is_none()).await?;
        for line in &left_unsent {
            tracing::warn!("{line}");
        }

        let (next, former, applied) = {
            let mut entries = self.entries();
            let mut former = std::mem::take(&mut *entries);
            let applied = compare(former.iter().map(|entry| &*entry.config), configs);
            let mut next = Vec::with_capacity(configs.len());
            for config in configs {
                let same = former.iter().position(|entry| *entry.config == *config);
                next.push(match same {
                    Some(at) => former.swap_remove(at),
                    None => Entry {
                        config: Arc::new(config.clone()),
                        paused: paused.get(&config.name).copied(),
                        obstacle: None,
                        since: unix_now(),
                        reached: None,
                        running: None,
                        ending: None,
                    },
                });
            }
            (next, former, applied)
        };
        // Unchanged streams are listed again at once. Changed ones start after their previous run has ended.
        let names: Vec<String> = former.iter().map(|entry| entry.config.name.clone()).collect();
        *self.entries() = next;
        let ended = join_all(former.into_iter().map(Entry::end)).await;
        for (name, left) in names.iter().zip(ended) {
            // A stream of the same name waits for these tasks, even if it is added later.
            self.leftovers().extend(left.into_iter().map(|tasks| (name.clone(), tasks)));
        }
        for name in names.iter().filter(|name| applied.removed.contains(name)) {
            self.start.scopes.set(&name.as_str().into(), None);
            self.start.scopes.set_drops_hidden(&name.as_str().into(), false);
            self.forget(name);
        }

        // Only now, because the previous runs have rejected events until their end.
        for UpstreamConfig { name, plugins, .. } in configs {
            if let Err(error) =
                self.saved().store.record_plugin_list(name.clone(), plugins.clone()).await
            {
                tracing::warn!(stream = name, %error, "cannot keep back what its former plugins have rejected");
            }
        }
        self.start_and_stop();
        self.load_idle_positions().await;
        self.configured.notify_one();
        Ok(Applied { left_unsent, ..applied })
    }

    /// Pauses the stream until it is resumed, even across restarts. Returns whether it was paused before.
    ///
    /// # Errors
    /// When there is no such stream, or the pause cannot be saved.
    pub async fn pause(self: &Arc<Self>, name: &str) -> Result<bool, StreamError> {
        let (streams, name) = (self.clone(), name.to_owned());
        self.run_to_completion(async move { streams.pause_now(&name).await }).await?
    }

    async fn pause_now(&self, name: &str) -> Result<bool, StreamError> {
        let _one = self.changing.lock().await;
        let was = self.paused(name)?;
        if was {
            return Ok(true);
        }
        let now = unix_now();
        self.start.store.pause(name.into(), Some(now)).await?;
        let found = self.with(name, |entry| {
            (entry.paused, entry.obstacle, entry.since) = (Some(now), None, now);
            entry.running.take()
        });
        let Some(running) = found else { return Ok(false) };
        if let Some(running) = running
            && !running.end().await
        {
            self.with(name, |entry| entry.ending = Some(running.tasks));
        }
        self.load_idle_positions().await;
        tracing::info!(stream = name, "the operator paused the stream");
        Ok(false)
    }

    /// Resumes a paused stream. Returns whether it was paused.
    ///
    /// # Errors
    /// When there is no such stream, or the change cannot be saved.
    pub async fn resume(self: &Arc<Self>, name: &str) -> Result<bool, StreamError> {
        let (streams, name) = (self.clone(), name.to_owned());
        self.run_to_completion(async move { streams.resume_now(&name).await }).await?
    }

    async fn resume_now(&self, name: &str) -> Result<bool, StreamError> {
        let _one = self.changing.lock().await;
        if !self.paused(name)? {
            return Ok(false);
        }
        self.start.store.pause(name.into(), None).await?;
        self.with(name, |entry| (entry.paused, entry.since) = (None, unix_now()));
        tracing::info!(stream = name, "the operator resumed the stream");
        self.start_and_stop();
        Ok(true)
    }

    /// Runs a change to completion, even if the caller stops waiting.
    async fn run_to_completion<T: Send + 'static>(
        &self,
        change: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, StoreError> {
        let (done, result) = oneshot::channel();
        self.start.tasks.spawn("change of streams", async move {
            let _ = done.send(change.await);
        });
        result
            .await
            .map_err(|_| StoreError::Other("the change was interrupted; see the log".to_owned()))
    }

    /// All streams, in the order of the configuration.
    pub fn status(&self) -> Vec<StreamReport> {
        self.all().into_iter().map(|(_, report)| report).collect()
    }

    /// Whether any stream goes to its relays, even if it is paused.
    pub fn sends_events(&self) -> bool {
        self.entries().iter().any(|entry| entry.config.direction.is_up())
    }

    /// One stream with its configuration; `None` if there is none of this name.
    pub fn show(&self, name: &str) -> Option<(Arc<UpstreamConfig>, StreamReport)> {
        let head = self.head();
        self.with(name, |entry| (entry.config.clone(), entry.report(head)))
    }

    /// What the streams have saved about sending.
    pub fn saved(&self) -> SavedStreams<'_> {
        self.start.setup.saved()
    }

    pub(crate) fn store(&self) -> &dyn UpstreamStore {
        &*self.start.store
    }

    pub(crate) fn relays(&self) -> &Relays {
        &self.start.setup.relays
    }

    /// All streams with their configurations.
    pub fn all(&self) -> Vec<(Arc<UpstreamConfig>, StreamReport)> {
        let head = self.head();
        self.entries().iter().map(|entry| (entry.config.clone(), entry.report(head))).collect()
    }

    /// Records that a `sync` has fetched everything the relay has since this time, in Unix seconds. The URL
    /// must be in its normal form.
    pub fn synced(&self, url: &str, since: u64) {
        let entries = self.entries();
        let running = entries.iter().filter_map(|entry| entry.running.as_ref());
        running.for_each(|running| running.stream.synced(url, since));
    }

    /// Starts streams when their requirements are met, and stops them when they no longer are, until the
    /// token is cancelled.
    pub async fn run(self: Arc<Self>, token: CancellationToken) {
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while token.run_until_cancelled(ticks.tick()).await.is_some() {
            if self.entries().is_empty() {
                token.run_until_cancelled(self.configured.notified()).await;
            }
            // Skipped during a change.
            let Ok(_one) = self.changing.try_lock() else { continue };
            self.start_and_stop();
            self.load_idle_positions().await;
        }
    }

    /// Stops all streams. Returns whether they stopped in time.
    pub async fn stop(&self) -> bool {
        let _one = self.changing.lock().await;
        let entries = std::mem::take(&mut *self.entries());
        join_all(entries.into_iter().map(Entry::end)).await.iter().all(Vec::is_empty)
    }

    /// Updates the metrics that are not counted as they change.
    pub fn measure(&self) {
        let running: Vec<Arc<Stream>> = {
            let entries = self.entries();
            entries
                .iter()
                .filter_map(|entry| Some(entry.running.as_ref()?.stream.clone()))
                .collect()
        };
        running.iter().for_each(|stream| stream.measure());
        for report in self.status() {
            let metrics = &self.start.metrics;
            metrics.add_stream(&report.name, &publish::outcomes());
            let labels = StreamLabels { stream: report.name };
            let figure = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
            metrics.upstream_waiting.get_or_create(&labels).set(figure(report.status.waiting));
            metrics.upstream_lag_seconds.get_or_create(&labels).set(figure(report.status.lag_s));
            let connected = figure(report.status.connected());
            metrics.upstream_connected.get_or_create(&labels).set(connected);
            let refusing = report.status.relays.iter().filter(|relay| relay.is_refusing()).count();
            metrics.upstream_refusing.get_or_create(&labels).set(figure(refusing as u64));
        }
    }

    /// Starts streams that may run, and stops those that may not. The caller must hold `changing`.
    fn start_and_stop(&self) {
        let mut leftovers = self.leftovers();
        leftovers.retain(|(_, tasks)| !tasks.have_stopped());
        for entry in &mut *self.entries() {
            if entry.paused.is_some() {
                continue;
            }
            entry.ending.take_if(|tasks| tasks.have_stopped());
            let obstacle = self.blocked_by(&entry.config);
            if obstacle.is_none() && entry.running.is_none() {
                let name = &entry.config.name;
                if entry.ending.is_some() || leftovers.iter().any(|(left, _)| left == name) {
                    let text = || "its previous run has not ended yet".to_owned();
                    entry.obstacle.get_or_insert_with(text);
                    continue;
                }
                self.begin(entry);
                continue;
            }
            if obstacle == entry.obstacle {
                continue;
            }
            let stream = &entry.config.name;
            if let Some(obstacle) = &obstacle {
                tracing::error!(stream, "{obstacle}; the stream is stopped until then");
                if let Some(running) = entry.running.take() {
                    // The tasks end on their own. Their events in flight are refused for the same reason.
                    running.tasks.token().cancel();
                    entry.ending = Some(running.tasks);
                }
            }
            (entry.obstacle, entry.since) = (obstacle, unix_now());
        }
    }

    /// Why a stream cannot run, if it cannot.
    fn blocked_by(&self, config: &UpstreamConfig) -> Option<String> {
        let later = self.private_later.lock();
        let is_here = |topic: &&TopicName| {
            self.start.private.contains(topic)
                || self.start.joined.contains(topic.as_str()) && !later.contains(topic)
        };
        if let Some(plugins) = &config.plugins
            && let Some(missing) = self.start.egress.missing_plugin(plugins)
        {
            return Some(format!("the required plugin {missing:?} is missing or disabled"));
        }
        let topic = config.topics.iter().find(|topic| !is_here(topic))?;
        let what =
            if later.contains(topic) { "becomes private on restart" } else { "is not joined" };
        Some(format!("the topic {:?} {what}", topic.as_str()))
    }

    fn begin(&self, entry: &mut Entry) {
        let config = &entry.config;
        let is_private = |topic: &&TopicName| self.start.private.contains(topic);
        if config.direction.is_up()
            && let Some(topic) = config.topics.iter().find(is_private)
        {
            tracing::warn!(stream = %config.name, %topic, "a private topic is never sent to relays");
        }
        let tasks = self.start.tasks.child();
        // Must be set before the first event.
        self.start.scopes.set(&config.name.as_str().into(), config.plugins.as_deref());
        self.start.scopes.set_drops_hidden(&config.name.as_str().into(), config.drop_hidden);
        let stream = Stream::new(config.clone(), &self.start.setup);
        tasks.spawn("upstream", stream.clone().run(tasks.clone()));
        (entry.obstacle, entry.since) = (None, unix_now());
        entry.reached = None;
        entry.running = Some(Running { stream, tasks });
    }

    /// Finds the log position that all relays have reached, for each sending stream that has stopped running.
    async fn load_idle_positions(&self) {
        let is_due = |entry: &Entry| {
            entry.config.direction.is_up() && entry.running.is_none() && entry.reached.is_none()
        };
        if !self.entries().iter().any(is_due) {
            return;
        }

        let relays = self.saved().all_relays().await.unwrap_or_default();
        for entry in self.entries().iter_mut().filter(|entry| is_due(entry)) {
            let own = relays.iter().filter(|one| *one.relay.stream == entry.config.name);
            entry.reached = own.map(|one| one.position()).min();
        }
    }

    fn head(&self) -> Seq {
        *self.start.setup.reader.head().borrow()
    }

    fn paused(&self, name: &str) -> Result<bool, StreamError> {
        let paused = self.with(name, |entry| entry.paused.is_some());
        paused.ok_or_else(|| StreamError::Unknown(name.to_owned()))
    }

    fn with<T>(&self, name: &str, callback: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        self.entries().iter_mut().find(|entry| entry.config.name == name).map(callback)
    }

    fn entries(&self) -> parking_lot::MutexGuard<'_, Vec<Entry>> {
        self.entries.lock()
    }

    fn leftovers(&self) -> parking_lot::MutexGuard<'_, Vec<(String, Tasks)>> {
        self.leftovers.lock()
    }

    fn forget(&self, name: &str) {
        self.start.metrics.forget_stream(name, &publish::outcomes());
    }
}

impl Running {
    /// Returns whether it stopped in time.
    async fn end(&self) -> bool {
        let in_time = self.tasks.stop(STOP_TIMEOUT).await;
        if !in_time {
            tracing::warn!(stream = self.stream.name(), "the stream did not stop in time");
        }
        in_time
    }
}

impl Entry {
    /// Returns the tasks that did not stop in time.
    async fn end(self) -> Vec<Tasks> {
        let running = async {
            match self.running {
                Some(running) => (!running.end().await).then_some(running.tasks),
                None => None,
            }
        };
        let ending = async {
            match self.ending {
                Some(tasks) => (!tasks.stop(STOP_TIMEOUT).await).then_some(tasks),
                None => None,
            }
        };
        let (running, ending) = tokio::join!(running, ending);
        running.into_iter().chain(ending).collect()
    }

    fn report(&self, head: Seq) -> StreamReport {
        let (state, reason) = match (&self.paused, &self.obstacle) {
            (Some(_), _) => (StreamState::Paused, Some("by `upstream pause`".to_owned())),
            (None, Some(obstacle)) => (StreamState::Waiting, Some(obstacle.clone())),
            (None, None) => (StreamState::Running, None),
        };
        let status = match &self.running {
            Some(running) => running.stream.status(),
            None => {
                let waiting = self.reached.map_or(0, |reached| head.saturating_sub(reached));
                StreamStatus { waiting, ..StreamStatus::idle(&self.config) }
            }
        };
        let since = self.paused.unwrap_or(self.since);
        StreamReport { name: self.config.name.clone(), state, reason, since, status }
    }
}

/// Finds the streams that are new, changed or removed.
fn compare<'a>(
    former: impl Iterator<Item = &'a UpstreamConfig>,
    next: &[UpstreamConfig],
) -> Applied {
    let former: BTreeMap<&str, &UpstreamConfig> =
        former.map(|config| (config.name.as_str(), config)).collect();
    let mut applied = Applied::default();
    for config in next {
        match former.get(config.name.as_str()) {
            None => applied.added.push(config.name.clone()),
            Some(before) if *before != config => applied.changed.push(config.name.clone()),
            Some(_) => {}
        }
    }
    let is_gone = |name: &&str| !next.iter().any(|config| config.name == **name);
    applied.removed = former.into_keys().filter(is_gone).map(str::to_owned).collect();
    applied
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_different_streams_are_changed() {
        let stream = |name: &str, url: &str| -> UpstreamConfig {
            serde_json::from_value(serde_json::json!({ "name": name, "urls": [url] })).unwrap()
        };
        let former = [stream("a", "wss://a"), stream("b", "wss://b"), stream("c", "wss://c")];
        let next = [stream("d", "wss://d"), stream("c", "wss://c"), stream("b", "wss://x")];
        let applied = compare(former.iter(), &next);
        let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect::<Vec<_>>();
        let expected = Applied {
            left_unsent: Vec::new(),
            added: names(&["d"]),
            changed: names(&["b"]),
            removed: names(&["a"]),
        };
        assert_eq!(applied, expected);
        assert!(compare(next.iter(), &next).is_empty());
    }
}
