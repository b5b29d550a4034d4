//! Reloads the configuration while the gateway runs. Changes to streams, joined topics, routes, the outbox and
//! the settings in [`take_simple_settings`] take effect at once, all others after a restart. An invalid configuration
//! changes nothing.
//!
//! The file is polled twice a second. File system notifications do not work on network mounts, nor with the
//! symbolic links through which mounted configurations are swapped.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use crossbeam_channel::{Receiver, RecvTimeoutError};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::gateway_core::routes;
use crate::{
    clock::unix_now,
    commands::preview::settings::effects,
    commands::proxy,
    config::{self, Config, Loaded, Sources, needing_restart, stream_warning},
    deliveries::Deliveries,
    gossip::Membership,
    pipeline::{PrivateTopics, Routes, Routing, StoreError},
    protocol::TopicName,
    secrets::config::SecretsConfig,
    tasks,
    upstream::{Applied, Streams},
};

/// Interval between two reads of the file. A change is applied when two reads in a row give the same content.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay and number of attempts when the file changes while it is being read.
const REREAD_DELAY: Duration = Duration::from_millis(50);
const TRIES: usize = 5;
/// A larger file cannot be a configuration and is not read.
const MAX_BYTES: u64 = 4 << 20;

const EMPTIED: &str = "the configuration file has become empty; if you want the defaults, run `nostr-gateway config reload`";
const DELETED: &str = "the configuration file is gone; put it back, or if you want the defaults, create an empty one \
                       and run `nostr-gateway config reload`";

/// Reloads the configuration, on command and when the file changes.
pub struct Reload {
    /// The sources from the start of the gateway, with the same flags and environment variables. Once a file
    /// has been read it becomes mandatory.
    sources: Mutex<Sources>,
    /// The configuration in effect. It is locked during a reload, so that only one runs at a time.
    running: tokio::sync::Mutex<Config>,
    /// A copy of `running`, for parts that read a setting each time they need it.
    in_effect: watch::Sender<Arc<Config>>,
    /// Those of the last valid file, which a restart would use.
    next_secrets: Mutex<SecretsConfig>,
    /// The file of the configuration in effect had settings or comments.
    had_text: AtomicBool,
    /// The effects of the last valid file, which are in the log.
    logged_effects: Mutex<Vec<String>>,
    parts: Reloading,
    state: Mutex<ReloadState>,
}

/// The parts of the gateway that a reload can change.
pub(super) struct Reloading {
    pub topics: Arc<Membership>,
    pub routing: Arc<Routing>,
    pub streams: Arc<Streams>,
    pub deliveries: Arc<Deliveries>,
}

/// The state of the configuration, for `status`.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReloadState {
    /// The watched file.
    pub file: Option<PathBuf>,
    /// When the configuration in effect was read, in Unix seconds.
    read_at: u64,
    /// The errors in the current file, one line each. While there are any, the previous configuration stays
    /// in effect.
    pub errors: Vec<String>,
    /// Changed settings that need a restart.
    pub needs_restart: Vec<String>,
}

/// The result of a successful reload.
#[derive(Debug, Serialize, Deserialize)]
pub struct Reloaded {
    pub file: Option<PathBuf>,
    #[serde(flatten)]
    pub applied: Applied,
    pub needs_restart: Vec<String>,
    /// What the configuration destroys or publishes, and the values that were probably meant otherwise.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// What was found at the path of the configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Content {
    Text(Vec<u8>),
    /// The file is missing, unreadable or too large, or it is not a regular file.
    Nothing,
}

impl Content {
    /// Reads the file. Blocks.
    fn of(path: &Path) -> Self {
        // Reading a pipe would consume it.
        let is_readable = std::fs::metadata(path)
            .is_ok_and(|metadata| metadata.is_file() && metadata.len() <= MAX_BYTES);
        // Not a live database: the configuration.
        is_readable.then(|| std::fs::read(path).ok()).flatten().map_or(Self::Nothing, Self::Text)
    }

