//! The control socket in the data directory, through which the command line controls a running gateway. It
//! allows everything, so only its owner can open it. Web pages cannot reach it.

use std::{
    fs, io,
    os::unix::fs::{FileTypeExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use hyper::{Method, Request, StatusCode, body::Incoming, header::CONTENT_TYPE};
use serde_json::Value;
use tokio::{
    net::{UnixListener, UnixStream},
    sync::Semaphore,
};

use super::{
    Admin,
    http::{self, Answer},
    write_timeout::TimeoutStream,
};
use crate::{
    commands::{self, CommandError},
    tasks::Tasks,
};

/// Name of the socket in the data directory.
pub const FILE: &str = "control.sock";

/// Maximum number of concurrent commands.
const MAX_CONNECTIONS: usize = 16;
/// Time limit for commands with a single reply. Those that report progress have none.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3_600);
/// How long a client may not read. Users may read the output page by page.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Maximum length of a socket's path (`sun_path`), on the systems where it is shortest.
const MAX_PATH: usize = 103;

/// The listening socket. Its file is removed on drop.
pub struct ControlSocket {
    listener: UnixListener,
    path: PathBuf,
}

impl ControlSocket {
    /// Creates the socket in a locked data directory. Replaces one that a killed gateway left.
    ///
    /// # Errors
    /// When it cannot be created.
    pub fn bind(data_dir: &Path) -> io::Result<Self> {
        let path = data_dir.join(FILE);
        if fs::symlink_metadata(&path).is_ok_and(|found| !found.file_type().is_socket()) {
            let text = format!("{} exists and is not a socket", path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        // Created under another name, so that other users cannot open it before its permissions are set.
        let draft = data_dir.join("control.new");
        remove(&draft)?;
        let (_directory, address) = address(data_dir, "control.new")?;
        let listener = UnixListener::bind(address)?;
        fs::set_permissions(&draft, fs::Permissions::from_mode(0o600))?;
        fs::rename(&draft, &path)?;
        Ok(Self { listener, path })
    }
}

impl Drop for ControlSocket {
    fn drop(&mut self) {
        if let Err(error) = remove(&self.path) {
            tracing::warn!(%error, "cannot remove {}", self.path.display());
        }
    }
}

/// Connects to the gateway that runs in a data directory.
///
/// # Errors
/// `NotFound` and `ConnectionRefused` mean that no gateway is running there.
pub async fn connect(data_dir: &Path) -> io::Result<UnixStream> {
    let (_directory, address) = address(data_dir, FILE)?;
    UnixStream::connect(address).await
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// A path to the file that fits into a socket address. Keep the returned directory open while using it.
fn address(directory: &Path, file: &str) -> io::Result<(Option<fs::File>, PathBuf)> {
    let path = directory.join(file);
    if path.as_os_str().len() <= MAX_PATH {
        return Ok((None, path));
    }
    let too_long = || {
        let text = format!("{} is too long for a socket address", path.display());
        io::Error::new(io::ErrorKind::InvalidInput, text)
    };
    if !cfg!(target_os = "linux") {
        return Err(too_long());
    }
    use std::os::fd::AsRawFd;
    let open = fs::File::open(directory)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", open.as_raw_fd())).join(file);
    Ok((Some(open), short))
}

impl Admin {
    /// Serves the control socket until the token of `tasks` is cancelled.
    pub async fn run_control(self: Arc<Self>, socket: ControlSocket, tasks: Tasks) {
        let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
        loop {
            let Ok(permit) = permits.clone().acquire_owned().await else { return };
            let accepted = tokio::select! {
                () = tasks.token().cancelled() => return,
                accepted = socket.listener.accept() => accepted,
            };
            let stream = match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection on the control socket");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let admin = self.clone();
            let serving = async move {
                let answer = move |request| admin.clone().handle_command(request);
                let stream = TimeoutStream::new(stream, WRITE_TIMEOUT);
                if let Err(error) = http::serve(stream, answer).await {
                    tracing::debug!(%error, "a control connection failed");
                }
                drop(permit);
            };
            let token = tasks.token().clone();
            tasks.spawn("control", async move {
                token.run_until_cancelled(serving).await;
            });
        }
    }

    /// Handles `POST /control` with a command as JSON.
    async fn handle_command(self: Arc<Self>, request: Request<Incoming>) -> Answer {
        if request.uri().path() != "/control" {
            return http::text(StatusCode::NOT_FOUND, "not found\n");
        }
        if request.method() != Method::POST {
            return http::text(StatusCode::METHOD_NOT_ALLOWED, "POST only\n");
        }
        let kind = request.headers().get(CONTENT_TYPE);
        let is_lines = kind.is_some_and(|kind| kind == http::LINES);
        let command = http::body(request)
            .await
            .and_then(|body| if is_lines { with_lines(&body) } else { read(&body) });
        match command.map_err(CommandError::invalid).and_then(commands::parse) {
            Ok(command) => {
                tracing::debug!(command = command.name(), "a command");
                let answer = tokio::time::timeout(COMMAND_TIMEOUT, self.execute(command)).await;
                answer.unwrap_or_else(|_| {
                    http::refused(&CommandError::failed("the command timed out"))
                })
            }
            Err(error) => http::refused(&error),
        }
    }
}

fn read(text: &[u8]) -> Result<Value, String> {
    serde_json::from_slice(text).map_err(|error| format!("invalid command: {error}"))
}

/// Reads a command from the first line, and the events to import from the others. Sending these as they are
/// saves escaping them as a JSON string.
fn with_lines(body: &[u8]) -> Result<Value, String> {
    let end = body.iter().position(|byte| *byte == b'\n').unwrap_or(body.len());
    let (first, rest) = body.split_at(end);
    let mut command = read(first)?;
    if command["command"] != "import" {
        return Err("only an import has lines after the command".to_owned());
    }
    let rest = std::str::from_utf8(rest.get(1..).unwrap_or_default());
    command["events"] = rest.map_err(|error| format!("the lines are not UTF-8: {error}"))?.into();
    Ok(command)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[tokio::test]
    async fn the_socket_is_private_and_replaces_a_stale_one() {
        let data = TempDir::new().unwrap();
        let absent = connect(data.path()).await.unwrap_err();
        assert_eq!(absent.kind(), io::ErrorKind::NotFound);
        // A killed gateway leaves its socket behind.
        drop(std::os::unix::net::UnixListener::bind(data.path().join(FILE)).unwrap());
        let stale = connect(data.path()).await.unwrap_err();
        assert_eq!(stale.kind(), io::ErrorKind::ConnectionRefused);
        let socket = ControlSocket::bind(data.path()).unwrap();
        assert_eq!(mode(&data.path().join(FILE)), 0o600);
        connect(data.path()).await.unwrap();
        drop(socket);
        assert_eq!(fs::read_dir(data.path()).unwrap().count(), 0);

        fs::write(data.path().join(FILE), "somebody's").unwrap();
        assert!(ControlSocket::bind(data.path()).is_err());
        assert_eq!(fs::read_to_string(data.path().join(FILE)).unwrap(), "somebody's");
    }

    #[test]
    fn imported_lines_follow_the_command() {
        let command = with_lines(b"{\"command\":\"import\",\"first\":7}\n{\"a\":1}\n\nx").unwrap();
        assert_eq!(command["events"], "{\"a\":1}\n\nx");
        assert_eq!(with_lines(b"{\"command\":\"import\",\"first\":1}").unwrap()["events"], "");
        for wrong in [
            &b"{\"command\":\"status\"}\nx"[..],
            b"",
            b"\n",
            b"{\"command\":\"import\",\"first\":1}\n\xff",
        ] {
            assert!(with_lines(wrong).is_err());
        }
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn long_paths_are_supported() {
        let data = TempDir::new().unwrap();
        let long = data.path().join("x".repeat(150));
        fs::create_dir(&long).unwrap();
        let socket = ControlSocket::bind(&long).unwrap();
        connect(&long).await.unwrap();
        drop(socket);
        assert_eq!(connect(&long).await.unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}
