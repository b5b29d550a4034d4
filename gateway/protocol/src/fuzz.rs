//! Fuzz checks for the parsers of the protocol.

use std::{slice, sync::LazyLock};

use serde_json::json;
use sha2::{Digest, Sha256};

use super::{
    Event, Filter, Network, OwnUrls, PublicKey, Reason, Search, TopicName, VerifiedEvent,
    client_message::{self, ClientMessage, MAX_SUBSCRIPTION_ID},
    compute_id,
    frame::{self, GossipFrame, MAX_GOSSIP_BYTES},
    normal_url,
    private::{
        Topic,
        derive::{EpochKeys, EpochSecret},
        seal::{MAX_SEALABLE_BYTES, Sealer},
    },
    relay_message::{self, RelayMessage},
    search, search_words, stream_filter,
    test_events::Author,
};

/// Maximum number of filters per request.
const MAX_FILTERS: usize = 10;
/// Maximum size of the answer to an invalid message, which must not repeat that message.
const MAX_ANSWER: usize = 4_096;
/// Maximum size of an error text, in bytes.
const MAX_ERROR: usize = 1_024;

/// Checks the parser for events.
pub fn event(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else { return };
    match Event::parse(text) {
        Ok(event) => {
            assert!(event.json().len() <= text.len(), "the canonical form is the shortest");
            is_canonical(&event);
            verifies_once_signed(&event);
            let _ = event.embeds_protected();
        }
        Err(error) => assert!(error.to_string().len() <= MAX_ERROR),
    }
}

/// The canonical form must parse to the same event, and the id must be the hash that NIP-01 specifies.
pub fn is_canonical(event: &Event) {
    assert_eq!(Event::parse(event.json()).unwrap(), *event);
    let Event { pubkey, created_at, kind, tags, content, .. } = event;
    let hashed = json!([0, pubkey.to_string(), created_at, kind, tags, content]).to_string();
    assert_eq!(compute_id(event).0[..], Sha256::digest(hashed)[..]);
    let [id, author, _] = event.digits();
    assert_eq!((id, author), (&*event.id.to_string(), &*pubkey.to_string()));
}

/// Signs an event with the same tags and content. It must pass verification and storage unchanged, and fail
/// verification with another author's key.
fn verifies_once_signed(event: &Event) {
    let tags: Vec<Vec<&str>> =
        event.tags.iter().map(|tag| tag.iter().map(String::as_str).collect()).collect();
    let tags: Vec<&[&str]> = tags.iter().map(Vec::as_slice).collect();
    let author = Author::new(1);
    let signed = author.verified(event.created_at, event.kind, &tags, &event.content);
    let json = signed.json();
    assert_eq!(VerifiedEvent::verify(Event::parse(json).unwrap()).as_ref(), Ok(&signed));
    assert_eq!(VerifiedEvent::from_store(json).unwrap(), signed);
    let [_, own, _] = signed.digits();
    let stolen = json.replace(own, &Author::new(2).pubkey().to_string());
    assert!(VerifiedEvent::verify(Event::parse(&stolen).unwrap()).is_err());
}

/// Checks the parser for filters.
pub fn filter(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else { return };
    match Filter::parse(text) {
        Ok(filter) => is_stable(&filter),
        Err(error) => assert!(error.to_string().len() <= MAX_ERROR),
    }
}

/// A filter must be the same after serialization, also in a request to another relay.
fn is_stable(filter: &Filter) {
    static EVENTS: LazyLock<Vec<Event>> = LazyLock::new(|| {
        let (author, id) = (Author::new(1), "1".repeat(64));
        vec![
            author.sign(1, 0, &[], ""),
            author.sign(1_700_000_000, 1, &[&["t", "a"], &["e", &id], &["t"], &[]], "words"),
            author.sign(1_700_000_001, 5, &[&["e", &id], &["k", "1"], &["a", "1:x:y"]], ""),
            Author::new(2).sign(9_000_000_000, 62, &[&["relay", "ALL_RELAYS"]], ""),
        ]
    });
    let json = serde_json::to_string(filter).unwrap();
    assert_eq!(Filter::parse(&json).as_ref(), Ok(filter));
    match client_message::parse(&relay_message::req("s", slice::from_ref(filter)), 1) {
        Ok(ClientMessage::Req { filters, .. }) => assert_eq!(filters, slice::from_ref(filter)),
        other => panic!("{other:?}"),
    }
    for event in EVENTS.iter().filter(|event| filter.matches(event)) {
        assert!(!filter.matches_nothing() && stream_filter::belongs_to(filter, event));
    }
    if let Some(requests) = stream_filter::deletion_filter(filter) {
        assert!(!requests.matches_nothing() || filter.matches_nothing());
    }
}

/// Checks the parser for messages of clients.
pub fn message(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else { return };
    match client_message::parse(text, MAX_FILTERS) {
        Ok(ClientMessage::Event(event) | ClientMessage::Auth(event)) => is_canonical(&event),
        Ok(
            ClientMessage::Req { subscription, filters }
            | ClientMessage::Count { subscription, filters },
        ) => {
            assert_id_round_trips(&subscription);
            assert!((1..=MAX_FILTERS).contains(&filters.len()));
            filters.iter().for_each(is_stable);
        }
        Ok(ClientMessage::Close { subscription } | ClientMessage::NegClose { subscription }) => {
            assert_id_round_trips(&subscription);
        }
        Ok(ClientMessage::NegOpen { subscription, filters, message }) => {
            assert_id_round_trips(&subscription);
            assert!((1..=MAX_FILTERS).contains(&filters.len()));
            assert_message_round_trips(&subscription, &message, text);
        }
        Ok(ClientMessage::NegMessage { subscription, message }) => {
            assert_message_round_trips(&subscription, &message, text);
        }
        Err(error) => {
            let answer = error.answer();
            // Only a subscription id is repeated in full.
            assert!(
                answer.len() <= MAX_ANSWER + error.subscription().map_or(0, |_| text.len()),
                "{} bytes",
                answer.len()
            );
            assert!(relay_message::parse(&answer).is_some(), "{answer}");
        }
    }
}