    fn is_blank(&self) -> bool {
        matches!(self, Self::Text(text) if text.trim_ascii().is_empty())
    }
}

/// Detects when the file has new content that is no longer being written.
struct Watched {
    before: Content,
    taken: Option<Content>,
}

impl Watched {
    /// An existing file is loaded once more, because it may have changed since the gateway read it at its
    /// start. Unchanged streams are not interrupted. If there is no regular file, the configuration came from
    /// a pipe or from the defaults, and there is nothing to load.
    fn new(first: Content) -> Self {
        let taken = (first == Content::Nothing).then_some(Content::Nothing);
        Self { before: first, taken }
    }

    /// Polls the file until it should be loaded. Blocks. Returns `None` when the sender of `stop` is dropped.
    fn wait_until_due(mut self, path: &Path, stop: &Receiver<()>) -> Option<Self> {
        while stop.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if self.is_due(Content::of(path)) {
                return Some(self);
            }
        }
        None
    }

    /// Whether to load the file now: its content is new and was the same at the last look.
    fn is_due(&mut self, now: Content) -> bool {
        let is_settled = now == self.before;
        self.before = now;
        let is_due = is_settled && self.taken.as_ref() != Some(&self.before);
        if is_due {
            self.taken = Some(self.before.clone());
        }
        is_due
    }
}

impl Reload {
    /// `running` is the configuration that the gateway was started with.
    pub(super) fn new(sources: Sources, running: Config, parts: Reloading) -> Arc<Self> {
        let file = sources.path();
        let state = ReloadState { file, read_at: unix_now(), ..ReloadState::default() };
        let (sources, state) = (Mutex::new(sources), Mutex::new(state));
        let next_secrets = Mutex::new(running.secrets.clone());
        let effects = effects(&running, &parts.routing.private);

        let reload = Arc::new(Self {
            next_secrets,
            had_text: AtomicBool::new(false),
            logged_effects: Mutex::default(),
            sources,
            in_effect: watch::Sender::new(Arc::new(running.clone())),
            running: tokio::sync::Mutex::new(running),
            parts,
            state,
        });
        reload.log_new(effects);
        reload
    }

    fn log_new(&self, effects: Vec<String>) {
        let mut logged = self.logged_effects.lock();
        for effect in effects.iter().filter(|effect| !logged.contains(effect)) {
            tracing::info!("{effect}");
        }
        *logged = effects;
    }

    pub fn state(&self) -> ReloadState {
        self.state.lock().clone()
    }

