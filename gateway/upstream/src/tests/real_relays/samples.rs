//! Events that run into the habits of a relay, and which of them it never gives or takes.

use nostr_sdk::{Event, Keys};
use serde_json::{Value, json};

use crate::tests::{context::answer, events, scripted::Habits};

pub const REFUSED_VALUE: &str = "casino";
pub const REFUSED_CONTENT: &str = "buy now";
pub const REFUSED_KIND: u16 = 7;
/// Those of `timeline on`: more than khatru's SQL stores allow.
pub const TIMELINE_KINDS: [u16; 12] = [1, 3, 6, 7, 16, 20, 21, 22, 1_068, 1_111, 9_802, 30_023];

const HOUR_S: u64 = 3_600;

/// The events that a caller is to transfer.
#[derive(Default)]
pub struct Sample {
    pub events: Vec<Event>,
    /// The ids of those that the relay may keep back, or refuse.
    pub excused: Vec<String>,
}

impl Sample {
    fn add(&mut self, event: Event, is_excused: bool) {
        if is_excused {
            self.excused.push(event.id.to_hex());
        }
        self.events.push(event);
    }

    /// Notes that a filter selects by hashtags, two of which some relays refuse.
    pub fn hashtags(habits: &Habits, keys: &Keys) -> (Self, Value) {
        let note = |tag: &str, n: u64| aged(keys, 1, &[&["t", tag]], HOUR_S + n);
        let mut sample = Self::default();
        sample.events.extend((0..note_count(habits)).map(|n| note("cats", n)));
        let mut hashtags = vec!["cats".to_owned(), "dogs".to_owned()];
        for (value, is_refused) in awkward_values(habits, 256) {
            sample.add(note(&value, 0), is_refused);
            hashtags.push(value);
        }
        (sample, json!({"kinds": TIMELINE_KINDS, "authors": [hex(keys)], "#t": hashtags}))
    }

    /// Posts of three authors, with profiles, a parent, replies and comments. Half are too old for live context.
    pub fn threads(habits: &Habits, authors: &[Keys; 3]) -> Self {
        let (fan, count) = (Keys::generate(), note_count(habits));
        let mut sample = Self::default();
        for (n, author) in (0..count).zip(authors.iter().cycle()) {
            let age_s = HOUR_S * (2 + n * 14 * 24 / count);
            let note = aged(author, 1, &[], age_s);
            if n % (count / 6) == 0 {
                sample.events.push(answer(&fan, 1, &note, age_s - 60));
            }
            sample.events.push(note);
        }
        sample.events.extend(authors.iter().chain([&fan]).map(|keys| aged(keys, 0, &[], HOUR_S)));

        // An id does not tell the kind.
        let parent = aged(&fan, 1, &[], 3 * HOUR_S);
        sample.events.push(answer(&authors[0], 1, &parent, HOUR_S));
        sample.add(parent, habits.needs_kinds);

        // The identifier is short enough for the gateway, but the whole address is too long for strfry.
        for (value, is_refused) in awkward_values(habits, 200) {
            sample.events.push(aged(&authors[1], 30_023, &[&["d", &value]], 2 * HOUR_S));
            let address = format!("30023:{}:{value}", hex(&authors[1]));
            sample.add(aged(&fan, 1_111, &[&["A", &address]], HOUR_S), is_refused);
        }
        sample
    }

    /// A dozen events to send, two of which some relays refuse.
    pub fn outgoing(habits: &Habits) -> (Self, Value) {
        let keys = Keys::generate();
        let mut sample = Self::default();
        for n in 0..12 {
            let kind = if n == 0 { REFUSED_KIND } else { 1 };
            let content = if n == 5 { REFUSED_CONTENT } else { "hello" };
            let event = events::event(&keys, kind, content, &[], events::now() - HOUR_S + n);
            let is_refused = habits.refuses(&event);
            sample.add(event, is_refused);
        }
        (sample, json!({"kinds": [1, REFUSED_KIND], "authors": [hex(&keys)]}))
    }

    /// Profiles and relay lists, as the outbox looks them up.
    pub fn lists() -> (Self, Value) {
        let people = [(); 3].map(|()| Keys::generate());
        let lists =
            people.iter().flat_map(|keys| [0, 10_002].map(|kind| aged(keys, kind, &[], HOUR_S)));
        let sample = Self { events: lists.collect(), ..Self::default() };
        (sample, json!({"kinds": [0, 10_002], "authors": people.each_ref().map(hex)}))
    }

    /// The ids of the events that are not among these.
    pub fn missing_from(&self, ids: &[String]) -> Vec<String> {
        let mut missing = events::ids(&self.events);
        missing.retain(|id| !ids.contains(id));
        missing
    }

    /// Whether only events are missing that the relay never gives or takes.
    pub fn excuses(&self, missing: &[String]) -> bool {
        missing.iter().all(|id| self.excused.contains(id))
    }

    /// The kinds of these events, for messages.
    pub fn kinds_of(&self, ids: &[String]) -> Vec<u16> {
        let events = self.events.iter().filter(|event| ids.contains(&event.id.to_hex()));
        events.map(|event| event.kind.as_u16()).collect()
    }
}

/// Few, unless the relay has limits that only many exceed.
fn note_count(habits: &Habits) -> u64 {
    habits.max_tag_values.map_or(12, |max| max as u64 + 8)
}

/// A long value and an unwelcome one, and whether the relay refuses a filter that has it.
fn awkward_values(habits: &Habits, long_bytes: usize) -> [(String, bool); 2] {
    [
        ("x".repeat(long_bytes), habits.max_value_bytes.is_some()),
        (REFUSED_VALUE.to_owned(), habits.refused_value.is_some()),
    ]
}

pub fn aged(keys: &Keys, kind: u16, tags: &[&[&str]], age_s: u64) -> Event {
    events::event(keys, kind, "", tags, events::now() - age_s)
}

pub fn hex(keys: &Keys) -> String {
    keys.public_key().to_hex()
}
