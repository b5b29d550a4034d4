//! Errors of connections to relays.

use std::time::Duration;

/// Why a connection failed or ended. The texts are shown in status and logs: they hold no content of events.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RelayClientError {
    #[error("{0}")]
    Url(String),
    /// No address, no TCP connection or no TLS.
    #[error("{0}")]
    Unreachable(String),
    /// The server has ended or broken off the websocket upgrade.
    #[error("no websocket: {0}")]
    NoWebsocket(String),
    /// The name in an untrusted URL leads to a private address.
    #[error("{0} is a private address")]
    PrivateAddress(String),
    /// The relay answered the websocket upgrade with another HTTP status.
    #[error("HTTP {status}{}", hint(*.status, .location))]
    Http { status: u16, retry_after: Option<Duration>, location: Option<String> },
    /// The relay did not answer in time.
    #[error("no {what} within {} s", .after.as_secs())]
    Slow { what: &'static str, after: Duration },
    /// The relay did not answer an event in time; the connection is still open.
    #[error("no answer to an event within {} s", .0.as_secs())]
    Unanswered(Duration),
    /// The relay or the network ended the connection.
    #[error("{0}")]
    Ended(String),
    /// We closed the connection because of what the relay sent.
    #[error("{0}")]
    Misbehaved(String),
    /// We closed the connection because a message of the relay was too long.
    #[error("{0}")]
    Oversized(String),
    /// Our limit on subscriptions or reconciliations is reached; the relay may have set it.
    #[error("{max} {what} are already open on this connection")]
    Busy { what: &'static str, max: usize },
    #[error("message of {bytes} bytes exceeds the relay's limit of {max} (max_message_length)")]
    TooLong { bytes: usize, max: usize },
    #[error("{filters} filters exceed the relay's limit of {max} (max_filters)")]
    TooManyFilters { filters: usize, max: usize },
    /// We closed the connection, or opened none, because other work needs it.
    #[error("the relay allows only {max} of our connections at a time, so they take turns")]
    TakingTurns { max: usize },
    /// We closed the connection.
    #[error("closed by this gateway")]
    ClosedHere,
}

fn hint(status: u16, location: &Option<String>) -> String {
    match location {
        Some(location) => format!("; the relay redirects to {location}: update `urls`"),
        None if matches!(status, 200 | 426) => {
            "; no websocket: check the URL, and that a proxy uses HTTP/1.1 and passes Upgrade on"
                .to_owned()
        }
        None => String::new(),
    }
}

/// Why a reconciliation ended (NIP-77).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NegError {
    /// NEG-ERR or CLOSED, with the relay's reason.
    #[error("refused: {0}")]
    Refused(String),
    /// The relay refuses only for now.
    #[error("refused: {0}")]
    RateLimited(String),
    /// The relay answered NEG-OPEN only with a NOTICE: it does not support NIP-77.
    #[error("answered with a notice: {0}")]
    Notice(String),
    #[error("no answer within {} s", .0.as_secs())]
    Silent(Duration),
    #[error(transparent)]
    Client(#[from] RelayClientError),
}