/// Answers must contain the client's subscription id unchanged.
fn assert_id_round_trips(id: &str) {
    assert!((1..=MAX_SUBSCRIPTION_ID).contains(&id.chars().count()));
    match relay_message::parse(&client_message::closed(id, &Reason::error("\"why\""))) {
        Some(RelayMessage::Closed { subscription, reason }) => {
            assert_eq!((&*subscription, &*reason), (id, "error: \"why\""));
        }
        other => panic!("{other:?}"),
    }
    match relay_message::parse(&client_message::event(id, "{}").concat()) {
        Some(RelayMessage::Event { subscription, .. }) => assert_eq!(subscription, id),
        other => panic!("{other:?}"),
    }
}

fn assert_message_round_trips(id: &str, bytes: &[u8], text: &str) {
    assert!(!bytes.is_empty() && 2 * bytes.len() < text.len());
    match relay_message::parse(&client_message::neg_message(id, bytes)) {
        Some(RelayMessage::NegMessage { subscription, message }) => {
            assert_eq!((&*subscription, &*message), (id, bytes));
        }
        other => panic!("{other:?}"),
    }
}

/// Checks the parser for messages of other relays.
pub fn relay_message(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else { return };
    let Some(RelayMessage::Event { subscription, event: Ok(event) }) = relay_message::parse(text)
    else {
        return;
    };
    is_canonical(&event);
    // Events have a fast path, which must not accept more than the full parser. The space avoids it.
    match relay_message::parse(&format!(" {text}")) {
        Some(RelayMessage::Event { subscription: same, event: Ok(again) }) => {
            assert_eq!((same, again), (subscription, event));
        }
        other => panic!("{other:?}"),
    }
}

/// Checks the word splitter of the search index, and the parser for searches.
pub fn search(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else { return };
    let mut words = String::new();
    search_words::append_words(text, &mut words);
    assert!(words.len() <= 12 * text.len() + 1);
    assert!(words.is_empty() || words.ends_with(' '));
    // A search for a word must find it. Markers and digests cannot be typed, and longer words may be cut.
    let searchable = |word: &&str| {
        word.len() <= 32 && !word.starts_with(|c| matches!(c, '\u{E000}'..='\u{F8FF}'))
    };
    for word in words.split_terminator(' ').take(100).filter(searchable) {
        let found = Search::parse(word).unwrap();
        assert_eq!(found.terms().iter().map(|term| &*term.words).collect::<Vec<_>>(), [word]);
    }
    if let Ok(search) = Search::parse(text) {
        assert!(search.as_str().len() <= search::MAX_BYTES);
        assert!(search.terms().len() <= search::MAX_TERMS);
        assert!(!search.is_condition() || search.terms().iter().any(|term| !term.excluded));
    }
}

/// Checks URLs, networks, keys and topic names: each must be the same after formatting and parsing.
pub fn address(input: &[u8]) {
    let Ok(text) = str::from_utf8(input) else { return };
    if let Some(url) = normal_url(text) {
        assert_eq!(normal_url(&url).as_ref(), Some(&url));
        let own = OwnUrls::new([text]);
        assert!(own.contains(text) && own.contains(&url));
    }
    if let Some(network) = Network::parse(text) {
        assert_eq!(Network::parse(&network.to_string()), Some(network));
        // Networks may have leading zeros in an IPv4 address, plain addresses may not.
        let address = text.trim().split('/').next().and_then(|text| text.parse().ok());
        if let Some(address) = address {
            assert!(network.contains(address), "{network}");
            assert!(Network::around(address).any(|around| around == network), "{network}");
        }
    }
    if let Some(key) = PublicKey::from_text(text) {
        assert_eq!(PublicKey::parse(&key.to_string()), Some(key));
    }
    if let Ok(name) = TopicName::new(text) {
        assert_eq!(name.as_str(), text);
    }
}

/// Checks gossip messages of public and private topics.
pub fn frame(input: &[u8]) {
    static SEALER: LazyLock<Sealer> = LazyLock::new(|| {
        let topic = Topic { admin: [7; 32], name: TopicName::new("t").unwrap() };
        let keys = EpochKeys::derive(&topic, 1, &EpochSecret::new([1; 32]));
        Sealer::new(&topic, 1, &keys)
    });
    match GossipFrame::decode(input) {
        Ok(GossipFrame::Event(json)) => {
            if let Ok(event) = Event::parse(json) {
                is_canonical(&event);
            }
        }
        Ok(GossipFrame::Announce(ids)) => assert_eq!(frame::announce(&frame::ids(ids)), input),
        Err(_) => {}
    }
    if let Some(part) = frame::Part::decode(input) {
        assert!(GossipFrame::decode(input).is_err() && input.ends_with(part.text));
    }
    // Each content has exactly one sealed frame.
    if let Ok(content) = SEALER.open(input) {
        assert_eq!(SEALER.seal(&content).as_deref(), Ok(input));
    }
    match SEALER.seal(input) {
        Ok(sealed) => {
            assert!(sealed.len() <= MAX_GOSSIP_BYTES);
            assert_eq!(SEALER.open(&sealed).as_deref(), Ok(input));
        }
        Err(_) => assert!(input.len() > MAX_SEALABLE_BYTES),
    }
}
