//! Sends commands to the running gateway over its control socket.

use std::{
    fs::{File, TryLockError},
    ops::ControlFlow,
    path::{Path, PathBuf},
    process::ExitCode,
};

use serde_json::Value;

use super::{GlobalArgs, Overrides, USAGE, sources};
use crate::{
    admin::api::{Command, CommandError, CommandErrorKind},
    config,
    data_dir::{self, DataDirError},
};

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
#[cfg_attr(not(unix), allow(dead_code, reason = "most of them need a control socket"))]
pub(super) enum ControlError {
    #[error(
        "no gateway is running in {}; start it with `nostr-gateway run`, or name another data \
         directory with --data-dir{}",
        .0.display(),
        service_hint(.0)
    )]
    NotRunning(PathBuf),
    #[error(
        "the data directory {} is in use by a gateway that is starting, stopping or has no control \
         socket, or by another command; try again later",
        .0.display()
    )]
    NotListening(PathBuf),
    #[error("{}", .0.error)]
    Refused(CommandError),
    #[error("cannot talk to the gateway in {}: {why}", path.display())]
    Broken { path: PathBuf, why: String },
    #[error("interrupted; completed work was kept")]
    Interrupted,
    /// Cancelled by the caller, which reports the reason itself.
    #[error("the command was cancelled")]
    GivenUp,
}

/// Mentions the system service where it is installed.
fn service_hint(data_dir: &Path) -> String {
    let service = Path::new(config::system::DATA_DIR);
    if !service.exists() || !Path::new("/run/systemd/system").exists() {
        String::new()
    } else if data_dir == service {
        "; to start the system service: sudo systemctl start nostr-gateway".to_owned()
    } else {
        format!("; for the system service: sudo nostr-gateway --data-dir {} …", service.display())
    }
}

impl ControlError {
    /// Prints the error to standard error and returns the exit code.
    pub fn report(&self) -> ExitCode {
        eprintln!("{self}");
        match self {
            Self::Refused(CommandError { cause: CommandErrorKind::InvalidArgument, .. }) => {
                ExitCode::from(USAGE)
            }
            Self::Interrupted => ExitCode::from(super::run::INTERRUPTED),
            _ => ExitCode::FAILURE,
        }
    }
}

/// The data directory from the flags or the environment. It is refused if other users can change it, because
/// they could answer in place of the running gateway.
pub(super) fn data_dir(global_args: GlobalArgs) -> Result<PathBuf, ExitCode> {
    let found = config::data_dir(&sources(global_args, Overrides::default()));
    let (path, _) = found.map_err(|error| {
        eprintln!("{error}");
        ExitCode::from(USAGE)
    })?;
    match data_dir::check(&path) {
        Ok(()) => Ok(path),
        Err(insecure) => {
            eprintln!("{}", DataDirError::Insecure { path, insecure });
            Err(ExitCode::FAILURE)
        }
    }
}

/// Sends a command to the gateway that is running in a data directory, and waits for the reply. `progress` is
/// called for each progress line.
///
/// # Errors
/// When no gateway is running there, or the command fails.
#[cfg(unix)]
pub(super) fn ask(
    data_dir: &Path,
    command: &Command,
    mut progress: impl FnMut(Value),
) -> Result<Value, ControlError> {
    let progress = |step: Value| {
        progress(step);
        ControlFlow::Continue(())
    };
    let broken = |why: String| ControlError::Broken { path: data_dir.to_owned(), why };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| broken(error.to_string()))?;
    runtime.block_on(exchange(data_dir, command.clone(), progress))
}

#[cfg(not(unix))]
pub(super) fn ask(
    data_dir: &Path,
    _command: &Command,
    _progress: impl FnMut(Value),
) -> Result<Value, ControlError> {
    let why = "control commands are not supported on this system; use GET /status, /topics and \
               /peers on admin.listen"
        .to_owned();
    Err(ControlError::Broken { path: data_dir.to_owned(), why })
}

