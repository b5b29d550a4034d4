//! Reads keys, ids and the URLs of relays, and checks the names of new topics.

use percent_encoding::percent_decode_str;
use url::{Host, Url};

use crate::{
    EventId, PublicKey, TopicName, has_final_slash, is_global, is_onion, normal_url,
    private::{admin_key, bech32m::unquoted, invite},
    topic_link,
};

/// The endings of files in which people keep or get an invite, and of those that the gateway writes.
const FILE_ENDINGS: &[&str] = &[
    "txt", "text", "md", "rtf", "doc", "docx", "odt", "pdf", "eml", "html", "png", "jpg", "jpeg",
    "json", "jsonl", "toml", "key", "invite", "backup",
];
const BECH32_ALPHABET: &str = "qpzry9x8gf2tvdw0s3jn54khce6mua7l";
/// No word has so many of these characters in a row.
const MIN_ENCODED_LENGTH: usize = 32;

/// Reads `npub1…`, `nprofile1…` or 64 hex digits.
pub fn public_key(text: &str) -> Result<PublicKey, String> {
    let why = "not a public key; write npub1… or 64 hex digits, and never your nsec";
    PublicKey::from_text(unquoted(text).trim_start_matches('@')).ok_or_else(|| why.to_owned())
}

/// Reads `note1…`, `nevent1…` or 64 hex digits.
pub fn event_id(text: &str) -> Result<EventId, String> {
    let why = "not an event id; write 64 hex digits, note1… or nevent1…";
    EventId::from_text(unquoted(text)).ok_or_else(|| why.to_owned())
}

/// Reads the URL of a relay, and returns its canonical form.
pub fn relay_url(text: &str) -> Result<String, String> {
    let why = "not a relay URL; write it like wss://relay.example.org, without user and password";
    normal_url(&with_scheme(text)).ok_or_else(|| why.to_owned())
}

/// Like [`relay_url`], but keeps the slash at the end of a path. This is the form to save and to connect to.
pub fn relay_url_as_written(text: &str) -> Result<String, String> {
    let slash = if has_final_slash(&with_scheme(text)) { "/" } else { "" };
    Ok(relay_url(text)? + slash)
}

/// Adds `wss://` to a relay's host, or `ws://` if it can have no public certificate. Other texts stay.
pub fn with_scheme(text: &str) -> String {
    let is_bare = !text.contains(":/") && !text.starts_with(['.', '/']) && !is_file_name(text);
    if !is_bare {
        return text.to_owned();
    }

    let url = Url::parse(&format!("wss://{}", text.trim())).ok();
    let is_public = match url.as_ref().and_then(Url::host) {
        Some(Host::Domain("localhost")) => false,
        Some(Host::Domain(name)) if name.contains('.') => !is_onion(name),
        // A single number would be an address, too.
        Some(Host::Ipv4(ip)) if text.contains('.') => is_global(ip.into()),
        Some(Host::Ipv6(ip)) => is_global(ip.into()),
        _ => return text.to_owned(),
    };
    format!("{}://{}", if is_public { "wss" } else { "ws" }, text.trim())
}

/// Checks that the name of a topic that is new here was meant as one.
///
/// # Errors
/// With what it seems to be, and what to type instead.
pub fn new_topic_name(name: &TopicName) -> Result<(), String> {
    let text = unquoted(name.as_str());
    let lower = text.to_lowercase();

    let prefixes = [invite::PREFIX, admin_key::PREFIX, topic_link::PREFIX];
    if prefixes.iter().any(|prefix| lower.contains(prefix)) || has_encoded_data(&lower) {
        let why = "this looks like a key, or like an incomplete link or invite; copy all of it and nothing else, \
                   beginning with \"ngw\"";
        return Err(why.to_owned());
    }

    let in_url = text.split_once("/topic/").and_then(|(_, path)| {
        TopicName::new(&percent_decode_str(path.trim_end_matches('/')).decode_utf8().ok()?).ok()
    });
    if let Some(topic) = in_url {
        return Err(format!(
            "this is a URL for Nostr clients; the topic's name is {}, and a private topic needs an invite",
            topic.quoted()
        ));
    }
    if text.contains("://") {
        return Err("this is a URL; `nostr-gateway upstream add URL` bridges a relay".to_owned());
    }

    let is_path =
        ["/", "./", "../", "~/", ".\\", "..\\"].iter().any(|start| text.starts_with(start));
    if is_path || text.contains(":\\") || is_file_name(text) {
        let why =
            "this looks like a file; to use the invite in it: nostr-gateway topic join - < FILE";
        return Err(why.to_owned());
    }
    Ok(())
}

fn is_file_name(text: &str) -> bool {
    text.rsplit_once('.').is_some_and(|(_, ending)| FILE_ENDINGS.contains(&&*ending.to_lowercase()))
}

/// Whether the text has a piece of Bech32. Random hex digits are a usual name that is hard to guess.
fn has_encoded_data(lower: &str) -> bool {
    let mut runs = lower.split(|character| !BECH32_ALPHABET.contains(character));
    runs.any(|run| {
        run.len() >= MIN_ENCODED_LENGTH
            && run.contains(|c: char| c.is_ascii_digit())
            && run.contains(|c: char| !c.is_ascii_hexdigit())
    })
}
