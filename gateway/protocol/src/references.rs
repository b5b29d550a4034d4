//! Finds the events that an event refers to: as a reply, reaction, repost, comment or quote.

use std::collections::BTreeSet;

use crate::{Event, EventId, nip19::Address};

/// An event, as another one names it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reference {
    Id(EventId),
    Address(Address),
}

impl Reference {
    pub(crate) fn from_text(text: &str) -> Option<Self> {
        EventId::from_text(text)
            .map(Self::Id)
            .or_else(|| Address::from_text(text).map(Self::Address))
    }
}

/// The shortest identifier is `note1…`.
const MIN_WORD_BYTES: usize = 63;

/// The references in tags (NIP-10, NIP-18, NIP-22, NIP-25) and in the content: mentions (NIP-27), links to
/// web clients, and the ids of embedded events.
pub fn of(event: &Event) -> BTreeSet<Reference> {
    tagged(event).chain(words(event)).filter_map(Reference::from_text).collect()
}

pub(crate) fn tagged(event: &Event) -> impl Iterator<Item = &str> {
    event.tags.iter().filter_map(|tag| match tag.as_slice() {
        [name, value, ..] if matches!(name.as_str(), "e" | "E" | "q" | "a" | "A") => {
            Some(value.as_str())
        }
        _ => None,
    })
}

/// The words of the content that are long enough to name an event.
pub(crate) fn words(event: &Event) -> impl Iterator<Item = &str> {
    let words = event.content.split(|c: char| !c.is_ascii_alphanumeric());
    words.filter(|word| word.len() >= MIN_WORD_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{nip19::tests::encode, test_events::Author};

    #[test]
    fn every_way_to_name_an_event_is_found() {
        let author = Author::new(1);
        let target = author.sign(1, 1, &[], "target");
        let (id, key) = (target.id.to_string(), author.pubkey());
        let coordinate = format!("30023:{key}:a:b");
        let nevent = encode("nevent", &[(0, &target.id.0)]);
        let hint = (1, &[b'x'; 250][..]);
        let long = encode("nevent", &[hint, hint, hint, hint, (0, &target.id.0)]);
        let naddr = encode("naddr", &[(0, b"a:b"), (2, &key.0), (3, &30_023_u32.to_be_bytes())]);
        let by_id = Reference::Id(target.id);
        let by_address =
            Reference::Address(Address { kind: 30_023, author: key, identifier: "a:b".into() });
        for (tag, content, expected) in [
            (["e", &*id], String::new(), &by_id),
            (["E", &id], String::new(), &by_id),
            (["q", &id], String::new(), &by_id),
            (["q", &coordinate], String::new(), &by_address),
            (["a", &coordinate], String::new(), &by_address),
            (["A", &coordinate], String::new(), &by_address),
            (["t", ""], format!("see nostr:{nevent}."), &by_id),
            (["t", ""], format!("NOSTR:{}", nevent.to_uppercase()), &by_id),
            (["t", ""], format!("https://client.example/notes/{long}?x"), &by_id),
            (["t", ""], format!("見てnostr:{naddr}"), &by_address),
            (["t", ""], target.json().to_string(), &by_id),
        ] {
            assert!(
                of(&author.sign(2, 1, &[&tag], &content)).contains(expected),
                "{tag:?} {content}"
            );
        }
        let unrelated = author.sign(2, 1, &[&["p", &id], &["e", "x"], &["a"]], &nevent[..70 - 5]);
        assert_eq!(of(&unrelated), BTreeSet::new());
    }
}
