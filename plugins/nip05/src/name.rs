//! Parses names, and asks their servers (NIP-05).

use nostr_gateway_plugin::{
    Event,
    http::{self, Error, Request},
    log,
};
use serde_json::Value;

/// Keeps a full `kv` within `kv_bytes`, so that an existing entry can always be replaced.
const MAX_BYTES: usize = 128;

pub enum Answer {
    Confirmed,
    /// The server does not list this key under the name.
    Refuted,
    /// A redirect, a web page or a forbidden address: no proof, but possibly an outage.
    Unusable,
    Unreachable,
}

/// Returns the name of a profile as lowercase `local@domain`, if both parts are safe in a URL.
pub fn of(profile: &Event) -> Option<String> {
    let content: Value = serde_json::from_str(&profile.content).ok()?;
    let name = content["nip05"].as_str()?.trim().to_ascii_lowercase();
    let (local, domain) = name.split_once('@').unwrap_or(("_", &name));
    (name.len() <= MAX_BYTES && is_word(local, b"-_.") && is_domain(domain))
        .then(|| format!("{local}@{domain}"))
}

/// Returns whether a text is a domain name with a dot. No form of an IP address is one.
pub fn is_domain(text: &str) -> bool {
    text.split('.').all(|label| is_word(label, b"-"))
        && text.rsplit_once('.').is_some_and(|(_, top)| top.starts_with(char::is_alphabetic))
}

fn is_word(text: &str, signs: &[u8]) -> bool {
    !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte))
}

/// Asks whether a name from [`of`] belongs to a key.
pub fn verify(name: &str, pubkey: &str) -> Answer {
    let Some((local, domain)) = name.split_once('@') else { return Answer::Refuted };
    let url = format!("https://{domain}/.well-known/nostr.json?name={local}");
    let response = match http::send(&Request { follow_redirects: false, ..Request::get(&url) }) {
        Ok(response) => response,
        Err(error) => {
            let is_denied = matches!(error, Error::Denied(_));
            log::debug(&format!("{name}: {}", error.into_message()));
            return if is_denied { Answer::Unusable } else { Answer::Unreachable };
        }
    };
    if response.status != 200 {
        log::debug(&format!("{name}: the server answered with status {}", response.status));
    }
    let body: Value = response.json().unwrap_or_default();
    let is_match = |(listed, key): (&String, &Value)| {
        listed.eq_ignore_ascii_case(local)
            && key.as_str().is_some_and(|key| key.eq_ignore_ascii_case(pubkey))
    };
    match (response.status, body["names"].as_object()) {
        (200, Some(names)) if names.iter().any(is_match) => Answer::Confirmed,
        (200, Some(_)) => Answer::Refuted,
        // Without JSON, it may come from a reverse proxy whose backend is down.
        (404, _) if body.is_object() => Answer::Refuted,
        (408 | 429 | 500.., _) => Answer::Unreachable,
        _ => Answer::Unusable,
    }
}
