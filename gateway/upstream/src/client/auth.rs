//! Authenticates to a relay (NIP-42) when it refuses something without.

use std::{sync::Arc, time::Duration};

use nostr_gateway_protocol::EventId;
use nostr_gateway_sys::clock::unix_now;
use nostr_sdk::{EventBuilder, JsonUtil, Keys, RelayUrl, Timestamp};
use tokio::time::Instant;
use url::Url;

use super::sanitize::sanitize;

/// Longer challenges are not answered.
const MAX_CHALLENGE: usize = 1_024;

/// What to send again after authenticating.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResendTarget {
    Subscription(u64),
    Event(EventId),
}

/// A refused message that waits for authentication, with the relay's reason and a deadline.
#[derive(Debug)]
pub(super) struct PendingResend {
    pub again: ResendTarget,
    pub refusal: String,
    until: Instant,
}

#[derive(Debug, PartialEq, Eq)]
enum State {
    /// Not authenticated for the current challenge.
    Open,
    /// The relay has not answered this event yet.
    Sent(EventId),
    Done,
    Refused(String),
}

/// Progress of authentication on one connection.
pub(super) struct Auth {
    keys: Option<Arc<Keys>>,
    url: Option<RelayUrl>,
    challenge: Option<String>,
    state: State,
    waiting: Vec<PendingResend>,
}

/// The relay's answer to the authentication, and the messages that waited for it.
pub(super) enum AuthResult {
    /// Send them again.
    Granted(Vec<PendingResend>),
    /// They stay refused, for this reason.
    Denied(Vec<PendingResend>, String),
}

impl Auth {
    pub fn new(keys: Option<Arc<Keys>>, url: &Url) -> Self {
        let url = RelayUrl::parse(url.as_str()).ok();
        Self { keys, url, challenge: None, state: State::Open, waiting: Vec::new() }
    }

    /// The relay demands authentication for a message that was sent once. Returns the refusal, with an
    /// explanation, if authenticating cannot help.
    pub fn demanded(
        &mut self,
        again: ResendTarget,
        refusal: String,
        until: Instant,
    ) -> Result<(), String> {
        let why = match &self.state {
            _ if self.keys.is_none() => {
                return Err(format!("{refusal} (authentication is disabled: `auth`)"));
            }
            State::Open | State::Sent(_) => {
                self.waiting.push(PendingResend { again, refusal, until });
                return Ok(());
            }
            State::Done => "although the gateway has authenticated".to_owned(),
            State::Refused(why) => format!("authentication was refused: {why}"),
        };
        Err(format!("{refusal} ({why})"))
    }

    /// Whether the relay has demanded authentication for this before, and that is in progress.
    pub fn is_demanded(&self, again: ResendTarget) -> bool {
        self.waiting.iter().any(|waiting| waiting.again == again)
    }

    /// Handles a challenge. A new one invalidates the earlier authentication.
    pub fn challenged(&mut self, challenge: &str) {
        if challenge.len() <= MAX_CHALLENGE && self.challenge.as_deref() != Some(challenge) {
            self.challenge = Some(challenge.to_owned());
            self.state = State::Open;
        }
    }

    /// The event to send, if a message waits for it and there is a challenge to answer.
    pub fn next_event(&mut self) -> Option<String> {
        if self.state != State::Open || self.waiting.is_empty() {
            return None;
        }
        let (keys, url) = (self.keys.as_ref()?, self.url.clone()?);
        let challenge = self.challenge.as_deref()?;
        let now = Timestamp::from(unix_now());
        match EventBuilder::auth(challenge, url).custom_created_at(now).sign_with_keys(keys) {
            Ok(event) => {
                self.state = State::Sent(EventId(event.id.to_bytes()));
                Some(event.as_json())
            }
            Err(error) => {
                tracing::warn!(%error, "cannot sign an authentication event");
                self.state = State::Refused("it could not be signed".to_owned());
                None
            }
        }
    }

    /// Handles an OK; `None` if it is not about the authentication.
    pub fn answered(&mut self, id: EventId, accepted: bool, message: &str) -> Option<AuthResult> {
        if self.state != State::Sent(id) {
            return None;
        }
        let waiting = std::mem::take(&mut self.waiting);
        if accepted {
            self.state = State::Done;
            return Some(AuthResult::Granted(waiting));
        }
        let why = sanitize(message);
        self.state = State::Refused(why.clone());
        Some(AuthResult::Denied(waiting, why))
    }

    /// Removes and returns messages that have waited too long for a challenge or an answer.
    pub fn overdue(&mut self, now: Instant) -> Vec<PendingResend> {
        self.waiting.extract_if(.., |waiting| waiting.until <= now).collect()
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        self.waiting.iter().map(|waiting| waiting.until).min()
    }

    /// Extends all deadlines.
    pub fn postpone(&mut self, by: Duration) {
        self.waiting.iter_mut().for_each(|waiting| waiting.until += by);
    }

    /// Drops a message that is no longer wanted.
    pub fn forget(&mut self, again: ResendTarget) {
        self.waiting.retain(|waiting| waiting.again != again);
    }
}
