//! Runs commands in the gateway that uses the data directory or, if there is none, directly on the files.
//! The lock of the directory decides which.

use std::{
    fs::{File, TryLockError},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use futures_util::{StreamExt, future::LocalBoxFuture};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use super::control_client::{exchange, is_answering};
use super::{Failure, GlobalArgs, Outcome, Overrides, logging, run::StopSignal};
use crate::{
    app::{Offline, restore::configuration},
    audit::Actor,
    commands::{self, AnyCommand, Command, Line, LongCommand, Needs, Reply, proxy::UsesProxy},
    config,
    data_dir::{self, DataDir, DataDirError, replace},
    upstream::relays::ProxyRules,
};

/// How long a command waits for a data directory that is locked, but does not answer.
const BUSY_TIMEOUT: Duration = Duration::from_secs(30);
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Shorter waits are not mentioned.
const BUSY_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// What to do if the data directory has no database.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Missing {
    Create,
    Refuse,
}

/// Dropping it stops all parts. Acknowledged events are already on disk.
pub(super) struct Session {
    pub data_dir: PathBuf,
    /// The proxy that this process was asked to use.
    proxy: ProxyRules,
    /// `None` only during the drop.
    runtime: Option<Runtime>,
    offline: Option<Offline>,
    /// Whether Ctrl-C ends a command in flight, instead of the process.
    is_interruptible: bool,
    started_at: Instant,
}

impl Session {
    /// For commands that need a running gateway. They fail if there is none.
    pub fn connect(data_dir: PathBuf) -> Outcome<Self> {
        let runtime = Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::other(format!("cannot start: {error}")))?;
        let session = Self {
            data_dir,
            proxy: ProxyRules::default(),
            runtime: Some(runtime),
            offline: None,
            is_interruptible: false,
            started_at: Instant::now(),
        };
        // After a timeout, the command itself finds the directory in use.
        session.wait_while_busy();
        Ok(session)
    }

    /// Like [`Self::connect`], with the data directory and the proxy that the user has asked for.
    pub fn connect_as(global: &GlobalArgs) -> Outcome<Self> {
        let mut session = Self::connect(data_dir(global)?)?;
        session.proxy = super::proxy::rules(global);
        Ok(session)
    }

    /// Waits for a gateway that is starting or stopping, or for another command. Returns whether the
    /// directory is now free or answers.
    fn wait_while_busy(&self) -> bool {
        // Other users could fake the lock.
        if data_dir::check(&self.data_dir).is_err() {
            return false;
        }
        let mut has_notified = false;
        while self.started_at.elapsed() < BUSY_TIMEOUT {
            if !is_locked(&self.data_dir) || self.runtime().block_on(self.is_answering()) {
                return true;
            }
            if !has_notified && self.started_at.elapsed() >= BUSY_NOTICE_DELAY {
                has_notified = true;
                eprintln!(
                    "waiting for the gateway or command that uses {}",
                    self.data_dir.display()
                );
            }
            std::thread::sleep(BUSY_POLL_INTERVAL);
        }
        false
    }

    pub fn open_for<C: Command>(global: &GlobalArgs) -> Outcome<Self> {
        Self::open(global, C::NEEDS, Missing::Refuse)
    }

    /// If a command can do without a running gateway, says on standard error whether there is one.
    pub fn open(global: &GlobalArgs, needs: Needs, missing: Missing) -> Outcome<Self> {
        let mut session = Self::connect_as(global)?;
        if needs == Needs::RunningGateway || session.finds_gateway() {
            return Ok(session);
        }
        let data_dir = &session.data_dir;
        let has_database = data_dir.join("gateway.db").exists() || replace::is_begun(data_dir);
        if missing == Missing::Refuse && !has_database {
            return Err(Failure::other(format!(
                "no gateway is running in {}, and there is no database in it; name another data \
                 directory with --data-dir",
                data_dir.display()
            )));
        }
        session.use_files(&global.stopped_sources(), &global.load_stopped()?.config, needs)?;
        Ok(session)
    }

    /// Locks the data directory, and runs further commands on its files, unless a gateway starts first.
    pub fn use_files(
        &mut self,
        sources: &config::Sources,
        config: &config::Config,
        needs: Needs,
    ) -> Outcome {
        let locked = loop {
            match lock(&self.data_dir) {
                // Another process has locked it since the first check.
                Err(Failure::NotListening(_)) if self.wait_while_busy() => {}
                locked => break locked?,
            }
            if self.finds_gateway() {
                return Ok(());
            }
        };
        // An invalid RUST_LOG is ignored here; `run` reports it.
        let _ = logging::init_quietly();
        let offline = self.runtime().block_on(async {
            let restored = configuration::finish(sources, &self.data_dir).await?;
            Offline::start(restored.as_ref().map_or(config, |loaded| &loaded.config), locked, needs)
                .await
        });
        self.offline = Some(offline.map_err(|error| Failure::other(format!("{error:#}")))?);
        Ok(())
    }

    /// Prepares for a command that may take long, and says on standard error if a gateway is running.
    pub fn finds_gateway(&mut self) -> bool {
        self.is_interruptible = true;
        let is_running = self.runtime().block_on(self.is_answering());
        if is_running {
            eprintln!("using the gateway running in {}", self.data_dir.display());
        }
        is_running
    }

    pub async fn is_answering(&self) -> bool {
        is_answering(&self.data_dir).await
    }

    pub fn is_offline(&self) -> bool {
        self.offline.is_some()
    }

    pub fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("only the drop takes it")
    }

    /// Waits for the work, or for Ctrl-C.
    pub fn wait<T>(&self, work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        self.wait_boxed(Box::pin(work))
    }

    /// Compiled once for each type of result, instead of once for each command.
    fn wait_boxed<T>(&self, work: LocalBoxFuture<'_, Outcome<T>>) -> Outcome<T> {
        self.runtime().block_on(async {
            // Without a handler, the signal ends the program directly.
            let Some(Ok(mut signal)) = self.is_interruptible.then(StopSignal::new) else {
                return work.await;
            };
            tokio::select! {
                outcome = work => outcome,
                () = signal.received() => Err(Failure::Interrupted),
            }
        })
    }

    /// Asks a question on the terminal. The default is no.
    pub fn confirm(&self, question: &str) -> Outcome<bool> {
        eprint!("{question} [y/N] ");
        let read = || std::io::stdin().lines().next();
        let answer = self.wait(async { Ok(crate::tasks::blocking(read).await) })?;
        Ok(
            matches!(answer, Ok(Some(Ok(line))) if ["y", "yes"].contains(&&*line.trim().to_lowercase())),
        )
    }

    pub fn ask<C: Command>(&self, command: &C) -> Outcome<C::Reply> {
        self.read(&self.ask_json(command)?)
    }

    /// The reply as it was sent, with the fields of any version.
    pub fn ask_json(&self, command: &impl Command) -> Outcome<Value> {
        self.wait(self.send(command, &mut |_| Ok(())))
    }

    /// An error of `on_step` cancels the command.
    pub fn follow<C: LongCommand>(
        &self,
        command: &C,
        mut on_step: impl FnMut(C::Step) -> Outcome,
    ) -> Outcome<C::Reply> {
        self.read(&self.wait(self.send(command, &mut |step| on_step(self.read(&step)?)))?)
    }

    pub fn read<T: DeserializeOwned>(&self, reply: &Value) -> Outcome<T> {
        Deserialize::deserialize(reply).map_err(|error| {
            self.broken(format!(
                "the answer is not understood: {error}; restart it if its version is older"
            ))
        })
    }

    pub async fn send<C: Command>(
        &self,
        command: &C,
        on_step: &mut dyn FnMut(Value) -> Outcome,
    ) -> Outcome<Value> {
        self.check_proxy(&command.new_relays()).await?;
        self.send_unchecked(command, on_step).await
    }

    /// For the relays of a change that this process makes itself, in the gateway's configuration.
    pub fn require_proxy(&self, relays: &[String]) -> Outcome {
        self.wait(self.check_proxy(relays))
    }

    /// Fails if the gateway would reach one of these relays without the proxy of this process.
    async fn check_proxy(&self, relays: &[String]) -> Outcome {
        for check in UsesProxy::of(&self.proxy, relays).map_err(Failure::Refused)? {
            self.send_unchecked(&check, &mut |_| Ok(())).await?;
        }
        Ok(())
    }

    async fn send_unchecked<C: Command>(
        &self,
        command: &C,
        on_step: &mut dyn FnMut(Value) -> Outcome,
    ) -> Outcome<Value> {
        if let Some(offline) = &self.offline {
            return self.run_offline(offline, Box::new(command.clone()), on_step).await;
        }
        let request = commands::encode(command).map_err(|error| self.broken(error.to_string()))?;
        exchange(&self.data_dir, request, C::TIMEOUT, on_step).await
    }

    async fn run_offline(
        &self,
        offline: &Offline,
        command: Box<dyn AnyCommand>,
        on_step: &mut dyn FnMut(Value) -> Outcome,
    ) -> Outcome<Value> {
        let mut lines = match command.execute(offline.gateway.clone(), Actor::Operator).await {
            Reply::Done(reply) => return Ok(reply),
            Reply::Refused(error) => return Err(Failure::Refused(error)),
            Reply::Lines(lines) => lines,
        };
        loop {
            match lines
                .next()
                .await
                .ok_or_else(|| self.broken("the answer ended too early".to_owned()))?
            {
                Line::Progress(step) => on_step(step)?,
                Line::Done(reply) => return Ok(reply),
                Line::Refused(error) => return Err(Failure::Refused(error)),
            }
        }
    }

    fn broken(&self, why: String) -> Failure {
        Failure::Broken { path: self.data_dir.clone(), why }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let Some(runtime) = self.runtime.take() else { return };
        if let Some(offline) = self.offline.take() {
            runtime.block_on(offline.stop());
        }
        runtime.shutdown_timeout(Duration::from_secs(1));
    }
}