    /// Why the file must not be edited now: it has lost the settings in effect, so an edit would apply the defaults.
    pub async fn refusal_of_edit(&self) -> Option<&'static str> {
        let path = self.sources().path().filter(|_| self.had_text.load(Ordering::Relaxed))?;
        let look = move || match path.try_exists() {
            Ok(false) => Some(DELETED),
            _ => Content::of(&path).is_blank().then_some(EMPTIED),
        };
        tasks::blocking(look).await.ok()?
    }

    pub fn in_effect(&self) -> Arc<Config> {
        self.in_effect.borrow().clone()
    }

    /// Reports each reload.
    pub fn subscribe(&self) -> watch::Receiver<Arc<Config>> {
        self.in_effect.subscribe()
    }

    pub fn next_secrets(&self) -> SecretsConfig {
        self.next_secrets.lock().clone()
    }

    pub fn current_sources(&self) -> Sources {
        self.sources().clone()
    }

    /// Reads the configuration and applies its topics, routes and streams.
    ///
    /// # Errors
    /// With one line for each error; then nothing was changed.
    pub async fn reload(&self) -> Result<Reloaded, Vec<String>> {
        let mut running = self.running.lock().await;
        let loaded = self.load().await.map_err(|errors| self.record_failure(errors))?;
        proxy::check_reload(&running, &loaded.config)
            .map_err(|refusal| self.record_failure(vec![refusal.error]))?;

        let effects = effects(&loaded.config, &self.parts.routing.private);
        self.log_new(effects.clone());
        let slips = config::slips::of(&loaded.config);
        let known = config::slips::of(&running);
        for warning in slips.iter().filter(|warning| !known.contains(warning)) {
            tracing::warn!("{warning}");
        }

        let applied = match self.parts.take(&mut running, &loaded.config).await {
            Ok(applied) => applied,
            Err(error) => return Err(self.record_failure(vec![error.to_string()])),
        };
        take_simple_settings(&mut running, &loaded.config);
        self.in_effect.send_replace(Arc::new(running.clone()));
        self.next_secrets.lock().clone_from(&loaded.config.secrets);
        let needs_restart = needing_restart(&running, &loaded.config);
        if let Some(file) = &loaded.file {
            self.sources().require_file(file.clone());
            let file = file.clone();
            let is_blank = tasks::blocking(move || Content::of(&file).is_blank()).await;
            self.had_text.store(matches!(is_blank, Ok(false)), Ordering::Relaxed);
        }
        self.record_success(&applied, &needs_restart);
        let started = loaded.config.upstream.iter().filter(|stream| {
            applied.added.contains(&stream.name) || applied.changed.contains(&stream.name)
        });
        for warning in started.filter_map(stream_warning) {
            tracing::warn!("{warning}");
        }
        let notes = [effects, slips, applied.left_unsent.clone()].concat();
        Ok(Reloaded { file: loaded.file, applied, needs_restart, notes })
    }

    /// Returns the configuration that the gateway would use after a restart. Changes nothing.
    ///
    /// # Errors
    /// With all errors that would prevent the start.
    pub async fn config_after_restart(&self) -> Result<Config, String> {
        let loaded = self.load().await;
        loaded.map(|loaded| loaded.config).map_err(|errors| errors.join("\n"))
    }

    async fn load(&self) -> Result<Loaded, Vec<String>> {
        let sources = self.sources().clone();
        let loaded = tasks::blocking(move || load_again(&sources)).await;
        loaded.unwrap_or_else(|error| Err(vec![error.to_string()]))
    }

    /// Polls the file and reloads it when it has changed, until the token is cancelled.
    pub async fn watch(self: Arc<Self>, token: CancellationToken) {
        let Some(path) = self.sources().path() else { return };
        // Dropping the sender ends the polling.
        let (_running, stop) = crossbeam_channel::bounded(0);
        let first = tasks::blocking({
            let path = path.clone();
            move || Content::of(&path)
        });
        let Ok(first) = first.await else { return };
        self.had_text.store(first != Content::Nothing && !first.is_blank(), Ordering::Relaxed);

        let mut watched = Watched::new(first);
        loop {
            let (path, stop) = (path.clone(), stop.clone());
            // One thread sleeps and reads. A timer of the runtime would wake three for each read.
            let changed = tasks::blocking(move || watched.wait_until_due(&path, &stop));
            let Some(Ok(Some(changed))) = token.run_until_cancelled(changed).await else { return };
            watched = changed;

            // A program that failed to write the file leaves it empty, and the defaults would publish what its routes
            // have kept private.
            if watched.before.is_blank() && self.had_text.load(Ordering::Relaxed) {
                self.record_failure(vec![EMPTIED.to_owned()]);
                continue;
            }
            // Errors are logged and shown in the status.
            let _ = self.reload().await;
        }
    }

    fn sources(&self) -> parking_lot::MutexGuard<'_, Sources> {
        self.sources.lock()
    }

    fn record_failure(&self, errors: Vec<String>) -> Vec<String> {
        let mut state = self.state.lock();
        // The same errors are logged only once; each caller still gets them.
        if state.errors != errors {
            for error in &errors {
                tracing::error!("{error}");
            }
            tracing::error!("configuration rejected; the previous one stays in effect");
            state.errors.clone_from(&errors);
        }
        errors
    }

    fn record_success(&self, applied: &Applied, needs_restart: &[String]) {
        let mut state = self.state.lock();
        for (what, names) in
            [("new", &applied.added), ("changed", &applied.changed), ("removed", &applied.removed)]
        {
            if !names.is_empty() {
                tracing::info!("{what} streams in the configuration: {}", names.join(", "));
            }
        }
        if state.needs_restart != needs_restart && !needs_restart.is_empty() {
            let names = needs_restart.join(", ");
            tracing::warn!("restart required for changed settings: {names}");
        }
        if !state.errors.is_empty() {
            tracing::info!("configuration is valid again");
        }
        state.errors.clear();
        state.needs_restart = needs_restart.to_vec();
        state.read_at = unix_now();
    }
}

