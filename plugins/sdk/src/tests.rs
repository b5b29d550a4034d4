//! Tests the modules that read events.

use crate::{
    Context, Direction, Event, Origin, OriginKind,
    mutes::{Mute, MuteList},
    references,
    testing::{author, note},
    text, traffic,
};

const NPUB: &str = "npub1lycg5qvjtrp3qjf5f7zl382j9x6nrjz9sdhenvyxq8c3808qxmus6gm266";

fn event(kind: u16, content: &str, tags: &[&[&str]]) -> Event {
    let tag = |tag: &&[&str]| tag.iter().map(|&value| value.to_owned()).collect();
    Event { kind, tags: tags.iter().map(tag).collect(), ..note(content) }
}

#[test]
fn readable_text_has_no_ciphertext_identifiers_or_links() {
    let repost = r#"{"id":"","pubkey":"","created_at":1,"kind":1,"tags":[],"content":"a\nb"}"#;
    for (kind, content, expected, links) in [
        (1, format!("hi nostr:{NPUB}, @{NPUB}!").as_str(), "hi  , @ !", ""),
        (
            1,
            "見てhttps://a.example/x猫 www.b.example.",
            "見て 猫  .",
            "https://a.example/x www.b.example",
        ),
        (0, r#"{"name":"Zo\u00e9"}"#, "Zoé\n", ""),
        (6, repost, "a\nb", ""),
        (5, "a reason", "", ""),
        (1_059, "anything", "", ""),
        (30_078, "Anft".repeat(33).as_str(), "", ""),
        (10_000, "nft=?iv=AAAAAAAAAAAAAAAAAAAAAA==", "", ""),
    ] {
        let found = text::readable(&event(kind, content, &[]));
        assert_eq!((found.text.as_str(), found.links.join(" ").as_str()), (expected, links));
    }
}

#[test]
fn muted_words_match_whole_until_they_end() {
    let tags: &[&[&str]] = &[&["word", "AI", "9"], &["word", "猫"], &["word", "b.example"]];
    let list = MuteList::new(&event(10_000, "", tags).tags);
    for (content, now, word) in [
        ("said #Ai!", 8, Some("ai")),
        ("said #Ai!", 9, None),
        ("生成AIです", 8, Some("ai")),
        ("黒猫です", 9, Some("猫")),
        ("said aié https://club.example/ai", 8, None),
        ("https://b.example/x", 8, Some("b.example")),
    ] {
        let expected = word.map(|word| Mute::Word(word.to_owned()));
        assert_eq!(list.find(&note(content), now), expected, "{content}");
    }
}

#[test]
fn the_parent_is_found_by_marker_or_position() {
    let (a, b) = (author(1), author(2));
    let parent =
        |kind, tags: &[&[&str]]| references::parent(&event(kind, "", tags)).map(str::to_owned);
    assert_eq!(parent(1, &[&["e", &a, "", "reply"], &["e", &b, "", "root"]]), Some(author(1)));
    assert_eq!(parent(1, &[&["e", &a], &["e", &b], &["e", "x"]]), Some(author(2)));
    assert_eq!(parent(1_111, &[&["E", &a], &["e", &b, "", &a]]), Some(author(2)));
    assert_eq!(parent(1, &[&["e", &a, "", "mention"]]), None);
    assert_eq!(parent(7, &[&["e", &a]]), None);
}

#[test]
fn wallet_traffic_is_local_from_this_machine_and_from_streams() {
    for (kind, address, expected) in [
        (OriginKind::Client, Some("::1"), true),
        (OriginKind::Client, Some("192.0.2.1"), false),
        (OriginKind::Upstream, None, true),
        (OriginKind::Gossip, None, false),
    ] {
        let context = Context {
            direction: Direction::In,
            origin: Origin { kind, detail: String::new() },
            topics: Vec::new(),
            authenticated: Vec::new(),
            address: address.map(str::to_owned),
            received_at: 0,
        };
        assert_eq!(traffic::is_local_signer_or_wallet(&event(23_195, "", &[]), &context), expected);
        assert!(!traffic::is_local_signer_or_wallet(&note(""), &context));
    }
}
