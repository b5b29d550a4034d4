//! Authenticates to a relay (NIP-42) as soon as it sends a challenge.
//!
//! Relays refuse anonymous clients in many ways, some by an empty answer. So all answers are ignored while
//! the authentication is in flight, and all open requests and events are sent again afterwards.

use std::{sync::Arc, time::Duration};

use nostr_gateway_protocol::{EventId, Prefix};
use nostr_gateway_sys::clock::unix_now;
use nostr_sdk::{EventBuilder, JsonUtil, Keys, RelayUrl, Timestamp};
use tokio::time::Instant;
use url::Url;

use super::sanitize::sanitize;

/// Explains a demand for authentication on a connection without a key.
pub const AUTH_DISABLED: &str = "authentication is disabled: `auth`";

/// Longer challenges are not answered.
const MAX_CHALLENGE: usize = 1_024;
/// How long to wait for an answer that may never come: the OK for the authentication, which older relays omit,
/// and a challenge after `restricted:`.
const OPTIONAL_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// What to send again after authenticating.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ResendTarget {
    Subscription(u64),
    Event(EventId),
}

/// A refused message that waits for a challenge, with the relay's reason and a deadline.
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
    /// The relay has not answered this event yet, and has time until then.
    Sent(EventId, Instant),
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

impl Auth {
    pub fn new(keys: Option<Arc<Keys>>, url: &Url) -> Self {
        let url = RelayUrl::parse(url.as_str()).ok();
        Self { keys, url, challenge: None, state: State::Open, waiting: Vec::new() }
    }

    /// Whether the relay has yet to answer the authentication.
    pub const fn is_in_flight(&self) -> bool {
        matches!(self.state, State::Sent(..))
    }

    pub const fn is_done(&self) -> bool {
        matches!(self.state, State::Done)
    }

    /// Handles the refusal of a message. Returns it, with an explanation if it is about authentication,
    /// unless the message now waits for a challenge.
    pub fn refused(
        &mut self,
        again: ResendTarget,
        refusal: String,
        is_repeated: bool,
        timeout: Duration,
    ) -> Option<String> {
        // strfry puts "ERROR: " before the prefix.
        let is_demand = refusal.contains(Prefix::AuthRequired.as_str());
        let may_help = is_demand || refusal.contains(Prefix::Restricted.as_str());
        if may_help && !is_repeated && self.keys.is_some() && self.state == State::Open {
            let timeout = if is_demand { timeout } else { timeout.min(OPTIONAL_ANSWER_TIMEOUT) };
            self.waiting.push(PendingResend { again, refusal, until: Instant::now() + timeout });
            return None;
        }
        Some(match &self.state {
            _ if !is_demand => refusal,
            _ if self.keys.is_none() => format!("{refusal} ({AUTH_DISABLED})"),
            State::Refused(why) => format!("{refusal} (authentication was refused: {why})"),
            _ => format!("{refusal} (although the gateway has authenticated)"),
        })
    }

    /// Whether the relay has demanded authentication for this before, and has sent no challenge yet.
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

    /// The event to send, if there is a challenge to answer.
    pub fn next_event(&mut self) -> Option<String> {
        if self.state != State::Open {
            return None;
        }
        let (keys, url) = (self.keys.as_ref()?, self.url.clone()?);
        let challenge = self.challenge.as_deref()?;
        let now = Timestamp::from(unix_now());
        match EventBuilder::auth(challenge, url).custom_created_at(now).sign_with_keys(keys) {
            Ok(event) => {
                let until = Instant::now() + OPTIONAL_ANSWER_TIMEOUT;
                self.state = State::Sent(EventId(event.id.to_bytes()), until);
                self.waiting.clear();
                Some(event.as_json())
            }
            Err(error) => {
                tracing::warn!(%error, "cannot sign an authentication event");
                self.state = State::Refused("it could not be signed".to_owned());
                None
            }
        }
    }

    /// Handles an OK. Returns whether it is about the authentication.
    pub fn answered(&mut self, id: EventId, accepted: bool, message: &str) -> bool {
        let is_answer = matches!(self.state, State::Sent(sent, _) if sent == id);
        if is_answer {
            self.state = if accepted { State::Done } else { State::Refused(sanitize(message)) };
        }
        is_answer
    }

    /// Takes an authentication as accepted if its OK is overdue. Returns whether it did.
    pub fn assume_accepted(&mut self, now: Instant) -> bool {
        let is_overdue = matches!(self.state, State::Sent(_, until) if until <= now);
        if is_overdue {
            self.state = State::Done;
        }
        is_overdue
    }

    /// Removes and returns messages that have waited too long for a challenge.
    pub fn overdue(&mut self, now: Instant) -> Vec<PendingResend> {
        self.waiting.extract_if(.., |waiting| waiting.until <= now).collect()
    }

    pub fn next_deadline(&self) -> Option<Instant> {
        match self.state {
            State::Sent(_, until) => Some(until),
            _ => self.waiting.iter().map(|waiting| waiting.until).min(),
        }
    }

    /// Extends all deadlines.
    pub fn postpone(&mut self, by: Duration) {
        self.waiting.iter_mut().for_each(|waiting| waiting.until += by);
        if let State::Sent(_, until) = &mut self.state {
            *until += by;
        }
    }

    /// Drops a message that is no longer wanted.
    pub fn forget(&mut self, again: ResendTarget) {
        self.waiting.retain(|waiting| waiting.again != again);
    }
}
