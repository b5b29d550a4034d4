//! The configurable behaviour of a scripted relay.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::Habits;

/// The behaviour of one relay. The default is a correct relay without NIP-77.
#[derive(Clone)]
pub struct Script {
    pub document: Document,
    pub connect: OnConnect,
    pub req: OnReq,
    pub count: OnCount,
    pub neg: OnNeg,
    pub event: OnEvent,
    /// What requires authentication (NIP-42).
    pub auth: Auth,
    /// Maximum number of events per REQ, whatever its limit.
    pub max_limit: usize,
    pub habits: Habits,
    /// Delay before each answer.
    pub delay: Duration,
}

impl Default for Script {
    fn default() -> Self {
        Self {
            document: Document::Json(json!({"name": "scripted", "supported_nips": [1, 11]})),
            connect: OnConnect::Open,
            req: OnReq::Serve,
            count: OnCount::Notice("error: unknown message"),
            neg: OnNeg::Notice("unknown message".to_owned()),
            event: OnEvent::Store,
            auth: Auth::default(),
            max_limit: 500,
            habits: Habits::default(),
            delay: Duration::ZERO,
        }
    }
}

impl Script {
    /// Announces NIP-77 and supports it.
    pub fn with_negentropy() -> Self {
        Self { document: claiming_negentropy(), neg: OnNeg::Serve, ..Self::default() }
    }

    /// A strfry that announces NIP-45 and supports it, without NIP-77.
    pub fn counting_strfry() -> Self {
        let document = Document::Json(json!({
            "software": "git+https://github.com/hoytech/strfry.git",
            "supported_nips": [1, 11, 45],
            "limitation": {"max_limit": 500},
        }));
        Self { document, count: OnCount::Serve, ..Self::default() }
    }

    /// Announces NIP-77 and answers as given.
    pub fn lying_about_negentropy(neg: OnNeg) -> Self {
        Self { document: claiming_negentropy(), neg, ..Self::default() }
    }

    pub fn on_req(req: OnReq) -> Self {
        Self { req, ..Self::default() }
    }

    pub fn on_event(event: OnEvent) -> Self {
        Self { event, ..Self::default() }
    }

    /// Adds `limitation` to the NIP-11 document.
    pub fn limits(mut self, limitation: Value) -> Self {
        self.document = Document::Json(
            json!({"name": "scripted", "supported_nips": [1, 11], "limitation": limitation}),
        );
        self
    }
}

fn claiming_negentropy() -> Document {
    Document::Json(json!({"name": "scripted", "supported_nips": [1, 11, 77]}))
}

/// The answer to a request for the NIP-11 document.
#[derive(Clone)]
pub enum Document {
    /// Status 404.
    None,
    Json(Value),
    /// Status 200 with this text.
    Text(String),
    /// Status 200 with an endless body.
    Endless,
    /// No answer; the connection stays open.
    Silent,
}

/// How a new connection is treated.
#[derive(Clone)]
pub enum OnConnect {
    Open,
    /// Accepted, but never upgraded.
    Silent,
    /// Closed without an answer.
    HangUp,
    /// Upgraded, then closed after this time.
    CloseAfter(Duration),
    /// Rejected with this HTTP status.
    Refuse(u16),
}

/// The answer to a REQ.
#[derive(Clone)]
pub enum OnReq {
    Serve,
    Silence,
    Closed(String),
    /// A NOTICE instead of an answer.
    Notice(String),
    /// Stored events without EOSE, and no live events.
    NoEose,
    /// Stored and live events without EOSE.
    LiveNoEose,
    /// Events with invalid signatures, then EOSE.
    Forged(usize),
    /// Events that do not match the filter (kind 4242), then EOSE.
    Unsolicited(usize),
    /// New events at this interval, and never EOSE.
    Endless(Duration),
    /// Stored events and EOSE under another subscription id.
    WrongSubscription,
    /// Always the newest page; `until` is ignored.
    SamePage,
    /// A binary message, then a correct answer.
    Binary,
    /// A text message of this many bytes.
    Oversize(usize),
    /// This text.
    Garbage(String),
}

/// The answer to a COUNT (NIP-45).
#[derive(Clone, Copy, Debug)]
pub enum OnCount {
    /// As by strfry: each `limit` applies, and hidden events count.
    Serve,
    Silence,
    Closed(&'static str),
    Notice(&'static str),
}

/// The answer to a NEG-OPEN (NIP-77).
#[derive(Clone)]
pub enum OnNeg {
    Serve,
    Silence,
    Notice(String),
    /// NEG-ERR with this reason.
    Error(String),
    /// CLOSED with this reason, as from relays that treat NEG-OPEN like a REQ.
    Closed(String),
    /// NEG-MSG with this text as payload.
    Garbage(String),
    /// NEG-MSG that repeats the received payload, without end.
    Echo,
}

/// The answer to an EVENT.
#[derive(Clone)]
pub enum OnEvent {
    Store,
    /// OK false with this message.
    Refuse(String),
    /// Stored, and no OK.
    Silence,
    /// Stored, and each OK is sent three times.
    Thrice,
    /// OK false with `rate-limited:` until this time.
    RateLimitedUntil(Instant),
    /// OK true with `duplicate:`, but not stored.
    Duplicate,
}

/// Operations that require authentication (NIP-42).
#[derive(Clone, Copy, Default)]
pub struct Auth {
    pub to_read: bool,
    pub to_write: bool,
}

impl Auth {
    pub fn is_required(self) -> bool {
        self.to_read || self.to_write
    }
}
