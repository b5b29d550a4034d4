//! Finds the files that an event names. A link to a file ends with the file's hash (BUD-01), whatever its host is.

use std::collections::BTreeSet;

use nostr_gateway_protocol::{Event, hex};
use url::{Host, Url};

use super::FileHash;

/// Further hashes in a note are ignored.
const MAX_PER_NOTE: usize = 32;

/// The hash in a name like `HASH` or `HASH.jpg`.
pub fn hash_in(name: &str) -> Option<FileHash> {
    let (hash, rest) = name.split_at_checked(64)?;
    hex::decode(hash).filter(|_| !rest.starts_with(char::is_alphanumeric) && !rest.contains('/'))
}

/// The links to files in a text, each with its hash.
fn links(text: &str) -> impl Iterator<Item = (&str, FileHash)> {
    text.split_whitespace().filter(|word| word.len() > 64).filter_map(|word| {
        let url = word[word.find("http")?..].split(['?', '#', '"', ')', '>']).next()?;
        Some((url, hash_in(url.rsplit_once('/')?.1)?))
    })
}

pub(super) fn texts(event: &Event) -> impl Iterator<Item = &str> {
    let tags = event
        .tags
        .iter()
        .filter(|tag| tag.first().is_some_and(|name| name == "imeta" || name == "url"));
    tags.flatten().chain([&event.content]).map(String::as_str)
}

/// The files that an event names: in links, `imeta` tags (NIP-92) and `x` tags (NIP-94). Deletion requests,
/// reposts and reports name none, because their authors only repeat what others wrote.
pub fn named_by(event: &Event) -> BTreeSet<FileHash> {
    let listed =
        texts(event).filter_map(|text| text.strip_prefix("x ")).chain(event.tag_values("x"));
    let mut hashes =
        listed.filter_map(hex::decode).chain(texts(event).flat_map(links).map(|(_, hash)| hash));
    let mut named = BTreeSet::new();
    while !matches!(event.kind, 5 | 6 | 16 | 1_984)
        && named.len() < MAX_PER_NOTE
        && let Some(hash) = hashes.next()
    {
        named.insert(hash);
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
