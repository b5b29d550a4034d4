//! Starts all parts of the gateway, connects them with each other, and stops them in order.

#[cfg(test)]
mod audience_tests;
mod banner;
mod gateway_core;
mod offline;
mod phone;
mod ports;
mod reload;
pub mod restore;
mod sites;
mod start;

use std::{io::Write as _, sync::Arc, time::Duration};

pub(crate) use gateway_core::client_options;
pub use gateway_core::{Activity, GatewayCore};
pub use offline::Offline;
pub use phone::{Phone, PhoneState};
pub use reload::{Reload, ReloadState, Reloaded};
pub use sites::{SiteChange, SiteState, SiteStatus, Sites};

use crate::{data_dir::DataDir, gossip::Gossip, tasks::Tasks, upstream::Streams};
use banner::Banner;
use restore::{Prepared, RestoreReceiver};

/// Time limit for each step of the shutdown.
const STOP_STEP_TIMEOUT: Duration = Duration::from_secs(5);

fn warn_stop_timeout(what: &str) {
    tracing::warn!("{what} did not stop in time");
}

/// A running gateway.
pub struct App {
    local: GatewayCore,
    gossip: Arc<Gossip>,
    /// Listener and sessions; stopped first.
    clients: Tasks,
    /// Upstream streams, and the tasks that start and stop them.
    upstreams: Tasks,
    streams: Arc<Streams>,
    /// Tasks that other parts depend on; stopped last.
    background: Tasks,
    banner: Banner,
    /// Receives backups that will replace the data.
    restore_requests: RestoreReceiver,
    reload: Arc<Reload>,
    data_dir: DataDir,
}

impl App {
    /// Prints the addresses and state of all parts to stdout. The last line is `ready`.
    pub fn announce(&self) {
        let banner = self.banner.to_string();
        // A closed or paused stdout must not stop the gateway.
        let _ = crate::tasks::thread("banner", move || {
            _ = std::io::stdout().write_all(crate::terminal::escape(&banner).as_bytes())
        });
    }

    /// The port of the relay.
    pub fn port(&self) -> u16 {
        self.banner.relay.port()
    }

    /// Starts to reload the configuration. The result is logged.
    pub fn reload(&self) {
        let reload = self.reload.clone();
        self.upstreams.spawn("reload", async move {
            if reload.reload().await.is_ok() {
                tracing::info!("configuration reloaded");
            }
        });
    }

    /// Waits for a backup that will replace the data. The gateway must then stop and start again.
    pub async fn restore_requested(&mut self) -> Prepared {
        self.restore_requests.backup().await
    }

    /// Stops all parts, starting with those that receive events: clients, upstream relays, mail, topics, the
    /// pipeline, the store. Acknowledged events are then on disk, and those in flight have been answered.
    /// The data directory stays locked until the result is dropped.
    pub async fn stop(self) -> DataDir {
        // Must come first: clients must not wait for slow plugin programs until their time limit ends.
        self.local.plugins.close();
        if !self.clients.stop(STOP_STEP_TIMEOUT).await {
            warn_stop_timeout("client connections");
        }
        let (tasks_stopped, streams_stopped) =
            tokio::join!(self.upstreams.stop(STOP_STEP_TIMEOUT), self.streams.stop());
        if !tasks_stopped || !streams_stopped {
            warn_stop_timeout("upstream streams");
        }
        self.gossip.send_remaining_mail().await;
        self.gossip.shutdown().await;
        self.local.stop_pipeline().await;
        if !self.background.stop(STOP_STEP_TIMEOUT).await {
            warn_stop_timeout("background tasks");
        }
        self.local.stop_store().await;
        self.data_dir
    }
}
