//! Answers EVENT and AUTH messages.

use nostr_sdk::{Event, JsonUtil};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{
    super::{Failure, Habits, OnEvent, Script, UNCLEAR_REFUSAL},
    Disconnected, Session,
};
use crate::events;

/// Maximum age of an authentication event (NIP-42), in seconds.
const MAX_AUTH_AGE: u64 = 600;

impl Session {
    pub(super) async fn event(
        &mut self,
        event: &Value,
        script: Script,
    ) -> Result<(), Disconnected> {
        let Ok(event) = Event::from_json(event.to_string()) else {
            return self.send_json(&json!(["NOTICE", "invalid: no event"])).await;
        };
        let id = event.id.to_hex();
        if script.auth.to_write && !self.is_authenticated {
            let prefix = if script.habits.hides_auth { "restricted" } else { "auth-required" };
            return self
                .send_json(&json!(["OK", id, false, format!("{prefix}: who are you?")]))
                .await;
        }
        if event.verify().is_err() {
            return self.send_json(&json!(["OK", id, false, "invalid: forged"])).await;
        }
        if let Some(reason) = self.refusal_by_habit(&event, &script.habits) {
            return self.disturb(&json!(["OK", id, false, reason])).await;
        }
        let refusal = match &script.event {
            OnEvent::Refuse(reason) => Some(reason.clone()),
            OnEvent::RateLimitedUntil(end) if Instant::now().into_std() < *end => {
                Some("rate-limited: slow down".to_owned())
            }
            _ => None,
        };
        if let Some(reason) = refusal {
            return self.send_json(&json!(["OK", id, false, reason])).await;
        }
        if matches!(script.event, OnEvent::Duplicate) {
            return self.send_json(&json!(["OK", id, true, "duplicate: have it"])).await;
        }
        let is_new = self.shared.publish(&event);
        let message = if is_new { "" } else { "duplicate: have it" };
        let times = match script.event {
            OnEvent::Silence => 0,
            OnEvent::Thrice => 3,
            _ => 1,
        };
        for _ in 0..times {
            self.send_json(&json!(["OK", id, true, message])).await?;
        }
        Ok(())
    }

    fn refusal_by_habit(&self, event: &Event, habits: &Habits) -> Option<&'static str> {
        let mut usage = self.shared.usage();
        for failure in usage.failures(habits) {
            if let Failure::RefusesEvents(reason) = failure {
                return Some(reason);
            }
        }
        (habits.refuses(event) || !usage.admit_event(habits)).then_some(UNCLEAR_REFUSAL)
    }

    pub(super) async fn auth(&mut self, event: &Value) -> Result<(), Disconnected> {
        let id = event["id"].clone();
        match self.is_authentic(event) {
            Ok(key) => {
                self.is_authenticated = true;
                self.shared.counts.add(|counts| counts.authenticated.push(key));
                self.send_json(&json!(["OK", id, true, ""])).await
            }
            Err(why) => {
                self.shared.counts.add(|counts| counts.auth_failures.push(why.to_owned()));
                self.send_json(&json!(["OK", id, false, format!("invalid: {why}")])).await
            }
        }
    }

    /// Checks kind, signature, challenge, relay and time, as NIP-42 requires.
    fn is_authentic(&self, event: &Value) -> Result<String, &'static str> {
        let event = Event::from_json(event.to_string()).map_err(|_| "no event")?;
        event.verify().map_err(|_| "forged")?;
        let tag = |name: &str| {
            let mut tags = event.tags.iter().map(|tag| tag.as_slice());
            tags.find(|tag| tag[0] == name).and_then(|tag| tag.get(1).cloned()).unwrap_or_default()
        };
        if event.kind.as_u16() != 22_242 {
            return Err("wrong kind");
        }
        if tag("challenge") != self.challenge {
            return Err("wrong challenge");
        }
        if tag("relay").trim_end_matches('/') != self.shared.url() {
            return Err("wrong relay");
        }
        if events::now().abs_diff(event.created_at.as_secs()) > MAX_AUTH_AGE {
            return Err("wrong time");
        }
        Ok(event.pubkey.to_hex())
    }
}
