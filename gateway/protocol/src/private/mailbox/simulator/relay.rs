//! A relay that keeps addressable events as NIP-01 says, and has the faults of real ones.

use std::collections::BTreeMap;

use super::super::{Action, RelayError};
use crate::{Event, PublicKey};

/// As strfry and its shipped settings.
const MAX_FUTURE_S: u64 = 900;
const MAX_EVENT_BYTES: usize = 65_536;
/// As the shipped settings of noteguard, a filter for strfry.
const EVENTS_PER_MINUTE: usize = 8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mood {
    #[default]
    Honest,
    Down,
    /// It says OK, and stores nothing.
    Lying,
    /// It keeps only the last event of each author.
    Cramped,
    /// It takes only a few events a minute.
    Limiting,
    /// Its answers end after one event. The connection notices that, and reports a failure.
    Cutting,
}

#[derive(Default)]
pub struct Relay {
    pub mood: Mood,
    pub events: BTreeMap<(PublicKey, String), Event>,
    /// All that it was ever sent.
    pub received: Vec<Event>,
    /// It is down for good.
    pub has_ended: bool,
    /// When it took the events of the last minute.
    taken_at: Vec<u64>,
}

impl Relay {
    pub fn answer(&mut self, action: &Action, now: u64) -> Result<Vec<Event>, RelayError> {
        if self.mood == Mood::Down || self.has_ended {
            return Err(RelayError::Unreachable("down".to_owned()));
        }
        self.events.retain(|_, event| !event.is_expired(now));
        let event = match action {
            Action::Write(event) => event,
            Action::Read(filter) => {
                let found = self.events.values().filter(|event| filter.matches(event));
                let found = Vec::from_iter(found.cloned());
                if self.mood == Mood::Cutting && found.len() > 1 {
                    return Err(RelayError::Refused("the answer was cut".to_owned()));
                }
                return Ok(found);
            }
        };
        if event.created_at > now + MAX_FUTURE_S || event.json().len() > MAX_EVENT_BYTES {
            return Err(RelayError::Refused("invalid".to_owned()));
        }
        if self.mood == Mood::Limiting {
            self.taken_at.retain(|at| at + 60 > now);
            if self.taken_at.len() >= EVENTS_PER_MINUTE {
                return Err(RelayError::RateLimited("slow down".to_owned(), 10));
            }
            self.taken_at.push(now);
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
