//! The HTTP interface for clients: Blossom (BUD-01, 02, 04 and 06).

mod download;
mod file_type;
mod in_flight;
mod token;
mod upload;

use std::io;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, body::Incoming, header::HeaderValue,
};
use nostr_gateway_pipeline::traits::files::{FileClient, hash_in};

pub(crate) use in_flight::Uploads;

use crate::{FileError, Files};

type Answer = Response<UnsyncBoxBody<Bytes, io::Error>>;

const USAGE: &str = "use PUT /upload or GET /HASH";
/// The headers of every answer. Files are served in the origin of the gateway's page, so nothing in them may run.
const HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", "sandbox; default-src 'none'"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
    ("access-control-allow-origin", "*"),
    ("access-control-allow-headers", "Authorization, *"),
    ("access-control-allow-methods", "GET, HEAD, PUT, DELETE"),
    ("access-control-expose-headers", "*"),
];

/// The status of a failed request, and the reason that the client is told.
struct Refusal(StatusCode, String);

impl Refusal {
    /// The answer for a missing file. One that the client may not read gets the same, so that it is not revealed.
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
    /// Answers a request for `/upload`, `/mirror` or `/HASH`.
    pub async fn answer(&self, request: Request<Incoming>, client: FileClient) -> Answer {
        let (head, mut body) = request.into_parts();
        let headers = &head.headers;
        let name = head.uri.path().trim_start_matches('/');
        let result = match (&head.method, name, hash_in(name)) {
            (&Method::OPTIONS, ..) => Ok(text(StatusCode::NO_CONTENT, String::new())),
            (&Method::GET | &Method::HEAD, _, Some(hash)) => {
                self.download(hash, &head, &client).await
            }
            (&Method::DELETE, _, Some(hash)) => self.withdraw(hash, headers, &client).await,
            (&Method::HEAD, "upload", _) => self.check_upload(headers, &client).await,
            (&Method::PUT, "upload", _) => self.upload(&mut body, headers, &client).await,
            (&Method::PUT, "mirror", _) => self.mirror(&mut body, headers, &client).await,
            (_, "upload" | "mirror", _) | (.., Some(_)) => {
                Err(Refusal(StatusCode::METHOD_NOT_ALLOWED, USAGE.to_owned()))
            }
            _ => Err(Refusal(StatusCode::NOT_FOUND, USAGE.to_owned())),
        };
        if let Err(Refusal(status, _)) = &result {
            self.uploads.drain(body, *status);
        }
        let mut answer = result.unwrap_or_else(|Refusal(status, why)| {
            with(text(status, why.clone()), "x-reason", &why)
        });
        for (name, value) in HEADERS {
            answer.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
        }
        answer
    }
}

fn text(status: StatusCode, body: String) -> Answer {
    let mut answer = Response::new(Full::from(body).map_err(io::Error::other).boxed_unsync());
    *answer.status_mut() = status;
    with(answer, "content-type", "text/plain; charset=utf-8")
}

/// Sets a header. A value that no header can have is left out.
fn with(mut answer: Answer, name: &'static str, value: &str) -> Answer {
    if let Ok(value) = HeaderValue::from_str(value) {
        answer.headers_mut().insert(name, value);
    }
    answer
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
