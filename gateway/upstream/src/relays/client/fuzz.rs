//! Properties that fuzz tests check for NIP-11 documents and for relay URLs in lists.

#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

use nostr_gateway_protocol::is_global;
use url::{Host, Url};

use super::nip11::parse;
use crate::{follow::relay_address::AddressRules, relays::limits::LearnedLimits};

/// A relay's information document (NIP-11).
pub fn relay_document(input: &[u8]) {
    let limits = parse(input);
    let request = LearnedLimits::new().with_announced(&limits);
    assert!((1..=500).contains(&request.ids_per_request()));
    assert!(request.subscriptions != Some(0) && request.bytes >= 800 && limits.min_pow <= 256);
    assert!(limits.max_filters != Some(0) && limits.max_limit != Some(0));
    for text in [limits.name, limits.software].into_iter().flatten() {
        assert!(text.chars().count() <= 200 && !text.contains(char::is_control), "{text:?}");
    }
}

/// A relay's URL in an author's list: it leads to a global address or to a name that may have one.
pub fn relay_address(input: &[u8]) {
    let rules = AddressRules::default();
    let Ok(text) = str::from_utf8(input) else { return };
    let Ok(address) = rules.read(text) else { return };
    assert!(
        rules.read(address.as_str()).is_ok_and(|again| again == address),
        "{}",
        address.as_str()
    );
    let url = Url::parse(address.as_str()).unwrap();
    assert!(matches!(url.scheme(), "ws" | "wss"));
    assert!(match url.host().unwrap() {
        Host::Ipv4(ip) => is_global(ip.into()),
        Host::Ipv6(ip) => is_global(ip.into()),
        Host::Domain(name) => name.contains('.') && !name.ends_with(".local"),
    });
}