/// The data directory from the flags or the environment. It is refused if other users can change it, because
/// they could answer in place of the running gateway.
pub(super) fn data_dir(global: &GlobalArgs) -> Outcome<PathBuf> {
    let (path, _) =
        config::data_dir(&global.sources(Overrides::default())).map_err(Failure::usage)?;
    match data_dir::check(&path) {
        Ok(()) => Ok(path),
        Err(insecure) => Err(Failure::other(DataDirError::Insecure { path, insecure })),
    }
}

/// Locks a data directory, and says on standard error that its files are used.
pub(super) fn lock(data_dir: &Path) -> Outcome<DataDir> {
    if config::system::is_foreign_to_root(data_dir) {
        return Err(Failure::other(format!(
            "no gateway is running in {}, and it could not use files that root creates there; start it, \
             or run this command as its user: sudo -u nostr-gateway nostr-gateway …",
            data_dir.display()
        )));
    }
    let locked = DataDir::open(data_dir).map_err(|error| match error {
        DataDirError::InUse(path) => Failure::NotListening(path),
        error => Failure::other(error),
    })?;
    eprintln!("no gateway is running; using the files in {}", data_dir.display());
    Ok(locked)
}

/// Whether the directory is locked, even if no control socket answers.
pub(super) fn is_locked(data_dir: &Path) -> bool {
    let lock = File::options().write(true).open(data_dir.join("lock"));
    lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
}
