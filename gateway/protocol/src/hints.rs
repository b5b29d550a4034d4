//! Reads what an event says about where the events that it names can be found: their relays and authors.

use std::collections::BTreeMap;

use crate::{
    Event, PublicKey, context, nip19,
    references::{self, Reference},
};

/// Relays, and authors, that count for one reference.
const MAX_HINTS: usize = 2;
/// A longer hint is no relay URL.
const MAX_URL_BYTES: usize = 255;
const REPOST_KINDS: [u16; 2] = [6, 16];

/// Where a named event may be. Nothing here is checked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hints {
    pub relays: Vec<String>,
    /// Its author or, if the event does not say, the first and the last person that it mentions.
    pub authors: Vec<PublicKey>,
}

impl Hints {
    fn add_relay(&mut self, url: &str) {
        let is_new = !self.relays.iter().any(|known| known == url);
        if is_new && (1..=MAX_URL_BYTES).contains(&url.len()) && self.relays.len() < MAX_HINTS {
            self.relays.push(url.to_owned());
        }
    }

    fn add_author(&mut self, author: Option<PublicKey>) {
        if let Some(author) = author
            && !self.authors.contains(&author)
            && self.authors.len() < MAX_HINTS
        {
            self.authors.push(author);
        }
    }
}

/// The hints in tags (NIP-10, NIP-18, NIP-22, NIP-25, NIP-51) and in mentions (NIP-27), for each named event.
pub fn of(event: &Event) -> BTreeMap<Reference, Hints> {
    let mut all = BTreeMap::<Reference, Hints>::new();
    for tag in &event.tags {
        if let [name, value, rest @ ..] = tag.as_slice()
            && references::is_reference_tag(name)
            && let Some(reference) = Reference::from_text(value)
        {
            let hints = all.entry(reference).or_default();
            hints.add_relay(rest.first().map_or("", String::as_str));
            // After the relay, or after the marker of NIP-10.
            hints.add_author(rest.iter().skip(1).take(2).find_map(|key| PublicKey::parse(key)));
        }
    }
    // A repost contains the note of someone else.
    let is_own_text = !REPOST_KINDS.contains(&event.kind);
    for word in references::words(event).filter(|word| is_own_text && word.starts_with(['n', 'N']))
    {
        if let Some(reference) = Reference::from_text(word) {
            let hints = all.entry(reference).or_default();
            nip19::relay_hints(word).iter().for_each(|url| hints.add_relay(url));
            hints.add_author(nip19::author_hint(word));
        }
    }
    all.retain(|reference, _| context::is_valid(reference));
    let mentioned = Vec::from_iter(event.tag_values("p").filter_map(PublicKey::parse));
    for (reference, hints) in &mut all {
        if let Reference::Address(address) = reference {
            hints.authors = vec![address.author];
        } else if hints.authors.is_empty() {
            hints.add_author(mentioned.first().copied());
            hints.add_author(mentioned.last().copied());
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EventId, nip19::tests::encode, test_events::Author};

    #[test]
    fn each_way_to_name_an_event_gives_its_relay_and_author() {
        let id = EventId([7; 32]);
        let url = "wss://relay.example.org";
        let [author, first, last] = [1, 2, 3].map(|n| Author::new(n).pubkey());
        let hex = id.to_string();
        let [key, first_key, last_key] = [author, first, last].map(|key| key.to_string());
        let nevent = encode("nevent", &[(0, &id.0), (1, url.as_bytes()), (2, &author.0)]);
        let mention = format!("see nostr:{nevent}");
        let address = format!("30023:{key}:x");
        for (tag, content, relays, authors) in [
            (vec!["e", &hex, url, "root", &key], "", vec![url], vec![author]),
            (vec!["q", &hex, url, &key], "", vec![url], vec![author]),
            (vec!["a", &address, url], "", vec![url], vec![author]),
            (vec!["t", "cats"], &mention, vec![url], vec![author]),
            (vec!["e", &hex, "", "reply"], "", vec![], vec![first, last]),
        ] {
            let tags: [&[&str]; 3] = [&["p", &first_key], &tag, &["p", &last_key]];
            let found =
                Vec::from_iter(of(&Author::new(4).sign(1, 1, &tags, content)).into_values());
            let relays = relays.into_iter().map(str::to_owned).collect();
            assert_eq!(found, [Hints { relays, authors }], "{tag:?}");
        }
        assert_eq!(of(&Author::new(4).sign(1, 6, &[], &mention)), BTreeMap::new());
    }
}
