//! The trait through which plugins send HTTP requests. `upstream/relays/client/http.rs` implements it.
//!
//! Redirects are followed here and not by the client, so that each URL passes the same check as the first one.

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
    /// The limit on the response's body.
    pub max_bytes: usize,
    /// The time for each response, so a redirect starts it again. A proxy gets more time.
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
    /// Names only the host, because its address would tell a plugin about the local network.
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
        Self {
            method: "GET".to_owned(),
            url,
            headers: Vec::new(),
            body: Vec::new(),
            follows_redirects: true,
            max_bytes,
            timeout,
        }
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
            let addresses = permit(&self.url)?;
            let response = client.send(&self, addresses).await?;
            let Some(next) = self.redirect_in(&response) else {
                return Ok(response);
            };
            if self.url.scheme() == "https" && next.scheme() != "https" {
                return Err(HttpError::Denied("a redirect leads away from https://".to_owned()));
            }
            if next.origin() != self.url.origin() {
                // They may contain credentials for the first server.
                self.headers.clear();
                self.body.clear();
            }
            self.url = parse_url(next.as_str())?;
        }
        Err(HttpError::Failed(format!("more than {MAX_REDIRECTS} redirects")))
    }

    /// The URL to request next, if the response is a redirect that this request follows.
    fn redirect_in(&self, response: &HttpResponse) -> Option<Url> {
        let is_redirect = matches!(response.status, 301..=303 | 307 | 308);
        if !is_redirect || !self.follows_redirects || self.method != "GET" {
            return None;
        }
        let (_, location) = response.headers.iter().find(|(name, _)| name == "location")?;
        self.url.join(location).ok()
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
