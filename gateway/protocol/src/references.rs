//! Finds the events that an event refers to: as a reply, reaction, repost, comment or quote.

use std::collections::BTreeSet;

use percent_encoding::percent_decode_str;

use crate::{
    Event, EventId,
    nip19::{self, Address},
};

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
const ROOM_ID_BYTES: usize = 8;

/// The references in tags (NIP-10, NIP-18, NIP-22, NIP-25) and in the content: mentions (NIP-27), links to
/// web clients, and the ids of embedded events.
pub fn of(event: &Event) -> BTreeSet<Reference> {
    tagged(event).chain(words(event)).filter_map(Reference::from_text).collect()
}

/// The references whose relay hint is the URL of a topic at some gateway, each with the name of that topic.
pub fn topic_hints(event: &Event) -> Vec<(Reference, String)> {
    let mut hints = Vec::new();
    let mut add = |text: &str, url: &str| {
        if let Some(topic) = topic_in(url)
            && let Some(reference) = Reference::from_text(text)
        {
            hints.push((reference, topic));
        }
    };
    for tag in &event.tags {
        if let [name, value, url, ..] = tag.as_slice()
            && is_reference_tag(name)
        {
            add(value, url);
        }
    }
    for word in words(event) {
        nip19::relay_hints(word).iter().for_each(|url| add(word, url));
    }
    hints
}

/// The name in a URL that ends in `/topic/NAME`. Some clients append a slash, or drop the encoding of one.
/// The URL of a room does not name its private topic, so `room/ID` stands for that.
fn topic_in(url: &str) -> Option<String> {
    let path = url.split(['?', '#']).next()?.trim().trim_end_matches('/');
    let path = path.rsplit("://").next()?;
    if let Some((_, id)) = path.rsplit_once("/room/")
        && crate::hex::decode::<ROOM_ID_BYTES>(id).is_some()
    {
        return Some(format!("room/{id}"));
    }
    let (_, name) = path.rsplit_once("/topic/")?;
    Some(percent_decode_str(name).decode_utf8_lossy().into_owned())
}

pub(crate) fn is_reference_tag(name: &str) -> bool {
    matches!(name, "e" | "E" | "q" | "a" | "A")
}

pub(crate) fn tagged(event: &Event) -> impl DoubleEndedIterator<Item = &str> {
    event.tags.iter().filter_map(|tag| match tag.as_slice() {
        [name, value, ..] if is_reference_tag(name) => Some(value.as_str()),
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
    fn hints_name_topics() {
        let author = Author::new(1);
        let target = author.sign(1, 1, &[], "target").id;
        let id = target.to_string();
        for (url, topic) in [
            ("ws://127.0.0.1:4869/topic/den", Some("den")),
            ("wss://relay.example/nostr/topic/den/?x=/y", Some("den")),
            ("ws://[::1]/topic/S%C3%BCd%2FOst", Some("Süd/Ost")),
            ("ws://127.0.0.1:4869/room/a4d18e094c7cd354/", Some("room/a4d18e094c7cd354")),
            ("wss://relay.example/room/lobby", None),
            ("ws://127.0.0.1:4869/topic/", None),
            ("wss://topic/den", None),
            ("wss://relay.example", None),
            ("", None),
        ] {
            let expected = Vec::from_iter(topic.map(|name| (Reference::Id(target), name.into())));
            let reply = author.sign(2, 1, &[&["e", &id, url, "root"], &["p", &id, url]], "");
            assert_eq!(topic_hints(&reply), expected, "{url}");
            let fields = [(1, &b"wss://other.example"[..]), (1, url.as_bytes()), (0, &target.0)];
            let quote = author.sign(2, 1, &[], &format!("nostr:{}", encode("nevent", &fields)));
            assert_eq!(topic_hints(&quote), expected, "{url}");
        }
    }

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