impl Reloading {
    /// Applies the settings that can change without a restart, and records them in `running`.
    async fn take(&self, running: &mut Config, next: &Config) -> Result<Applied, StoreError> {
        let private = &self.routing.private;
        let named = next.private_topic.iter().map(|topic| &topic.name);
        let later: Vec<TopicName> = named.filter(|name| !private.contains(name)).cloned().collect();
        // Naming a topic that a command has made private changes nothing, unless the table has settings.
        for topic in next.private_topic.iter().filter(|t| t.readers.is_empty() && !t.replicas) {
            let is_new = running.private_topic.iter().all(|other| other.name != topic.name);
            if is_new && private.contains(&topic.name) {
                running.private_topic.push(topic.clone());
            }
        }
        // Topics are joined first, because a stream may use a new one.
        let joined = self.topics.join_configured(&next.topics.join).await;
        self.streams.private_later(later.clone());
        let applied = self.streams.apply(&next.upstream).await;
        if applied.is_ok() {
            running.upstream.clone_from(&next.upstream);
            self.deliveries.configure_outbox(&next.outbox);
            running.outbox.clone_from(&next.outbox);
            // Some of these topics become private only after a restart. Until then a public topic may have
            // the same name, and events meant for the private one must not be routed there.
            let is_early = routed_topics(next).any(|topic| later.contains(topic));
            // `topics.from` needs a restart.
            let routes = Routes { shares_groups: routes(running).shares_groups, ..routes(next) };
            if !is_early && self.routing.change(routes) {
                running.topics.default.clone_from(&next.topics.default);
                running.topics.tagged_also_default = next.topics.tagged_also_default;
                running.route.clone_from(&next.route);
            }
            if joined.is_ok() {
                running.topics.join = topics_to_keep(running, next, private);
            }
        }
        // Topics are left last, because streams and routes used them until now. If not all new topics could
        // be joined, none is left, because routes may still need them.
        let left = match joined {
            Ok(()) => self.topics.leave_unconfigured(&running.topics.join).await,
            Err(_) => Ok(()),
        };
        for error in [joined, left].into_iter().filter_map(Result::err) {
            tracing::error!("cannot apply all configured topics: {error}");
        }
        applied
    }
}

/// Takes the settings that their parts read from [`Reload::in_effect`].
fn take_simple_settings(running: &mut Config, next: &Config) {
    running.relay.name.clone_from(&next.relay.name);
    running.relay.page_pictures = next.relay.page_pictures;
    running.storage.daily_backups = next.storage.daily_backups;
}

/// The topics to which events published on `/` are routed.
fn routed_topics(config: &Config) -> impl Iterator<Item = &TopicName> {
    config.route.iter().flat_map(|route| &route.topics).chain(&config.topics.default)
}

/// The public topics to stay in: those of the new configuration, and those that the current routes still use.
/// If these were left, their events would go to other topics and might become public.
fn topics_to_keep(running: &Config, next: &Config, private: &PrivateTopics) -> Vec<TopicName> {
    let mut topics = next.topics.join.clone();
    for topic in routed_topics(running).filter(|topic| !private.contains(topic)) {
        if !topics.contains(topic) {
            topics.push(topic.clone());
        }
    }
    topics
}

