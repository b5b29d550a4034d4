//! Finds what an event refers to. These are claims of its author, and nothing here verifies them.

use serde::Deserialize;

use crate::Event;

/// Kinds that carry another event: reposts (NIP-18) and approved posts of communities (NIP-72).
pub const REPOSTS: [u16; 3] = [6, 16, 4_550];

const MAX_REPOST_DEPTH: usize = 3;

/// Returns the values of the tags with this name.
pub fn values<'a>(event: &'a Event, name: &'a str) -> impl DoubleEndedIterator<Item = &'a str> {
    event.tags.iter().filter_map(move |tag| match tag.as_slice() {
        [first, value, ..] if first == name => Some(value.as_str()),
        _ => None,
    })
}

/// Returns whether a text is an event id or a public key. Any other text in their place makes a filter invalid.
pub fn is_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Returns the id of the event that a note (NIP-10), chat message or comment (NIP-22) replies to.
pub fn parent(event: &Event) -> Option<&str> {
    let marked = |marker: &str| {
        event.tags.iter().rev().find_map(|tag| {
            let [name, id, rest @ ..] = tag.as_slice() else { return None };
            // Some clients put the author in the marker's place.
            let own = rest.get(1).filter(|own| !is_id(own)).map_or("", String::as_str);
            (name == "e" && own == marker && is_id(id)).then_some(id.as_str())
        })
    };
    match event.kind {
        // Notes, comments, voice comments and messages in live chats. Old clients write no marker.
        1 | 1_111 | 1_244 | 1_311 => ["reply", "root", ""].into_iter().find_map(marked),
        // The root is the channel (NIP-28).
        42 => marked("reply"),
        _ => None,
    }
}

/// Returns the id of the event that a repost names. Some clients copy the original's tags before it.
pub fn reposted(event: &Event) -> Option<&str> {
    if !REPOSTS.contains(&event.kind) {
        return None;
    }
    values(event, "e").rfind(|id| is_id(id))
}

/// Returns the event inside a repost, followed by those inside it if it is a repost, too.
pub fn embedded(event: &Event) -> Vec<Event> {
    fn inner(event: &Event) -> Option<Event> {
        if REPOSTS.contains(&event.kind) { parse(&event.content) } else { None }
    }
    std::iter::successors(inner(event), inner).take(MAX_REPOST_DEPTH).collect()
}

/// Parses the JSON of an event that another one carries.
pub(crate) fn parse(json: &str) -> Option<Event> {
    #[derive(Deserialize)]
    struct Fields {
        id: String,
        pubkey: String,
        created_at: u64,
        kind: u16,
        tags: Vec<Vec<String>>,
        content: String,
        #[serde(default)]
        sig: String,
    }
    let Fields { id, pubkey, created_at, kind, tags, content, sig } =
        serde_json::from_str(json).ok()?;
    Some(Event { id, pubkey, created_at, kind, tags, content, sig })
}

/// Returns the address that all versions of an event share, as in an `a` tag (NIP-01).
pub fn address(event: &Event) -> Option<String> {
    let identifier = match event.kind {
        0 | 3 | 10_000..20_000 => "",
        30_000..40_000 => values(event, "d").next().unwrap_or_default(),
        _ => return None,
    };
    Some(format!("{}:{}:{identifier}", event.kind, event.pubkey))
}

/// Returns the public key in an address.
pub fn author_of(address: &str) -> Option<&str> {
    address.split(':').nth(1).filter(|key| is_id(key))
}