#[cfg(unix)]
pub(super) use exchange::exchange;

/// The same as [`ask`], on the caller's runtime.
#[cfg(not(unix))]
pub(super) async fn exchange(
    data_dir: &Path,
    command: Command,
    mut progress: impl FnMut(Value) -> ControlFlow<()>,
) -> Result<Value, ControlError> {
    ask(data_dir, &command, |step| drop(progress(step)))
}

/// Whether a gateway in this directory accepts connections to its control socket.
#[cfg(unix)]
pub(super) async fn is_answering(data_dir: &Path) -> bool {
    crate::admin::socket::connect(data_dir).await.is_ok()
}

#[cfg(not(unix))]
pub(super) async fn is_answering(_: &Path) -> bool {
    false
}

/// Whether the directory is locked, even if no control socket answers.
pub(super) fn is_held(data_dir: &Path) -> bool {
    let lock = File::options().write(true).open(data_dir.join("lock"));
    lock.is_ok_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)))
}

#[cfg(unix)]
mod exchange {
    use std::{io, ops::ControlFlow, path::Path, time::Duration};

    use bytes::Bytes;
    use http_body_util::{BodyExt, Full};
    use hyper::{Request, StatusCode, body::Incoming, client::conn::http1, header};
    use hyper_util::rt::TokioIo;
    use serde_json::Value;

    use super::{ControlError, is_held};
    use crate::admin::{
        api::{Command, CommandError, Line},
        http::LINES,
        socket,
    };

    /// Longest silence of the gateway, before the reply and between two parts of it. A command with progress
    /// lines may take any time.
    fn max_wait(command: &Command) -> Duration {
        Duration::from_secs(match command {
            // These send a line every few seconds, except when a backup is completed and verified.
            Command::TopicSync { .. }
            | Command::Export { .. }
            | Command::Scan { .. }
            | Command::Delete { .. }
            | Command::Backup { .. }
            | Command::Restore { .. }
            | Command::Sync { .. } => 900,
            // Plugins may need long for each event; the gateway itself gives up after the same time.
            Command::Import { .. } => 3_600,
            _ => 120,
        })
    }

    const SILENT: &str = "no response";

    /// Maximum length of a line of the reply.
    const MAX_LINE: usize = 64 << 20;

    /// Body and content type of the request. Imported events follow the command unchanged.
    fn body(mut command: Command) -> serde_json::Result<(Vec<u8>, &'static str)> {
        let events = match &mut command {
            Command::Import { events, .. } => Some(std::mem::take(&mut events.0)),
            _ => None,
        };
        let mut text = serde_json::to_vec(&command)?;
        let Some(events) = events else { return Ok((text, "application/json")) };
        text.reserve_exact(events.len() + 1);
        text.push(b'\n');
        text.extend_from_slice(events.as_bytes());
        Ok((text, LINES))
    }

