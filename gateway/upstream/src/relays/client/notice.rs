//! A NOTICE does not say what it is about. Some relays use it to refuse a message.

use std::sync::Arc;

/// What a NOTICE means for the requests in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoticeKind {
    Harmless,
    /// The relay may have dropped any message.
    RateLimit,
    Unclear,
}

/// Is told each NOTICE of a connection, shortened and printable.
pub type NoticeReader = Arc<dyn Fn(&str) -> NoticeKind + Send + Sync>;

/// A NOTICE that came between a request and its EOSE.
#[derive(Debug, Clone)]
pub struct Notice {
    pub text: String,
    /// No other request was waiting for its EOSE.
    pub is_for_one_request: bool,
}
