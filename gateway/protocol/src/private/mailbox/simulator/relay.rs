//! A relay that keeps addressable events as NIP-01 says, and has the faults of real ones.

use std::collections::BTreeMap;

use super::super::{Action, RelayError};
use crate::{Event, PublicKey};

/// As strfry and its shipped settings.
const MAX_FUTURE_S: u64 = 900;
const MAX_EVENT_BYTES: usize = 65_536;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mood {
    #[default]
    Honest,
    Down,
    /// It says OK, and stores nothing.
    Lying,
    /// It keeps only the last event of each author.
    Cramped,
}

#[derive(Default)]
pub struct Relay {
    pub mood: Mood,
    pub events: BTreeMap<(PublicKey, String), Event>,
    /// All that it was ever sent.
    pub received: Vec<Event>,
}

impl Relay {
    pub fn answer(&mut self, action: &Action, now: u64) -> Result<Vec<Event>, RelayError> {
        if self.mood == Mood::Down {
            return Err(RelayError::Unreachable("down".to_owned()));
        }
        self.events.retain(|_, event| !event.is_expired(now));
        let event = match action {
            Action::Write(event) => event,
            Action::Read(filter) => {
                let found = self.events.values().filter(|event| filter.matches(event));
                return Ok(found.cloned().collect());
            }
        };
        if event.created_at > now + MAX_FUTURE_S || event.json().len() > MAX_EVENT_BYTES {
            return Err(RelayError::Refused("invalid".to_owned()));
        }
        self.received.push(Event::clone(event));
        let is_newer = |old: &Event| event.created_at > old.created_at;
        if self.mood == Mood::Cramped {
            self.events.retain(|(author, _), _| *author != event.pubkey);
        }
        if self.mood != Mood::Lying && self.events.get(&address(event)).is_none_or(is_newer) {
            self.put(Event::clone(event));
        }
        Ok(Vec::new())
    }

    /// Serves this version from now on, even if it is an old one.
    pub fn put(&mut self, event: Event) {
        self.events.insert(address(&event), event);
    }
}

fn address(event: &Event) -> (PublicKey, String) {
    (event.pubkey, event.identifier().unwrap().to_owned())
}
