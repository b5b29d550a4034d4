//! A named pipe, whose name is in the file `control.pipe`.
//!
//! All users share the names of pipes. So each start chooses a random one, which no other user can take first.
//! The name that a killed gateway leaves is free again, so clients check the owner before they send anything.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    mem,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use tokio::net::windows::named_pipe::{
    ClientOptions, NamedPipeClient, NamedPipeServer, ServerOptions,
};
use windows_sys::Win32::Foundation::ERROR_PIPE_BUSY;

use crate::{filesystem, windows_security as security};

const FILE: &str = "control.pipe";
const PREFIX: &str = r"\\.\pipe\nostr-gateway-";

/// A pipe has no queue of pending connections, so clients try again while the gateway accepts another one.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// The listening pipe. Its file is removed on drop.
pub struct ControlSocket {
    /// The instance for the next client. There always is one, which keeps the name taken.
    next: NamedPipeServer,
    name: String,
    path: PathBuf,
}

impl ControlSocket {
    /// Creates the pipe for a locked data directory.
    ///
    /// # Errors
    /// When it cannot be created.
    pub fn bind(data_dir: &Path) -> io::Result<Self> {
        let name = format!("{PREFIX}{:032x}", rand::random::<u128>());
        let next = instance(&name, true)?;
        let path = data_dir.join(FILE);
        filesystem::replace(&path, |draft| {
            let mut file = File::create(draft)?;
            file.write_all(name.as_bytes())?;
            Ok(file)
        })?;
        Ok(Self { next, name, path })
    }

    /// Waits for the next client.
    ///
    /// # Errors
    /// When the system lacks resources. The pipe stays usable.
    pub async fn accept(&mut self) -> io::Result<NamedPipeServer> {
        let connected = self.next.connect().await;
        let stream = mem::replace(&mut self.next, instance(&self.name, false)?);
        connected.map(|()| stream)
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.path) {
            tracing::warn!(%error, "cannot remove {}", self.path.display());
        }
    }
}

fn instance(name: &str, is_first: bool) -> io::Result<NamedPipeServer> {
    let mut options = ServerOptions::new();
    options.first_pipe_instance(is_first).reject_remote_clients(true);
    security::create_private_pipe(&options, name)
}

/// Connects to the gateway that runs in a data directory.
///
/// # Errors
/// `NotFound` means that no gateway is running there, `PermissionDenied` that the pipe is another user's.
pub async fn connect(data_dir: &Path) -> io::Result<NamedPipeClient> {
    let name = fs::read_to_string(data_dir.join(FILE))?;
    // Any other path could lead to a file, or to another machine.
    if !name.strip_prefix(PREFIX).is_some_and(|id| id.bytes().all(|byte| byte.is_ascii_hexdigit()))
    {
        return Err(io::ErrorKind::NotFound.into());
    }
    let started_at = Instant::now();
    let is_busy = |error: &io::Error| error.raw_os_error() == Some(ERROR_PIPE_BUSY.cast_signed());
    let pipe = loop {
        // These options do not let the server act as this user.
        match ClientOptions::new().open(&name) {
            Err(error) if is_busy(&error) && started_at.elapsed() < BUSY_TIMEOUT => {}
            opened => break opened?,
        }
        tokio::time::sleep(BUSY_RETRY_INTERVAL).await;
    };
    if security::owner_of(&pipe)? != security::current_user()? {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(pipe)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn clients_reach_the_pipe_while_it_exists() {
        let data = tempfile::tempdir().unwrap();
        assert_eq!(connect(data.path()).await.unwrap_err().kind(), io::ErrorKind::NotFound);
        let mut socket = ControlSocket::bind(data.path()).unwrap();
        assert!(instance(&socket.name, true).is_err(), "the name is taken");
        for byte in [1, 2] {
            let (client, server) = tokio::join!(connect(data.path()), socket.accept());
            let (mut client, mut server) = (client.unwrap(), server.unwrap());
            client.write_u8(byte).await.unwrap();
            assert_eq!(server.read_u8().await.unwrap(), byte);
        }
        drop(socket);
        assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn stale_and_invalid_names_mean_that_no_gateway_runs() {
        let data = tempfile::tempdir().unwrap();
        let file = data.path().join(FILE);
        for name in [format!("{PREFIX}0"), file.display().to_string()] {
            fs::write(&file, name).unwrap();
            assert_eq!(connect(data.path()).await.unwrap_err().kind(), io::ErrorKind::NotFound);
        }
    }
}