/// Reads the configuration again. Blocks.
fn load_again(sources: &Sources) -> Result<Loaded, Vec<String>> {
    if let Some(path) = sources.path()
        && std::fs::metadata(&path).is_ok_and(|metadata| !metadata.is_file() && !metadata.is_dir())
    {
        // A pipe would now be empty, which is a valid configuration, or would block because nothing writes to
        // it.
        let text =
            "cannot reload a configuration that was read from a pipe; use a file with --config";
        return Err(vec![format!("{}: {text}", path.display())]);
    }
    let stamp = || {
        let metadata = std::fs::metadata(sources.path()?).ok()?;
        Some((metadata.modified().ok()?, metadata.len()))
    };
    let loaded = read_stable(stamp, || config::load(sources)).ok_or_else(|| {
        vec!["the configuration file keeps changing and was not loaded".to_owned()]
    })?;
    loaded.map_err(|errors| errors.iter().map(ToString::to_string).collect())
}

/// Repeats reading until the file's stamp is the same before and after, because half a file may be a valid
/// configuration, too. Returns `None` if it changes in every attempt.
fn read_stable<S: PartialEq, T>(stamp: impl Fn() -> S, read: impl Fn() -> T) -> Option<T> {
    for attempt in 0..TRIES {
        if attempt > 0 {
            std::thread::sleep(REREAD_DELAY);
        }
        let before = stamp();
        let read = read();
        if stamp() == before {
            return Some(read);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_file_is_loaded_when_it_is_stable_and_a_pipe_never() {
        let text = |text: &str| Content::Text(text.into());
        let mut pipe = Watched::new(Content::Nothing);
        assert!(!pipe.is_due(Content::Nothing) && !pipe.is_due(Content::Nothing));
        assert!(!pipe.is_due(text("a file now")) && pipe.is_due(text("a file now")));
        let mut file = Watched::new(text("a"));
        assert!(file.is_due(text("a")), "it may have changed since the start");
        assert!(!file.is_due(text("a")) && !file.is_due(text("b")) && !file.is_due(text("a")));
        assert!(!file.is_due(Content::Nothing) && file.is_due(Content::Nothing));
    }

    #[test]
    fn a_file_that_changes_during_a_read_is_read_again() {
        // The number of reads during which the file changes.
        for (writings, expected) in [(0, Some(1)), (2, Some(3)), (TRIES, None)] {
            let (written, readings) = (Cell::new(0), Cell::new(0));
            let read = || {
                readings.set(readings.get() + 1);
                written.set(readings.get().min(writings));
                readings.get()
            };
            assert_eq!(read_stable(|| written.get(), read), expected);
        }
    }

    #[cfg(unix)]
    #[test]
    fn a_pipe_is_not_read_again() {
        use std::os::fd::AsRawFd;
        let (pipe, _writer) = std::io::pipe().unwrap();
        let file = Some(format!("/dev/fd/{}", pipe.as_raw_fd()).into());
        let errors = load_again(&Sources { file, ..Sources::default() }).unwrap_err();
        assert!(errors[0].contains("read from a pipe"), "{errors:?}");
    }

    #[test]
    fn a_topic_that_routes_use_is_not_left() {
        let config = |join: &[&str], default: &[&str]| {
            let names = |names: &[&str]| names.iter().map(|n| TopicName::new(n).unwrap()).collect();
            let mut config = Config::default();
            (config.topics.join, config.topics.default) = (names(join), names(default));
            config
        };
        let private = PrivateTopics::default();
        private.insert(&TopicName::new("den").unwrap());
        let running = config(&["town", "diary", "inn"], &["diary", "den"]);
        let stay = topics_to_keep(&running, &config(&["town", "port"], &[]), &private);
        assert_eq!(stay, config(&["town", "port", "diary"], &[]).topics.join);
    }
}
