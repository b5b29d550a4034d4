//! Asks a relay for the number of its events (NIP-45).

use std::sync::atomic::Ordering;

use nostr_gateway_protocol::{Filter, relay_message};
use tokio::sync::oneshot;

use super::{
    RelayClient, RelayClientError, Shared,
    actor::{Command, Kind, OpenRequest},
    subscription_id,
};

/// A relay's answer to a COUNT. Its texts are shortened and printable.
#[derive(Debug)]
pub enum CountAnswer {
    Events(u64),
    /// An estimate, or only a lower bound.
    Inexact,
    Closed(String),
    /// The relay has sent this NOTICE in place of an answer.
    Notice(String),
    Silent,
}

/// Closes a COUNT whose caller no longer waits.
struct CloseOnDrop<'s> {
    shared: &'s Shared,
    key: u64,
}

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.shared.drop_key(self.key);
    }
}

impl RelayClient {
    /// Sends a COUNT, and waits for its answer.
    ///
    /// # Errors
    /// When the message is too long for the relay, or the connection has ended.
    pub async fn count(&self, filters: &[Filter]) -> Result<CountAnswer, RelayClientError> {
        let shared = &*self.0.shared;
        let key = shared.next.fetch_add(1, Ordering::Relaxed);
        let text = self.fitting(relay_message::count(&subscription_id(key), filters))?;

        let (answer, answered) = oneshot::channel();
        let kind = Kind::Count { answer };
        self.send_command(Command::Open(OpenRequest { key, text, kind })).await?;
        let _open = CloseOnDrop { shared, key };

        match self.in_time(self.timeouts().answer, answered).await {
            Some(Ok(answer)) => Ok(answer),
            Some(Err(_)) => Err(self.closed().await),
            None => Ok(CountAnswer::Silent),
        }
    }
}