    /// Sends a command to the gateway that is running in a data directory, and waits for the reply.
    ///
    /// # Errors
    /// When no gateway is running there, or the command fails.
    pub(in crate::cli) async fn exchange(
        data_dir: &Path,
        command: Command,
        mut progress: impl FnMut(Value) -> ControlFlow<()>,
    ) -> Result<Value, ControlError> {
        let path = || data_dir.to_owned();
        let broken = |why: String| ControlError::Broken { path: path(), why };
        let stream = socket::connect(data_dir).await.map_err(|error| match error.kind() {
            // A gateway that was killed leaves its socket behind.
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused if is_held(data_dir) => {
                ControlError::NotListening(path())
            }
            // The path is a file.
            io::ErrorKind::NotFound
            | io::ErrorKind::ConnectionRefused
            | io::ErrorKind::NotADirectory => ControlError::NotRunning(path()),
            io::ErrorKind::PermissionDenied => {
                broken("only the user who runs it may do that".to_owned())
            }
            _ => broken(error.to_string()),
        })?;
        let max_wait = max_wait(&command);
        let (text, kind) = body(command).map_err(|error| broken(error.to_string()))?;
        let talk = async {
            let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
            let request = Request::post("/control")
                .header(header::HOST, "localhost")
                .header(header::CONTENT_TYPE, kind)
                .header(header::CONNECTION, "close")
                .body(Full::new(Bytes::from(text)))
                .expect("the parts of the request are valid");
            let answer = async {
                let sent = sender.send_request(request);
                let Ok(answer) = tokio::time::timeout(max_wait, sent).await else {
                    return Ok(Err(broken(SILENT.to_owned())));
                };
                let answer = answer?;
                let code = answer.status();
                let is_lines =
                    answer.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == LINES);
                let body = Body { body: answer.into_body(), max_wait };
                let answer =
                    if is_lines { body.lines(&mut progress).await } else { body.whole(code).await };
                Ok(answer.map_err(|stopped| match stopped {
                    Stopped::Refused(refusal) => ControlError::Refused(refusal),
                    Stopped::GivenUp => ControlError::GivenUp,
                    Stopped::Broken(why) => broken(why),
                }))
            };
            tokio::pin!(answer, connection);
            // The connection must be polled to receive the body. It may end before all of the body has been
            // read.
            tokio::select! {
                answer = &mut answer => answer,
                _ = &mut connection => answer.await,
            }
        };
        let result: Result<_, hyper::Error> = talk.await;
        result.unwrap_or_else(|error| Err(broken(error.to_string())))
    }

    /// Why reading the reply stopped.
    enum Stopped {
        Refused(CommandError),
        GivenUp,
        Broken(String),
    }

    impl From<String> for Stopped {
        fn from(why: String) -> Self {
            Self::Broken(why)
        }
    }

    /// Reads the body of the reply.
    struct Body {
        body: Incoming,
        max_wait: Duration,
    }

    impl Body {
        /// The next part, or `None` at the end.
        async fn next(&mut self) -> Result<Option<Bytes>, String> {
            loop {
                let frame = tokio::time::timeout(self.max_wait, self.body.frame()).await;
                let Some(frame) = frame.map_err(|_| SILENT.to_owned())? else { return Ok(None) };
                if let Ok(data) = frame.map_err(|error| error.to_string())?.into_data() {
                    return Ok(Some(data));
                }
            }
        }

        async fn whole(mut self, code: StatusCode) -> Result<Value, Stopped> {
            let mut text = Vec::new();
            while let Some(data) = self.next().await? {
                text.extend_from_slice(&data);
                if text.len() > MAX_LINE {
                    return Err("the answer is too long".to_owned().into());
                }
            }
            if code.is_success() { Ok(parse(&text)?) } else { Err(Stopped::Refused(parse(&text)?)) }
        }

        async fn lines(
            mut self,
            progress: &mut impl FnMut(Value) -> ControlFlow<()>,
        ) -> Result<Value, Stopped> {
            let mut text: Vec<u8> = Vec::new();
            while let Some(data) = self.next().await? {
                // A long line comes in many parts, and only the new part can contain its end.
                let mut searched = text.len();
                text.extend_from_slice(&data);
                while let Some(end) = text[searched..].iter().position(|byte| *byte == b'\n') {
                    let line: Vec<u8> = text.drain(..=searched + end).collect();
                    searched = 0;
                    match parse(&line)? {
                        Line::Progress(value) => {
                            if progress(value).is_break() {
                                return Err(Stopped::GivenUp);
                            }
                        }
                        Line::Done(value) => return Ok(value),
                        Line::Refused(refusal) => return Err(Stopped::Refused(refusal)),
                    }
                }
                if text.len() > MAX_LINE {
                    return Err("the answer is too long".to_owned().into());
                }
            }
            Err("the answer ended too early".to_owned().into())
        }
    }

    fn parse<T: serde::de::DeserializeOwned>(text: &[u8]) -> Result<T, String> {
        serde_json::from_slice(text)
            .map_err(|error| format!("the answer is not understood: {error}"))
    }
}
