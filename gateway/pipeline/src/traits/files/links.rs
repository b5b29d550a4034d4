//! Finds the files that an event names. A link to a file ends with the file's hash (BUD-01), whatever its host is.

use std::collections::BTreeSet;

use nostr_gateway_protocol::{Event, Tag, hex, kinds};
use url::{Host, Url};

use super::FileHash;

/// Further hashes in a note are ignored.
pub(crate) const MAX_PER_NOTE: usize = 32;

const HASH_CHARS: usize = 64;
/// Deletion requests, reposts and reports. Their authors only repeat what others wrote.
const REPEATING_KINDS: [u16; 4] = [kinds::DELETION, 6, 16, 1_984];

/// The hash in a name like `HASH` or `HASH.jpg`.
pub fn hash_in(name: &str) -> Option<FileHash> {
    let (hash, rest) = name.split_at_checked(HASH_CHARS)?;
    if rest.starts_with(char::is_alphanumeric) || rest.contains('/') {
        return None;
    }
    hex::decode(hash)
}

/// The links to files in a text, each with its hash.
fn links(text: &str) -> impl Iterator<Item = (&str, FileHash)> {
    let long_words = text.split_whitespace().filter(|word| word.len() > HASH_CHARS);
    long_words.filter_map(|word| {
        // Markdown or HTML may surround the link.
        let start = word.find("http")?;
        let url = word[start..].split(['?', '#', '"', ')', '>']).next()?;
        let (_, name) = url.rsplit_once('/')?;
        Some((url, hash_in(name)?))
    })
}

/// The texts of an event that can contain links. Other tags than `imeta` and `url` come last, because earlier
/// releases do not read them, and only the first links of a note count.
pub(super) fn texts(event: &Event) -> impl Iterator<Item = &str> {
    let describes_file =
        |tag: &&Tag| tag.first().is_some_and(|name| name == "imeta" || name == "url");
    let first = event.tags.iter().filter(describes_file).flatten();
    let last = event.tags.iter().filter(move |tag| !describes_file(tag)).flatten();
    let all = first.chain([&event.content]).chain(last);
    all.map(String::as_str).filter(|text| text.len() > HASH_CHARS)
}

/// The files that an event names: in links, `imeta` tags (NIP-92) and `x` tags (NIP-94).
pub fn named_by(event: &Event) -> BTreeSet<FileHash> {
    first_named(event, MAX_PER_NOTE)
}

/// Whether [`named_by`] leaves out a file.
pub(crate) fn names_too_many(event: &Event) -> bool {
    first_named(event, MAX_PER_NOTE + 1).len() > MAX_PER_NOTE
}

fn first_named(event: &Event, max: usize) -> BTreeSet<FileHash> {
    let mut named = BTreeSet::new();
    if REPEATING_KINDS.contains(&event.kind) {
        return named;
    }
    let in_imeta = texts(event).filter_map(|text| text.strip_prefix("x "));
    let in_tags = in_imeta.chain(event.tag_values("x")).filter_map(hex::decode);
    let in_links = texts(event).flat_map(links).map(|(_, hash)| hash);
    for hash in in_tags.chain(in_links) {
        named.insert(hash);
        if named.len() == max {
            break;
        }
    }
    named
}

/// Whether an event links this file with `https`. Such a file may be on a public server, and at no member.
pub fn has_web_link(event: &Event, hash: &FileHash) -> bool {
    texts(event).flat_map(links).any(|(url, linked)| linked == *hash && url.starts_with("https:"))
}

/// Whether an event links a file at an address that works only on this machine.
pub(crate) fn links_loopback(event: &Event) -> bool {
    texts(event).flat_map(links).filter_map(|(url, _)| Url::parse(url).ok()).any(|url| {
        match url.host() {
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.is_loopback(),
            host => host == Some(Host::Domain("localhost")),
        }
    })
}

#[cfg(test)]
mod tests {
    use nostr_gateway_protocol::test_events::Author;

    use super::*;

    fn hash(number: u8) -> String {
        hex::encode(&[number; 32])
    }

    fn link(number: u8) -> String {
        format!("https://a.example/{}", hash(number))
    }

    fn note(content: &str) -> Event {
        Author::new(1).sign(1, 1, &[], content)
    }

    #[test]
    fn a_link_names_a_file_if_it_ends_in_the_hash() {
        for (text, is_named) in [
            ("see http://a.example/HASH now", true),
            ("https://a.example/HASH.jpg?from=a/b", true),
            ("![cat](https://a.example/HASH.jpg)", true),
            (r#"<img src="https://a.example/HASH"/>"#, true),
            ("HASH.jpg", false),
            ("https://a.example/HASH0", false),
            ("https://a.example/HASH/small.jpg", false),
        ] {
            let named = named_by(&note(&text.replace("HASH", &hash(1))));
            assert_eq!(named.contains(&[1; 32]), is_named, "{text}");
        }
    }

    #[test]
    fn tags_name_files_except_in_deletions_reposts_and_reports() {
        let imeta = ["imeta", &format!("x {}", hash(1)), &format!("url {}", link(2))];
        let tags = [&imeta[..], &["x", &hash(3)], &["e", &hash(4)]];
        let named = |kind| named_by(&Author::new(1).sign(1, kind, &tags, ""));
        assert_eq!(named(1), BTreeSet::from([[1; 32], [2; 32], [3; 32]]));
        for kind in [5, 6, 16, 1_984] {
            assert!(named(kind).is_empty(), "{kind}");
        }
    }

    #[test]
    fn a_link_in_any_tag_names_its_file() {
        let link = link(1);
        for tag in [&["image", &link][..], &["thumb", &link, "64x64"], &["emoji", "cat", &link]] {
            let article = Author::new(1).sign(1, 30_023, &[tag], "");
            assert_eq!(named_by(&article), BTreeSet::from([[1; 32]]), "{tag:?}");
        }
    }

    #[test]
    fn only_the_first_32_different_hashes_count() {
        let links = Vec::from_iter((0..40).flat_map(|n| [link(n), link(n)]));
        let expected = BTreeSet::from_iter((0..32).map(|n| [n; 32]));
        assert_eq!(named_by(&note(&links.join(" "))), expected);
    }
}
