//! HTTP requests, in [`Background::run`](crate::Background::run) only. Requires the capability `http`
//! (any public address) or `http:HOST`.

use serde::de::DeserializeOwned;

#[doc(inline)]
pub use crate::bindings::nostr_gateway::plugin::http::{Error, Request, Response};

/// Sends a request, and waits for the response. Any status is a response.
///
/// # Errors
/// Fails if the host is not granted, its rate limit is reached, or the response is too late or too large.
pub fn send(request: &Request) -> Result<Response, Error> {
    crate::host::http::send(request)
}

impl Request {
    /// Creates a `GET` that follows redirects.
    pub fn get(url: &str) -> Self {
        let method = "GET".to_owned();
        let url = url.to_owned();
        Self { method, url, headers: Vec::new(), body: Vec::new(), follow_redirects: true }
    }
}

impl Response {
    /// Parses the body, whatever the status is.
    ///
    /// # Errors
    /// Fails if the body is not a `T` in JSON.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, String> {
        serde_json::from_slice(&self.body)
            .map_err(|error| format!("unexpected response with status {}: {error}", self.status))
    }
}

impl Error {
    /// Returns the text for people.
    pub fn into_message(self) -> String {
        let (Self::Denied(text) | Self::RateLimited(text) | Self::Failed(text)) = self;
        text
    }
}
