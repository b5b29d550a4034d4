//! Switches the port for phones on and off, saves that choice, and finds the URLs under which it is reachable.

use std::{
    fs::{self, File},
    io,
    net::{IpAddr, SocketAddr},
    path::{Path, PathBuf},
};

use anyhow::Context;
use futures_util::future::BoxFuture;
use netwatch::interfaces::State;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, mpsc};

use crate::{
    filesystem,
    pipeline::{
        StoreError,
        problems::{Problem, ProblemCode, ProblemSource},
    },
    protocol::is_global,
    relay::{self, MissingAddresses, PhonePort, PhoneSocket},
    tasks,
};

/// An empty file in the data directory that exists while the port is on. It is not a setting, because a system
/// service may not write its configuration file.
const MARKER: &str = "phone-on";

pub struct Phone {
    marker: PathBuf,
    /// With the reason why the port could not be opened at the start.
    port: Mutex<(PhonePort, Option<String>)>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PhoneState {
    pub on: bool,
    /// The most likely one first; empty while the port is closed.
    pub urls: Vec<String>,
    /// Why phones cannot connect, although it is on.
    pub problem: Option<String>,
}

impl Phone {
    /// Opens the port if it was on. The receiver is for the relay's listener.
    pub fn load(data_dir: &Path, address: SocketAddr) -> (Self, mpsc::Receiver<PhoneSocket>) {
        let marker = data_dir.join(MARKER);
        let (mut port, sockets) = PhonePort::new(address);
        let problem = if marker.exists() { port.open().err() } else { None };
        if let Some(problem) = &problem {
            tracing::error!("{problem}; running without the port for phones");
        } else if let Some(address) = port.address()
            && port.missing_address().is_empty()
        {
            tracing::info!(%address, "listening for the phones of owners");
        }
        let port = Mutex::new((port, problem.map(|problem| problem.to_string())));
        (Self { marker, port }, sockets)
    }

    /// Opens the port, now and after every restart.
    ///
    /// # Errors
    /// When it cannot be bound, or the choice cannot be saved.
    pub async fn on(&self) -> anyhow::Result<()> {
        let mut guard = self.port.lock().await;
        let (port, problem) = &mut *guard;
        let was_open = port.address().is_some();
        port.open()?;
        *problem = None;

        // Only a start waits for an address. The user of a command can correct it.
        let saved = match why_unreachable(port) {
            Some(why) => Err(anyhow::anyhow!(why)),
            None => self.save(true).await,
        };
        if saved.is_err() && !was_open {
            port.close().await;
        }
        saved
    }

    /// Closes the port and its connections, even if that cannot be saved.
    ///
    /// # Errors
    /// When the choice cannot be saved.
    pub async fn off(&self) -> anyhow::Result<()> {
        let mut guard = self.port.lock().await;
        let (port, problem) = &mut *guard;
        *problem = None;
        tokio::join!(self.save(false), port.close()).0
    }

    /// Where it listens; `None` while it is closed.
    pub async fn address(&self) -> Option<SocketAddr> {
        self.port.lock().await.0.address()
    }

    pub async fn missing_address(&self) -> MissingAddresses {
        self.port.lock().await.0.missing_address()
    }

    pub async fn state(&self) -> PhoneState {
        let problem = why_unreachable(&self.port.lock().await.0);
        if problem.is_some() {
            return PhoneState { on: true, urls: Vec::new(), problem };
        }

        let (address, problem) = {
            let guard = self.port.lock().await;
            (guard.0.address(), guard.1.clone())
        };
        let Some(address) = address else {
            return PhoneState { on: problem.is_some(), urls: Vec::new(), problem };
        };
        let ips = if address.ip().is_unspecified() {
            private_addresses().await
        } else {
            vec![address.ip()]
        };
        let url = |ip: IpAddr| format!("ws://{}", SocketAddr::new(ip, address.port()));
        let problem =
            ips.is_empty().then(|| "this machine has no address in a private network".to_owned());
        PhoneState { on: true, urls: ips.into_iter().map(url).collect(), problem }
    }

    async fn save(&self, is_on: bool) -> anyhow::Result<()> {
        let marker = self.marker.clone();
        let saved = tasks::blocking(move || {
            if is_on {
                return filesystem::replace(&marker, |path| File::create(path));
            }
            match fs::remove_file(&marker) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed.and_then(|()| filesystem::flush_name(&marker)),
            }
        });
        saved.await?.with_context(|| format!("cannot change {}", self.marker.display()))
    }
}

impl ProblemSource for Phone {
    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let problem = |why: &String| {
            let effect = format!(
                "phones cannot connect, because the start could not open their port: {why}"
            );
            Problem::new(ProblemCode::PhonePortClosed, "", effect)
                .remedy("once the port is free, open it", "phone on")
        };
        Box::pin(async move { Ok(Vec::from_iter(self.port.lock().await.1.as_ref().map(problem))) })
    }
}

/// Why an open port has no address: that has not appeared yet, or is gone.
fn why_unreachable(port: &PhonePort) -> Option<String> {
    let address = port.address()?;
    if port.missing_address().is_empty() && !relay::lacks_address(address) {
        return None;
    }
    Some(format!("relay.phone_listen is {address}, but {}", relay::why_unbound(address)))
}

/// The current private IPv4 addresses of this machine, first those of the interface with the default route.
async fn private_addresses() -> Vec<IpAddr> {
    let state = State::new().await;
    let mut found = Vec::new();
    for interface in state.interfaces.values().filter(|interface| interface.is_up()) {
        let is_other = state.default_route_interface.as_deref() != Some(interface.name());
        found.extend(interface.addrs().map(|network| (is_other, network.addr())));
    }
    found.retain(|(_, ip)| {
        matches!(ip, IpAddr::V4(v4) if !v4.is_loopback() && !v4.is_link_local()) && !is_global(*ip)
    });
    found.sort();
    found.into_iter().map(|(_, ip)| ip).collect()
}
