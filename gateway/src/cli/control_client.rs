//! Sends a command to the running gateway over its control socket.

use std::{io, path::Path, time::Duration};

use bytes::Bytes;
use futures_util::TryStreamExt;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt},
    time::timeout,
};
use tokio_util::io::StreamReader;

use super::{Failure, Outcome, session::is_locked};
use crate::{
    admin::{http::LINES, socket},
    commands::Line,
};

/// Longest silence between two lines. Long commands send one every few seconds, except when a backup is
/// completed and verified.
const LINE_TIMEOUT: Duration = Duration::from_secs(900);
const MAX_LINE_BYTES: u64 = 64 << 20;
const SILENT: &str = "no response";

pub(super) async fn is_answering(data_dir: &Path) -> bool {
    socket::connect(data_dir).await.is_ok()
}

/// Returns the reply, and calls `on_step` for each line of progress before it.
pub(super) async fn exchange(
    data_dir: &Path,
    request: Value,
    reply_timeout: Duration,
    on_step: &mut dyn FnMut(Value) -> Outcome,
) -> Outcome<Value> {
    let path = || data_dir.to_owned();
    let stream = socket::connect(data_dir).await.map_err(|error| match error.kind() {
        // A gateway that was killed leaves its socket behind.
        io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused if is_locked(data_dir) => {
            Failure::NotListening(path())
        }
        io::ErrorKind::NotFound
        | io::ErrorKind::ConnectionRefused
        | io::ErrorKind::NotADirectory => Failure::NotRunning(path()),
        io::ErrorKind::PermissionDenied => {
            broken(data_dir, "only the user who runs it may do that")
        }
        _ => broken(data_dir, error),
    })?;
    let handshake = http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(|error| broken(data_dir, error))?;
    let reply = async {
        let response = timeout(reply_timeout, sender.send_request(post(request))).await;
        let response = response.map_err(|_| broken(data_dir, SILENT))?;
        read(data_dir, response.map_err(|error| broken(data_dir, error))?, on_step).await
    };
    tokio::pin!(reply);
    // The connection must be polled to receive the body. It may end before all of the body has been read.
    tokio::select! {
        reply = &mut reply => reply,
        _ = connection => reply.await,
    }
}

/// Imported events follow the command unchanged.
fn post(mut request: Value) -> Request<Full<Bytes>> {
    let (body, kind) = match request.as_object_mut().and_then(|fields| fields.remove("events")) {
        Some(Value::String(events)) => (format!("{request}\n{events}"), LINES),
        _ => (request.to_string(), "application/json"),
    };
    Request::post("/control")
        .header(header::HOST, "localhost")
        .header(header::CONTENT_TYPE, kind)
        .header(header::CONNECTION, "close")
        .body(Full::new(body.into()))
        .expect("the parts of the request are valid")
}

async fn read(
    data_dir: &Path,
    response: Response<Incoming>,
    on_step: &mut dyn FnMut(Value) -> Outcome,
) -> Outcome<Value> {
    let (head, body) = response.into_parts();
    let is_lines = head.headers.get(header::CONTENT_TYPE).is_some_and(|kind| kind == LINES);
    let mut body = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    loop {
        let (mut text, mut limited) = (Vec::new(), (&mut body).take(MAX_LINE_BYTES));
        let length = timeout(LINE_TIMEOUT, limited.read_until(b'\n', &mut text)).await;
        let line = match length.map_err(|_| broken(data_dir, SILENT))? {
            Err(error) => return Err(broken(data_dir, error)),
            Ok(0) => return Err(broken(data_dir, "the answer ended too early")),
            Ok(_) if limited.limit() == 0 => {
                return Err(broken(data_dir, "the answer is too long"));
            }
            Ok(_) if is_lines => serde_json::from_slice(&text),
            Ok(_) if head.status.is_success() => serde_json::from_slice(&text).map(Line::Done),
            Ok(_) => serde_json::from_slice(&text).map(Line::Refused),
        };
        match line
            .map_err(|error| broken(data_dir, format!("the answer is not understood: {error}")))?
        {
            Line::Progress(step) => on_step(step)?,
            Line::Done(reply) => return Ok(reply),
            Line::Refused(error) => return Err(Failure::Refused(error)),
        }
    }
}

fn broken(data_dir: &Path, why: impl ToString) -> Failure {
    Failure::Broken { path: data_dir.to_owned(), why: why.to_string() }
}
