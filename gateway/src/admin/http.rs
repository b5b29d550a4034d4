//! HTTP server code shared by the admin listener and the control socket.

use std::{convert::Infallible, future::Future, time::Duration};

use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::{BodyExt, Full, Limited, StreamBody, combinators::UnsyncBoxBody};
use hyper::{
    Request, Response, StatusCode,
    body::{Frame, Incoming},
    header::{CONTENT_TYPE, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::commands::{
    CommandError, CommandErrorKind, Reply,
    events::{IMPORT_LINE, IMPORT_PART},
};

pub(super) type Answer = Response<UnsyncBoxBody<Bytes, Infallible>>;

/// Time limit for receiving a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// 64 KiB of cookies, which browsers send to every port of `localhost`, and the other headers.
const MAX_HEAD_BYTES: usize = 72 << 10;
/// Maximum size of a request's body, in bytes. Imports need this much, other commands far less.
const MAX_BODY: usize = IMPORT_PART + IMPORT_LINE + (64 << 10);
/// Content type of JSON Lines.
pub const LINES: &str = "application/jsonl";

/// Answers the requests of one connection.
pub(super) async fn serve<S, F>(
    stream: S,
    answer: impl Fn(Request<Incoming>) -> F,
) -> Result<(), hyper::Error>
where
    S: AsyncRead + AsyncWrite + Unpin,
    F: Future<Output = Answer>,
{
    let service = service_fn(move |request| {
        let answer = answer(request);
        async move { Ok::<_, Infallible>(answer.await) }
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(REQUEST_TIMEOUT).max_buf_size(MAX_HEAD_BYTES);
    http.serve_connection(TokioIo::new(stream), service).await
}

/// Reads the body of a request.
///
/// # Errors
/// With a message, when it is too large or not received in time.
pub(super) async fn body(request: Request<Incoming>) -> Result<Bytes, String> {
    let read = Limited::new(request.into_body(), MAX_BODY).collect();
    match tokio::time::timeout(REQUEST_TIMEOUT, read).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) => Err(format!("the request cannot be read: {error}")),
        Err(_) => Err("the request was not received in time".to_owned()),
    }
}

pub(super) fn text(code: StatusCode, text: impl Into<Bytes>) -> Answer {
    whole(code, "text/plain; charset=utf-8", text)
}

pub(super) fn whole(code: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Answer {
    answer(code, kind, Full::new(body.into()).boxed_unsync())
}

pub(super) fn reply(reply: Reply) -> Answer {
    match reply {
        Reply::Done(value) => whole(StatusCode::OK, "application/json", value.to_string()),
        Reply::Refused(refusal) => refused(&refusal),
        Reply::Lines(lines) => {
            let lines = lines.map(|line| {
                // Values created by this program always serialize.
                let mut text = serde_json::to_string(&line).unwrap_or_default();
                text.push('\n');
                Ok::<_, Infallible>(Frame::data(Bytes::from(text)))
            });
            let body = StreamBody::new(lines).boxed_unsync();
            answer(StatusCode::OK, LINES, body)
        }
    }
}

pub(super) fn refused(refusal: &CommandError) -> Answer {
    whole(status_of(refusal.cause), "application/json", serde_json::json!(refusal).to_string())
}

/// The HTTP status for a command that failed.
pub fn status_of(cause: CommandErrorKind) -> StatusCode {
    match cause {
        CommandErrorKind::InvalidArgument => StatusCode::BAD_REQUEST,
        CommandErrorKind::Unknown => StatusCode::NOT_FOUND,
        CommandErrorKind::Refused => StatusCode::CONFLICT,
        CommandErrorKind::Failed => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

fn answer(code: StatusCode, kind: &'static str, body: UnsyncBoxBody<Bytes, Infallible>) -> Answer {
    let mut answer = Response::new(body);
    *answer.status_mut() = code;
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    answer
}
