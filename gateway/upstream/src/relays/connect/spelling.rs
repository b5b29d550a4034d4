//! Whether a relay's path ends with a slash. Its normal form never does, but a web server may serve only one of the two.

use std::sync::atomic::Ordering;

use nostr_gateway_protocol::has_final_slash;
use url::Url;

use crate::relays::{RelayClientError, RelayClientOptions, RemoteRelay, client::Dialed};

impl RemoteRelay {
    /// Takes note of how the operator has written the relay's URL.
    pub(in crate::relays) fn note_spelling(&self, written: &str) {
        if has_final_slash(written) {
            self.has_final_slash.store(true, Ordering::Relaxed);
        }
    }

    /// Opens a websocket at the path as it was written or has last worked, and otherwise at the other spelling.
    pub(super) async fn dial(
        &self,
        options: &RelayClientOptions,
    ) -> Result<(Url, Dialed), RelayClientError> {
        let spelled = |with_slash: bool| {
            let text = format!("{}{}", self.url, if with_slash { "/" } else { "" });
            Url::parse(&text).map_err(|error| RelayClientError::Url(error.to_string()))
        };
        let with_slash = self.has_final_slash.load(Ordering::Relaxed);
        let url = spelled(with_slash)?;
        let error = match Dialed::to(&url, options).await {
            Ok(dialed) => return Ok((url, dialed)),
            Err(error) => error,
        };

        // A server that is down or limits the rate would answer the same again.
        let is_about_path = matches!(error, RelayClientError::Http { status: ..429, .. });
        if !is_about_path || !has_final_slash(spelled(true)?.as_str()) {
            return Err(error);
        }
        let url = spelled(!with_slash)?;
        let dialed = Dialed::to(&url, options).await.or(Err(error))?;
        self.has_final_slash.store(!with_slash, Ordering::Relaxed);
        Ok((url, dialed))
    }
}
