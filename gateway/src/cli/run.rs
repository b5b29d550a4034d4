//! `nostr-gateway run`: runs the gateway until it gets a stop signal. Reloads its configuration on SIGHUP,
//! and restarts it after a restore.

use std::{io, time::Duration};

use anyhow::Context;
use tokio::signal;
use tokio_util::sync::CancellationToken;

use super::{Failure, INTERRUPTED, Outcome, USAGE, logging, topic_names};
use crate::{
    app::{App, restore::configuration},
    config::{self, Loaded, Sources},
    data_dir::{DataDir, network},
    log_queue,
    permissions::Trust,
    service_manager::{self, Handover},
    tasks::Tasks,
};

/// The hidden flag of a gateway that restarts itself after a restore. Its value is the port of the relay.
#[cfg(unix)]
const AFTER_RESTORE: &str = "--after-restore";
/// How long the restarted gateway waits if another command has locked the data directory first.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);

pub fn run(sources: Sources, after_restore: Option<u16>) -> Outcome {
    let loaded = config::load(&sources).map_err(|errors| {
        let format = config::log_format(&sources);
        errors.iter().for_each(|error| logging::print_error(format, error));
        Failure::Reported(USAGE)
    })?;
    let refuse = |error: String| {
        logging::print_error(loaded.config.log.format, &error);
        Failure::Reported(USAGE)
    };
    topic_names::check_flags(&sources, &loaded.data_dir).map_err(refuse)?;
    logging::init(loaded.config.log.format).map_err(|error| refuse(error.to_string()))?;

    let _log = log_queue::start();
    for warning in loaded.config.warnings() {
        tracing::warn!("{warning}");
    }
    start(loaded, sources, after_restore).map_err(|error| {
        tracing::error!("{error:#}");
        Failure::Reported(1)
    })
}

