//! Parses names, and asks their servers (NIP-05).

use nostr_gateway_plugin::{
    Event,
    http::{self, Error, Request, Response},
    log,
};
use serde_json::Value;

use crate::cause::Cause;

/// Keeps a full `kv` within `kv_bytes`, so that an existing entry can always be replaced.
const MAX_BYTES: usize = 128;
/// The gateway's words for a response beyond its limit, for which the interface has no error of its own.
const TOO_LARGE: &str = "the response is longer than";

pub enum Answer {
    Confirmed,
    /// The server does not list this key under the name.
    Refuted(Cause),
    /// A redirect, a web page or a forbidden address: no proof, but possibly an outage.
    Unusable(Cause),
    Unreachable,
    /// The gateway's own rate limit has kept the request back.
    NotAsked,
}

/// Returns the name of a profile as `local@domain`, if both parts are safe in a URL. The local part keeps its case,
/// because some servers look it up as it is written.
pub fn of(profile: &Event) -> Result<String, Cause> {
    let content = parse_json(&profile.content);
    let name = content["nip05"].as_str().map(str::trim).filter(|name| !name.is_empty());
    let name = name.ok_or(Cause::NoName)?;
    // People also write their name like a handle: `@alice@example.org`.
    let name = name.strip_prefix('@').unwrap_or(name);
    let (local, domain) = name.split_once('@').unwrap_or(("_", name));
    let domain = domain.trim_end_matches('.').to_lowercase();
    if name.len() <= MAX_BYTES && is_word(local, "-_.+") && is_domain(&domain) {
        Ok(format!("{local}@{domain}"))
    } else {
        Err(Cause::Malformed)
    }
}

/// Parses JSON, and tolerates a lone surrogate escape, which JavaScript writes when it cuts a text within an emoji.
/// The surrogate is replaced by another character.
fn parse_json(text: &str) -> Value {
    let without_surrogates = || text.replace("\\ud", "\\u0").replace("\\uD", "\\u0");
    serde_json::from_str(text)
        .or_else(|_| serde_json::from_str(&without_surrogates()))
        .unwrap_or_default()
}

pub fn domain(name: &str) -> &str {
    name.split_once('@').map_or("", |(_, domain)| domain)
}

/// Returns whether a text is a domain name with a dot. No form of an IP address is one.
pub fn is_domain(text: &str) -> bool {
    text.split('.').all(|label| is_word(label, "-"))
        && text.rsplit_once('.').is_some_and(|(_, top)| top.starts_with(char::is_alphabetic))
}

fn is_word(text: &str, signs: &str) -> bool {
    !text.is_empty()
        && text.chars().all(|letter| letter.is_alphanumeric() || signs.contains(letter))
}

/// Asks whether a name from [`of`] belongs to a key: as it is written, and then in lowercase.
pub fn verify(name: &str, pubkey: &str) -> Answer {
    let lowercase = name.to_lowercase();
    match ask(name, pubkey) {
        Answer::Refuted(_) | Answer::Unusable(Cause::Status(400 | 404)) if lowercase != name => {
            ask(&lowercase, pubkey)
        }
        answer => answer,
    }
}

fn ask(name: &str, pubkey: &str) -> Answer {
    let Some((local, domain)) = name.split_once('@') else {
        return Answer::Refuted(Cause::Malformed);
    };
    let query = local.replace('+', "%2B");
    let url = format!("https://{domain}/.well-known/nostr.json?name={query}");
    match http::send(&Request { follow_redirects: false, ..Request::get(&url) }) {
        Ok(response) => {
            if response.status != 200 {
                log::debug(&format!("{name}: the server answered with status {}", response.status));
            }
            read(&response, local, pubkey)
        }
        Err(Error::RateLimited(_)) => Answer::NotAsked,
        Err(Error::Denied(why)) => {
            log::debug(&format!("{name}: {why}"));
            Answer::Unusable(Cause::Denied)
        }
        Err(Error::Failed(why)) if why.contains(TOO_LARGE) => Answer::Unusable(Cause::TooLarge),
        Err(Error::Failed(why)) => {
            log::debug(&format!("{name}: {why}"));
            Answer::Unreachable
        }
    }
}

fn read(response: &Response, local: &str, pubkey: &str) -> Answer {
    // Browsers skip a byte order mark, and replace bytes that are not UTF-8.
    let text = String::from_utf8_lossy(&response.body);
    let body = parse_json(text.trim_start_matches('\u{feff}'));
    match (response.status, body["names"].as_object()) {
        (200, Some(names)) => {
            let local = local.to_lowercase();
            let listed = names.iter().filter(|(name, _)| name.to_lowercase() == local);
            let keys = Vec::from_iter(listed.filter_map(|(_, key)| key.as_str()));
            if keys.iter().any(|key| key.eq_ignore_ascii_case(pubkey)) {
                Answer::Confirmed
            } else if keys.iter().any(|key| key.starts_with("npub1")) {
                Answer::Refuted(Cause::NotHex)
            } else if keys.is_empty() {
                Answer::Refuted(Cause::NotListed)
            } else {
                Answer::Refuted(Cause::OtherKey)
            }
        }
        (200, None) => Answer::Unusable(Cause::NoNames),
        // Without JSON, it may come from a reverse proxy whose backend is down.
        (404, _) if body.is_object() => Answer::Refuted(Cause::NotListed),
        (408 | 429 | 500.., _) => Answer::Unreachable,
        (300..400, _) => Answer::Unusable(Cause::Redirect),
        (status, _) => Answer::Unusable(Cause::Status(status)),
    }
}
