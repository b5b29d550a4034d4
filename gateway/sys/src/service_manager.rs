//! Reports the gateway's state to systemd, or to another service manager with its protocol (`sd_notify`).
//! Without `NOTIFY_SOCKET` in the environment, nothing is sent.

mod handover;
#[cfg(unix)]
mod notification;

use std::{path::Path, time::Duration};

pub use handover::{Handover, UnknownSocket};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

/// Interval between checks for a new status line, unless the watchdog needs a shorter one.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);

/// Whether the machine was booted with systemd, as sd_booted(3) tells.
pub fn is_systemd_running() -> bool {
    Path::new("/run/systemd/system").exists()
}

fn is_listening() -> bool {
    cfg!(unix) && std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Sends `NAME=value` lines.
#[cfg(unix)]
fn notify(lines: &str) {
    if let Err(error) = notification::send(lines, None) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}

#[cfg(not(unix))]
fn notify(_lines: &str) {}

/// The time within which the service manager expects a sign of life.
fn watchdog_timeout() -> Option<Duration> {
    #[cfg(unix)]
    return sd_notify::watchdog_enabled().filter(|timeout| !timeout.is_zero());
    #[cfg(not(unix))]
    None
}

/// Reports that the gateway is ready. Then feeds the watchdog and updates the status line until the token is
/// cancelled. A `health_problem` such as a full disk is only shown, because a restart would not end it.
pub async fn report(
    serving: String,
    health_problem: impl Fn() -> Option<String>,
    token: CancellationToken,
) {
    if !is_listening() {
        return;
    }
    let timeout = watchdog_timeout();
    if let Some(timeout) = timeout {
        // Starts the watchdog again after `restarting`.
        notify(&format!("WATCHDOG_USEC={}", timeout.as_micros()));
    }
    notify(&format!("READY=1\nSTATUS={serving}"));
    let period = timeout.map_or(STATUS_INTERVAL, |timeout| STATUS_INTERVAL.min(timeout / 3));
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while token.run_until_cancelled(ticks.tick()).await.is_some() {
        notify(&format!("WATCHDOG=1\nSTATUS={}", health_problem().as_ref().unwrap_or(&serving)));
    }
}

/// Reports that the process is about to replace itself. Stops the watchdog, because a start can take minutes.
pub fn restarting() {
    notify("WATCHDOG_USEC=0\nSTATUS=restoring a backup");
}

/// Reports that the gateway is shutting down.
pub fn stopping() {
    notify("STOPPING=1\nSTATUS=shutting down");
}
