//! The HTTP interface for clients: Blossom (BUD-01, 02 and 06).

mod download;
mod token;
mod upload;

use std::{io, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, body::Incoming, header::HeaderValue,
};
use nostr_gateway_pipeline::files::{FileClient, hash_in};

use crate::{FileError, Files};

type Answer = Response<UnsyncBoxBody<Bytes, io::Error>>;

const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Of every answer. Files are served in the origin of the gateway's page, so nothing in them may run.
const HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", "sandbox; default-src 'none'"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
    ("access-control-allow-origin", "*"),
    ("access-control-allow-headers", "Authorization, *"),
    ("access-control-allow-methods", "GET, HEAD, PUT, DELETE"),
    ("access-control-expose-headers", "*"),
];

struct Refusal(StatusCode, String);

impl Refusal {
    /// Also for a file that the client may not read.
    fn unknown() -> Self {
        Self(StatusCode::NOT_FOUND, "no such file".to_owned())
    }
}

impl<E: Into<FileError>> From<E> for Refusal {
    fn from(error: E) -> Self {
        let error = error.into();
        let status = match &error {
            FileError::TooLarge(_) => StatusCode::PAYLOAD_TOO_LARGE,
            FileError::Quota | FileError::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
            FileError::Disk(error) if error.kind() == io::ErrorKind::StorageFull => {
                return FileError::DiskFull.into();
            }
            FileError::WrongHash => StatusCode::CONFLICT,
            FileError::Transfer(_) => StatusCode::BAD_REQUEST,
            FileError::Disk(_) | FileError::Store(_) => {
                tracing::warn!(%error, "a request about a file failed");
                return Self(
                    StatusCode::INTERNAL_SERVER_ERROR,
                    "the gateway has failed; see its log".to_owned(),
                );
            }
        };
        Self(status, error.to_string())
    }
}

impl Files {
    /// Answers a request for `/upload` or `/HASH`.
    pub async fn answer(&self, request: Request<Incoming>, client: FileClient) -> Answer {
        let (head, mut body) = request.into_parts();
        let result = match (&head.method, hash_in(head.uri.path().trim_start_matches('/'))) {
            (&Method::OPTIONS, _) => Ok(text(StatusCode::NO_CONTENT, String::new())),
            (&Method::GET | &Method::HEAD, Some(hash)) => {
                self.download(hash, &head.headers, &client).await
            }
            (&Method::DELETE, Some(hash)) => self.withdraw(hash, &head.headers, &client).await,
            (&Method::HEAD, None) => self.upload(None, &head.headers, &client).await,
            (&Method::PUT, None) => self.upload(Some(&mut body), &head.headers, &client).await,
            _ => Err(Refusal(
                StatusCode::METHOD_NOT_ALLOWED,
                "use PUT /upload or GET /HASH".to_owned(),
            )),
        };
        // Many clients read no refusal before they have sent their whole file.
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, async {
            while let Some(Ok(_)) = body.frame().await {}
        })
        .await;
        let mut answer = result.unwrap_or_else(|Refusal(status, why)| {
            with(text(status, why.clone()), "x-reason", &why)
        });
        for (name, value) in HEADERS {
            answer = with(answer, name, value);
        }
        answer
    }
}

fn text(status: StatusCode, body: String) -> Answer {
    let mut answer = Response::new(Full::from(body).map_err(io::Error::other).boxed_unsync());
    *answer.status_mut() = status;
    with(answer, "content-type", "text/plain; charset=utf-8")
}

fn with(mut answer: Answer, name: &'static str, value: &str) -> Answer {
    if let Ok(value) = HeaderValue::from_str(value) {
        answer.headers_mut().insert(name, value);
    }
    answer
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
