//! Sends one HTTP request. It connects as to a relay: with the same proxy, certificates and check of addresses.

use std::time::Duration;

use futures_util::{FutureExt, future::BoxFuture};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Request, Response,
    body::{Bytes, Incoming},
    client::conn::http1,
    header::{self, HeaderValue},
};
use hyper_util::rt::TokioIo;
use nostr_gateway_pipeline::traits::plugins::http::{
    Addresses, HttpClient, HttpError, HttpRequest, HttpResponse,
};
use url::Position;

use super::{RelayClientError, RelayClientOptions, connect};

/// With these, a request could reach another host, or carry a second request.
const RESERVED_HEADERS: [&str; 6] =
    ["host", "connection", "content-length", "transfer-encoding", "upgrade", "expect"];
const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];
/// Further time for a request through a proxy, because Tor builds a circuit first.
const PROXY_DELAY: Duration = Duration::from_secs(15);

impl HttpClient for RelayClientOptions {
    fn send<'a>(
        &'a self,
        request: &'a HttpRequest,
        addresses: Addresses,
    ) -> BoxFuture<'a, Result<HttpResponse, HttpError>> {
        let options = Self { only_global: addresses == Addresses::Public, ..self.clone() };
        let has_proxy = matches!(self.proxy.url_for(&request.url), Ok(Some(_)));
        let limit = if has_proxy { request.timeout + PROXY_DELAY } else { request.timeout };
        async move { send(request, limit, &options).await }.boxed()
    }
}

pub(super) async fn send(
    request: &HttpRequest,
    limit: Duration,
    options: &RelayClientOptions,
) -> Result<HttpResponse, HttpError> {
    let late =
        |_| HttpError::Failed(format!("the response did not come within {} s", limit.as_secs()));
    tokio::time::timeout(limit, exchange(request, options)).await.map_err(late)?
}

fn build(
    HttpRequest { method, url, headers, body, .. }: &HttpRequest,
) -> Result<Request<Full<Bytes>>, String> {
    if !METHODS.contains(&method.as_str()) {
        return Err(format!("the method must be one of {}", METHODS.join(", ")));
    }
    let mut request = Request::builder()
        .method(method.as_str())
        .uri(&url[Position::BeforePath..Position::AfterQuery])
        .header(header::HOST, &url[Position::BeforeHost..Position::AfterPort])
        .header(header::CONNECTION, "close");
    for (name, value) in headers {
        if RESERVED_HEADERS.iter().any(|reserved| name.eq_ignore_ascii_case(reserved)) {
            return Err(format!("the header {name} cannot be set"));
        }
        request = request.header(name, value);
    }
    let mut request = request.body(body.clone().into()).map_err(|error| error.to_string())?;
    request
        .headers_mut()
        .entry(header::USER_AGENT)
        .or_insert(HeaderValue::from_static(connect::CLIENT_NAME));
    Ok(request)
}

async fn exchange(
    request: &HttpRequest,
    options: &RelayClientOptions,
) -> Result<HttpResponse, HttpError> {
    let built = build(request).map_err(HttpError::Denied)?;
    let stream = connect::connect(&request.url, options).await.map_err(|error| match error {
        RelayClientError::PrivateAddress(_) => {
            HttpError::PrivateAddress(request.url.authority().to_owned())
        }
        error => HttpError::Failed(error.to_string()),
    })?;
    let handshake = http1::Builder::new().max_buf_size(32 * 1024).handshake(TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(failed)?;
    let response = async {
        let response = sender.send_request(built).await.map_err(failed)?;
        read_response(response, request.max_bytes).await
    };
    tokio::pin!(response, connection);
    // The connection drives the body, and may end before all of it has been read.
    tokio::select! {
        response = &mut response => response,
        _ = &mut connection => response.await,
    }
}

async fn read_response(
    response: Response<Incoming>,
    max_bytes: usize,
) -> Result<HttpResponse, HttpError> {
    let (head, body) = response.into_parts();
    let mut body = Limited::new(body, max_bytes);
    let mut bytes = Vec::new();
    while let Some(frame) = body.frame().await {
        // An error is either one of the connection, or that of the limit.
        let frame = frame.map_err(|error| match error.downcast::<hyper::Error>() {
            Ok(error) => failed(*error),
            Err(_) => HttpError::Failed(format!("the response is longer than {max_bytes} bytes")),
        })?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
    }
    let headers = head.headers.iter().map(|(name, value)| {
        (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned())
    });
    Ok(HttpResponse { status: head.status.as_u16(), headers: headers.collect(), body: bytes })
}

fn failed(error: hyper::Error) -> HttpError {
    HttpError::Failed(error.to_string())
}
