//! The trait through which plugins send HTTP requests. `upstream/relays/client/http.rs` implements it.

use std::time::Duration;

use futures_util::future::BoxFuture;
use url::Url;

const MAX_REDIRECTS: usize = 5;

#[derive(Debug, Clone)]
pub struct HttpRequest {
    pub method: String,
    pub url: Url,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    pub follows_redirects: bool,
    /// Of the response's body.
    pub max_bytes: usize,
    /// For one response. A proxy gets more time.
    pub timeout: Duration,
}

#[derive(Debug, Clone, Default)]
pub struct HttpResponse {
    pub status: u16,
    /// With lowercase names.
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HttpError {
    #[error("{0}")]
    Denied(String),
    /// With the host. Its address would tell a plugin about the local network.
    #[error("{0} has a private address")]
    PrivateAddress(String),
    #[error("{0}")]
    RateLimited(String),
    #[error("{0}")]
    Failed(String),
}

/// The addresses that a URL may lead to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Addresses {
    Public,
    Any,
}

pub trait HttpClient: Send + Sync + 'static {
    /// Sends one request, and follows no redirect.
    fn send<'a>(
        &'a self,
        request: &'a HttpRequest,
        addresses: Addresses,
    ) -> BoxFuture<'a, Result<HttpResponse, HttpError>>;
}

/// Parses an `http://` or `https://` URL.
///
/// # Errors
/// For any other text. It is not repeated, because it may contain a password.
pub fn parse_url(text: &str) -> Result<Url, HttpError> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.username().is_empty()
            && url.password().is_none()
    };
    let invalid = || HttpError::Denied("want an http:// or https:// URL without a user".to_owned());
    Url::parse(text).ok().filter(is_plain).ok_or_else(invalid)
}

impl HttpRequest {
    pub fn get(url: Url, max_bytes: usize, timeout: Duration) -> Self {
        let (method, headers, body) = ("GET".to_owned(), Vec::new(), Vec::new());
        Self { method, url, headers, body, follows_redirects: true, max_bytes, timeout }
    }

    /// Sends the request. `permit` decides about its URL, and about that of each redirect.
    ///
    /// # Errors
    /// Those of `permit` and of the client.
    pub async fn send(
        mut self,
        client: &dyn HttpClient,
        permit: impl Fn(&Url) -> Result<Addresses, HttpError>,
    ) -> Result<HttpResponse, HttpError> {
        for _ in 0..=MAX_REDIRECTS {
            let response = client.send(&self, permit(&self.url)?).await?;
            let follows = self.follows_redirects
                && self.method == "GET"
                && matches!(response.status, 301..=303 | 307 | 308);
            let location = response.headers.iter().find(|(name, _)| follows && name == "location");
            let Some(Ok(next)) = location.map(|(_, to)| self.url.join(to)) else {
                return Ok(response);
            };
            if self.url.scheme() == "https" && next.scheme() != "https" {
                return Err(HttpError::Denied("a redirect leads away from https://".to_owned()));
            }
            if next.origin() != self.url.origin() {
                (self.headers, self.body) = Default::default();
            }
            self.url = parse_url(next.as_str())?;
        }
        Err(HttpError::Failed(format!("more than {MAX_REDIRECTS} redirects")))
    }
}

/// Fetches a file whose URL the operator has chosen. Redirects to other origins need a public address.
///
/// # Errors
/// When the request fails, or its status is not 200.
pub async fn download(
    client: &dyn HttpClient,
    url: &str,
    max_bytes: usize,
    timeout: Duration,
) -> Result<Vec<u8>, HttpError> {
    let request = HttpRequest::get(parse_url(url)?, max_bytes, timeout);
    let chosen = request.url.origin();
    let permit =
        |url: &Url| Ok(if url.origin() == chosen { Addresses::Any } else { Addresses::Public });
    match request.send(client, permit).await? {
        HttpResponse { status: 200, body, .. } => Ok(body),
        HttpResponse { status, .. } => {
            Err(HttpError::Failed(format!("the server answered with status {status}")))
        }
    }
}