fn start(loaded: Loaded, sources: Sources, after_restore: Option<u16>) -> anyhow::Result<()> {
    let handover = Handover::inherit().context("cannot use the sockets of the service manager")?;
    crate::allocator::begin();
    // With huge pages an idle gateway uses three times the memory and is not faster. It also works if they
    // cannot be disabled.
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().context("cannot start")?;
    let result = runtime.block_on(serve(loaded, sources, after_restore, handover));
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

async fn serve(
    loaded: Loaded,
    mut sources: Sources,
    after_restore: Option<u16>,
    mut handover: Handover,
) -> anyhow::Result<()> {
    let mut reload = ReloadSignal::new()?;
    let data_dir = DataDir::open_to_run(&loaded.data_dir, after_restore.map(|_| LOCK_TIMEOUT))?;
    let loaded = configuration::finish(&sources, data_dir.path()).await?.unwrap_or(loaded);
    if let Some(file) = loaded.file {
        sources.require_file(file);
    }

    if let Some(insecure) = Trust::of_process().foreign_parent(data_dir.path()) {
        tracing::warn!("{insecure}");
    }
    if let Some(found) = network::find(data_dir.path()) {
        tracing::warn!("{found}; {}", network::ADVICE);
    }
    if let Some(warning) = sources.sharing_warning(data_dir.path()) {
        tracing::warn!("{warning}");
    }

    let started_with = sources.clone();
    let path = data_dir.path().to_owned();
    let mut stop = StopSignal::new()?;
    let mut app = tokio::select! {
        app = App::start(loaded.config, sources, data_dir, after_restore, &mut handover) => app?,
        () = stop.received() => {
            tracing::info!("stopped while starting");
            return Ok(());
        }
    };
    started_with.record_start(&path);
    app.announce();
    let backup = loop {
        tokio::select! {
            () = stop.received() => break None,
            () = reload.received() => app.reload(),
            backup = app.restore_requested() => break Some(backup),
        }
    };
    let is_over = CancellationToken::new();
    match &backup {
        Some(_) => {
            tracing::info!("restarting to restore a backup");
            service_manager::restarting();
        }
        None => end(&is_over),
    }
    let signals = Tasks::new();
    signals.spawn("signals", {
        let is_over = is_over.clone();
        async move {
            if !is_over.is_cancelled() {
                stop.received().await;
                end(&is_over);
            }
            stop.received().await;
            log_queue::finish();
            std::process::exit(INTERRUPTED.into());
        }
    });
    let port = app.port();
    let data_dir = app.stop().await;
    if let Some(Err(error)) = backup.map(|backup| backup.decide(&data_dir)) {
        tracing::error!("backup not restored, existing data unchanged: {error}");
    }
    if !is_over.is_cancelled() {
        // This replaces the process, which also releases the lock and ends the remaining tasks.
        return Err(start_again(port, &handover)).context("cannot restart");
    }
    drop(data_dir);
    tracing::info!("stopped");
    Ok(())
}

/// Marks the shutdown as final: the gateway does not restart any more.
fn end(is_over: &CancellationToken) {
    tracing::info!("shutting down; repeat the signal to stop immediately");
    service_manager::stopping();
    is_over.cancel();
}

/// Replaces this process by the same program with the same arguments. The process id stays, so a service
/// supervisor does not notice. All threads and open files are gone, except the sockets of `handover`. Returns
/// only if it fails.
#[cfg(unix)]
fn start_again(port: u16, handover: &Handover) -> io::Error {
    use std::{ffi::OsString, os::unix::process::CommandExt, path::PathBuf};
    let program = match std::env::current_exe() {
        // The file has been replaced or removed. This starts the program that is running now.
        Ok(path) if cfg!(target_os = "linux") && !path.exists() => PathBuf::from("/proc/self/exe"),
        Ok(path) => path,
        Err(error) => return error,
    };
    // The flag is there already after an earlier restore.
    let is_ours =
        |argument: &OsString| argument.as_encoded_bytes().starts_with(AFTER_RESTORE.as_bytes());
    let arguments = std::env::args_os().skip(1).filter(|argument| !is_ours(argument));
    let after_restore = format!("{AFTER_RESTORE}={port}");
    let mut command = std::process::Command::new(program);
    command.args(arguments).arg(after_restore);
    crate::upstream::relays::proxy_environment::pass_on(&mut command);
    log_queue::finish();
    handover.pass_on(&mut command).err().unwrap_or_else(|| command.exec())
}

/// Never called, because a running gateway accepts no restore on these systems.
#[cfg(not(unix))]
fn start_again(_port: u16, _handover: &Handover) -> io::Error {
    io::ErrorKind::Unsupported.into()
}

/// SIGHUP as a request to reload the configuration.
struct ReloadSignal {
    #[cfg(unix)]
    hangup: signal::unix::Signal,
    #[cfg(unix)]
    had_terminal: bool,
}

#[cfg(unix)]
impl ReloadSignal {
    /// The exit code that shells report for SIGHUP.
    const HUNG_UP: i32 = 129;

    fn new() -> io::Result<Self> {
        let hangup = signal::unix::signal(signal::unix::SignalKind::hangup())?;
        Ok(Self { hangup, had_terminal: Self::has_terminal() })
    }

    /// Ends the process if the signal means that its terminal was closed. It would go on unseen otherwise.
    async fn received(&mut self) {
        self.hangup.recv().await;
        if self.had_terminal && !Self::has_terminal() {
            std::process::exit(Self::HUNG_UP);
        }
    }

    /// False after a hangup, too.
    fn has_terminal() -> bool {
        use io::IsTerminal;
        io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
    }
}

#[cfg(not(unix))]
impl ReloadSignal {
    fn new() -> io::Result<Self> {
        Ok(Self {})
    }

    async fn received(&mut self) {
        std::future::pending().await
    }
}

/// Ctrl-C or the stop signal of a service supervisor.
pub(super) struct StopSignal {
    #[cfg(unix)]
    terminate: signal::unix::Signal,
    #[cfg(unix)]
    interrupt: signal::unix::Signal,
    #[cfg(windows)]
    console: (signal::windows::CtrlC, signal::windows::CtrlBreak, signal::windows::CtrlClose),
}

impl StopSignal {
    #[cfg(unix)]
    pub(super) fn new() -> std::io::Result<Self> {
        use signal::unix::{SignalKind, signal};
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    #[cfg(unix)]
    pub(super) async fn received(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }

    #[cfg(windows)]
    pub(super) fn new() -> std::io::Result<Self> {
        use signal::windows::{ctrl_break, ctrl_c, ctrl_close};
        Ok(Self { console: (ctrl_c()?, ctrl_break()?, ctrl_close()?) })
    }

    /// After its window was closed, a process has five seconds to stop.
    #[cfg(windows)]
    pub(super) async fn received(&mut self) {
        let (ctrl_c, ctrl_break, close) = &mut self.console;
        tokio::select! {
            _ = ctrl_c.recv() => {}
            _ = ctrl_break.recv() => {}
            _ = close.recv() => {}
        }
    }
}
