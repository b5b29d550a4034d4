//! Creates signed events for tests.

use nostr_sdk::{Event, EventBuilder, JsonUtil, Keys, Kind, Tag, Timestamp};

/// Creates an event from the given fields.
pub fn event(keys: &Keys, kind: u16, content: &str, tags: &[&[&str]], created_at: u64) -> Event {
    let tags = tags.iter().map(|tag| Tag::parse(tag.iter().copied()).unwrap());
    EventBuilder::new(Kind::from(kind), content)
        .tags(tags)
        .allow_self_tagging()
        .custom_created_at(Timestamp::from(created_at))
        .sign_with_keys(keys)
        .unwrap()
}

/// Creates a text note with the current time.
pub fn note(keys: &Keys, content: &str) -> Event {
    event(keys, 1, content, &[], now())
}

/// Creates an authentication event (NIP-42).
pub fn auth(keys: &Keys, url: &str, challenge: &str) -> Event {
    event(keys, 22_242, "", &[&["relay", url], &["challenge", challenge]], now())
}

/// Signs an event that a command has printed.
pub fn sign(keys: &Keys, unsigned: &serde_json::Value) -> Event {
    nostr_sdk::UnsignedEvent::from_json(unsigned.to_string()).unwrap().sign_with_keys(keys).unwrap()
}

/// Creates a gift wrap (NIP-59) as relays see it: by a new key, and backdated.
pub fn wrap_for(recipient: &Keys) -> Event {
    event(
        &Keys::generate(),
        1_059,
        "sealed",
        &[&["p", &recipient.public_key().to_hex()]],
        now() - 90_000,
    )
}

/// Seconds since the Unix epoch.
pub fn now() -> u64 {
    Timestamp::now().as_secs()
}

/// Creates `count` events as found on relays: profiles, notes, contact lists, reactions, relay lists and
/// articles by many authors, of different lengths and scripts. None replaces another.
pub fn assortment(count: usize) -> Vec<Event> {
    let start = now() - 100_000;
    (0..count)
        .map(|n| {
            let keys = Keys::generate();
            let at = start + n as u64 * 60;
            let other = Keys::generate().public_key().to_hex();
            match n % 8 {
                0 => event(&keys, 0, r#"{"name":"Zoë","about":"Grüße \u0007 👋🏽"}"#, &[], at),
                1 => event(
                    &keys,
                    1,
                    &format!("note {n} “quoted” \\ \"line\nbreak\" 日本語"),
                    &[],
                    at,
                ),
                2 => {
                    let contacts: Vec<[String; 2]> = (0..200)
                        .map(|_| ["p".to_owned(), Keys::generate().public_key().to_hex()])
                        .collect();
                    let contacts: Vec<[&str; 2]> =
                        contacts.iter().map(|[p, key]| [p.as_str(), key.as_str()]).collect();
                    let contacts: Vec<&[&str]> = contacts.iter().map(<[_; 2]>::as_slice).collect();
                    event(&keys, 3, "", &contacts, at)
                }
                3 => event(&keys, 7, "+", &[&["p", &other], &["k", "1"]], at),
                4 => event(&keys, 10_002, "", &[&["r", "wss://relay.example.org"]], at),
                5 => {
                    let text = "Ein längerer Absatz, 段落, фрагмент. ".repeat(40 + n);
                    event(&keys, 30_023, &text, &[&["d", &n.to_string()], &["title", "T"]], at)
                }
                // From slightly below to far above the size limit of gossip messages.
                6 => event(&keys, 1, &"x".repeat(3_000 + n * 10), &[&["t", "long"]], at),
                _ => event(&keys, 1, &"y".repeat(n * 300 % 60_000), &[&["t", "long"]], at),
            }
        })
        .collect()
}

/// The event's canonical JSON.
pub fn json(event: &Event) -> String {
    event.as_json()
}

/// The event as a JSON value that tests can modify.
pub fn value(event: &Event) -> serde_json::Value {
    serde_json::from_str(&event.as_json()).unwrap()
}

/// Ids in hexadecimal, sorted.
pub fn ids<'a>(events: impl IntoIterator<Item = &'a Event>) -> Vec<String> {
    let mut ids: Vec<String> = events.into_iter().map(|event| event.id.to_hex()).collect();
    ids.sort();
    ids
}
