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
/// For any other text, or a URL with credentials. The error does not quote the text, which may contain a password.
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

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    const START: &str = "https://a.example/";

    /// Redirects to each location in turn, and then answers with 200.
    struct Redirects {
        locations: Vec<&'static str>,
        sent: Mutex<Vec<(HttpRequest, Addresses)>>,
    }

    impl Redirects {
        fn to(locations: &[&'static str]) -> Self {
            Self { locations: locations.to_vec(), sent: Mutex::default() }
        }

        async fn status_of(&self, request: HttpRequest) -> Result<u16, HttpError> {
            Ok(request.send(self, |_| Ok(Addresses::Public)).await?.status)
        }
    }

    impl HttpClient for Redirects {
        fn send<'a>(
            &'a self,
            request: &'a HttpRequest,
            addresses: Addresses,
        ) -> BoxFuture<'a, Result<HttpResponse, HttpError>> {
            let mut sent = self.sent.lock();
            let mut response = HttpResponse { status: 200, ..HttpResponse::default() };
            if let Some(&location) = self.locations.get(sent.len()) {
                response.status = 302;
                response.headers.push(("location".to_owned(), location.to_owned()));
            }
            sent.push((request.clone(), addresses));
            Box::pin(async { Ok(response) })
        }
    }

    fn get() -> HttpRequest {
        HttpRequest::get(parse_url(START).unwrap(), 100, Duration::from_secs(1))
    }

    #[tokio::test]
    async fn five_redirects_are_followed_and_only_for_a_get_that_asks() {
        assert_eq!(Redirects::to(&["/"; 5]).status_of(get()).await, Ok(200));
        let too_many = HttpError::Failed("more than 5 redirects".to_owned());
        assert_eq!(Redirects::to(&["/"; 6]).status_of(get()).await, Err(too_many));
        for request in [
            HttpRequest { method: "POST".to_owned(), ..get() },
            HttpRequest { follows_redirects: false, ..get() },
        ] {
            assert_eq!(Redirects::to(&["/"]).status_of(request).await, Ok(302));
        }
    }

    #[tokio::test]
    async fn a_redirect_may_neither_leave_https_nor_name_a_user() {
        for location in ["http://a.example/", "https://user@a.example/"] {
            let client = Redirects::to(&[location]);
            let status = client.status_of(get()).await;
            assert!(matches!(status, Err(HttpError::Denied(_))), "{location}: {status:?}");
            assert_eq!(client.sent.lock().len(), 1);
        }
    }

    #[tokio::test]
    async fn another_origin_gets_neither_headers_nor_body() {
        let client = Redirects::to(&["/moved", "https://a.example:8443/"]);
        let headers = vec![("x-token".to_owned(), "secret".to_owned())];
        client.status_of(HttpRequest { headers, body: b"ping".to_vec(), ..get() }).await.unwrap();
        let sent = client.sent.into_inner();
        let sizes = sent.iter().map(|(request, _)| (request.headers.len(), request.body.len()));
        assert_eq!(Vec::from_iter(sizes), [(1, 4), (1, 4), (0, 0)]);
    }

    #[tokio::test]
    async fn only_the_chosen_origin_of_a_download_may_be_private() {
        let client = Redirects::to(&["/moved", "https://b.example/"]);
        download(&client, START, 100, Duration::from_secs(1)).await.unwrap();
        let allowed = Vec::from_iter(client.sent.lock().iter().map(|(_, addresses)| *addresses));
        assert_eq!(allowed, [Addresses::Any, Addresses::Any, Addresses::Public]);
    }
}
