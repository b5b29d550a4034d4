//! Runs a private DHT as a separate process.

use std::{path::Path, process::Command, time::Duration};

use crate::{Child, Namespace, REPLY_TIMEOUT};

/// A running DHT: `dht-testnet`, whose nodes replace items of equal sequence numbers, or one of libtorrent
/// nodes, which keep the first.
pub struct Testnet {
    /// `IP:PORT` of every node.
    pub bootstrap: Vec<String>,
    _child: Child,
}

impl Testnet {
    /// Starts it on loopback, on free ports.
    pub async fn on_loopback(binary: &str) -> Self {
        let mut command = Command::new(binary);
        command.arg("--any-port");
        Self::start(command).await
    }

    /// Starts it in a namespace, on the ports that programs with built-in bootstrap nodes use.
    pub async fn in_namespace(binary: &str, namespace: &Namespace) -> Self {
        let mut command = namespace.command(Path::new(binary));
        command.args(["--bind", &namespace.address().to_string()]);
        Self::start(command).await
    }

    /// Starts libtorrent nodes in a namespace. If the library is missing, reports that `purpose` needs it.
    pub async fn libtorrent(namespace: &Namespace, purpose: &str) -> Option<Self> {
        let has_library = |python: &&str| {
            let output = Command::new(python).args(["-c", "import libtorrent"]).output();
            output.is_ok_and(|output| output.status.success())
        };
        let Some(python) = ["/usr/bin/python3", "python3"].into_iter().find(has_library) else {
            crate::report(&format!("{purpose} needs libtorrent for Python"));
            return None;
        };
        let mut command = namespace.command(Path::new(python));
        command.args(["-c", include_str!("libtorrent_dht.py"), &namespace.address().to_string()]);
        Some(Self::start(command).await)
    }

    async fn start(command: Command) -> Self {
        let child = Child::spawn("dht-testnet", command);
        child.stdout_line(REPLY_TIMEOUT, |line| line == "ready").await;
        let line = child.stdout_line(Duration::ZERO, |line| line.starts_with("bootstrap ")).await;
        let bootstrap = line["bootstrap ".len()..].split(',').map(str::to_owned).collect();
        Self { bootstrap, _child: child }
    }
}
