//! Runs a command in the gateway that uses the data directory or, if there is none, directly on the files.
//! The lock of the directory decides which.

use std::{
    ops::ControlFlow,
    path::{Path, PathBuf},
    process::ExitCode,
};

use futures_util::StreamExt;
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{
    GlobalArgs, Overrides,
    control::{self, ControlError},
    logging, read,
    run::StopSignal,
    sources,
};
use crate::{
    admin::api::{Command, Line, Reply},
    app::{Offline, RequiredParts},
    config,
    data_dir::{DataDir, DataDirError, replace},
};

/// What to do if the data directory has no database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Missing {
    Make,
    Refuse,
}

/// Runs commands in the running gateway or on its files.
pub(super) struct CommandTarget {
    pub runtime: Runtime,
    pub data_dir: PathBuf,
    way: TargetKind,
}

enum TargetKind {
    Running,
    Offline(Box<Offline>),
}

impl CommandTarget {
    /// Finds out whether a gateway is running, and prints this or an error to standard error.
    pub fn open(
        global_args: &GlobalArgs,
        needs: RequiredParts,
        missing: Missing,
    ) -> Result<Self, ExitCode> {
        let data_dir = control::data_dir(global_args.clone())?;
        let fails = |why: String| {
            eprintln!("{why}");
            ExitCode::FAILURE
        };
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
        let runtime = runtime.map_err(|error| fails(format!("cannot start: {error}")))?;
        if runtime.block_on(control::is_answering(&data_dir)) {
            return Ok(Self::running(runtime, data_dir));
        }
        let has_database = data_dir.join("gateway.db").exists() || replace::is_begun(&data_dir);
        if missing == Missing::Refuse && !has_database {
            return Err(fails(format!(
                "no gateway is running in {}, and there is no database in it; name another data \
                 directory with --data-dir",
                data_dir.display()
            )));
        }
        let config = read(&sources(global_args.clone(), Overrides::default()))?.config;
        let locked = lock(&data_dir)?;
        eprintln!("no gateway is running; using the files in {}", data_dir.display());
        // An invalid RUST_LOG is ignored here; `run` reports it.
        let _ = logging::init_quietly();
        let offline = runtime.block_on(Offline::start(&config, locked, needs));
        let offline = offline.map_err(|error| fails(format!("{error:#}")))?;
        Ok(Self { runtime, data_dir, way: TargetKind::Offline(Box::new(offline)) })
    }

    /// Uses the gateway that is running in the data directory, and prints this to standard error.
    pub fn running(runtime: Runtime, data_dir: PathBuf) -> Self {
        eprintln!("using the gateway running in {}", data_dir.display());
        Self { runtime, data_dir, way: TargetKind::Running }
    }

    /// Whether commands run in a gateway, and not on the files.
    pub fn is_running(&self) -> bool {
        matches!(self.way, TargetKind::Running)
    }

    /// Runs a command. `progress` is called for each progress line, and can cancel the command.
    ///
    /// # Errors
    /// When the command fails or is cancelled.
    pub async fn run(
        &self,
        command: Command,
        mut progress: impl FnMut(Value) -> ControlFlow<()>,
    ) -> Result<Value, ControlError> {
        let offline = match &self.way {
            TargetKind::Running => {
                return control::exchange(&self.data_dir, command, progress).await;
            }
            TargetKind::Offline(offline) => offline,
        };
        let mut lines = match offline.run(command).await {
            Reply::Done(value) => return Ok(value),
            Reply::Refused(refusal) => return Err(ControlError::Refused(refusal)),
            Reply::Lines(lines) => lines,
        };
        while let Some(line) = lines.next().await {
            match line {
                Line::Progress(value) => {
                    if progress(value).is_break() {
                        return Err(ControlError::GivenUp);
                    }
                }
                Line::Done(value) => return Ok(value),
                Line::Refused(refusal) => return Err(ControlError::Refused(refusal)),
            }
        }
        let why = "the answer ended too early".to_owned();
        Err(ControlError::Broken { path: self.data_dir.clone(), why })
    }

    /// Runs a command until it ends or Ctrl-C is pressed.
    ///
    /// # Errors
    /// When the command fails, or is cancelled or interrupted.
    pub fn ask(
        &self,
        command: Command,
        progress: impl FnMut(Value) -> ControlFlow<()>,
    ) -> Result<Value, ControlError> {
        self.runtime.block_on(async {
            tokio::select! {
                answer = self.run(command, progress) => answer,
                () = interrupted() => Err(ControlError::Interrupted),
            }
        })
    }

    /// Stops all parts. Acknowledged events are already on disk.
    pub fn close(self) {
        if let TargetKind::Offline(offline) = self.way {
            self.runtime.block_on(offline.stop());
        }
        self.runtime.shutdown_timeout(std::time::Duration::from_secs(1));
    }
}

/// A `progress` function that does nothing.
pub(super) fn ignore_progress(_: Value) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

/// Locks a data directory, and prints an error if this fails.
pub(super) fn lock(data_dir: &Path) -> Result<DataDir, ExitCode> {
    if config::system::is_foreign_to_root(data_dir) {
        eprintln!(
            "no gateway is running in {}, and it could not use files that root creates there; start it, \
             or run this command as its user: sudo -u nostr-gateway nostr-gateway …",
            data_dir.display()
        );
        return Err(ExitCode::FAILURE);
    }
    DataDir::open(data_dir).map_err(|error| match error {
        DataDirError::InUse(path) => ControlError::NotListening(path).report(),
        error => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    })
}

/// Waits for a stop signal.
pub(super) async fn interrupted() {
    match StopSignal::new() {
        Ok(mut signal) => signal.received().await,
        // Without a handler, the signal ends the program directly.
        Err(_) => std::future::pending().await,
    }
}
