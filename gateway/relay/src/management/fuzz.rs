//! Fuzz checks for HTTP requests: the management API (NIP-86) and forwarding headers.

#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

use data_encoding::BASE64;
use hyper::{HeaderMap, header::HeaderValue};
use nostr_gateway_protocol::{EventId, Network, OwnUrls, PublicKey, fuzz::is_canonical};

use super::{
    auth::{self, SignedRequest},
    methods::Call,
    params::Params,
};
use crate::forwarded::Client;

/// Takes the input as a request's body, as its `Authorization` header, and as the token in that header.
pub fn management(input: &[u8]) {
    if let Ok(call) = serde_json::from_slice::<Call>(input) {
        assert!(call.method().len() <= 32);
        takes_only_what_is_stored(&Params(&call.params));
    }
    let token = HeaderValue::from_str(&format!("Nostr {}", BASE64.encode(input))).ok();
    for header in [HeaderValue::from_bytes(input).ok(), token] {
        let Ok(event) = auth::event(header.as_ref()) else { continue };
        is_canonical(&event);
        let own = OwnUrls::new(["wss://relay.example.org"]);
        let asked = SignedRequest { query: None, paths: &["/"], body: b"{}", own: &own };
        let _ = auth::check(&event, &asked, event.created_at);
    }
}

/// Rules are stored as text, so each must be the same after parsing it again.
fn takes_only_what_is_stored(params: &Params<'_>) {
    if let Ok(key) = params.pubkey() {
        assert_eq!(PublicKey::parse(&key.to_string()), Some(key));
    }
    if let Ok(id) = params.event() {
        assert_eq!(EventId::parse(&id.to_string()), Some(id));
    }
    if let Ok(network) = params.network() {
        assert_eq!(Network::parse(&network.to_string()), Some(network));
    }
    if let Ok(kind) = params.kind() {
        assert_eq!(kind.to_string().parse(), Ok(kind));
    }
    assert!(params.reason().is_ok_and(|reason| reason.len() <= 1_024) || params.reason().is_err());
    if let Ok(icon) = params.icon() {
        assert!(
            icon.is_empty() || icon.trim().to_ascii_lowercase().starts_with("http"),
            "{icon:?}"
        );
    }
}

/// Whatever a client puts into `X-Forwarded-For`, only the address that the proxy appends may count.
pub fn forwarded(input: &[u8]) {
    let proxy = "127.0.0.1".parse().unwrap();
    for written in [", 203.0.113.7", ",203.0.113.7:4711 , 127.0.0.1"] {
        let Ok(line) = HeaderValue::from_bytes(&[input, written.as_bytes()].concat()) else {
            return;
        };
        let headers = HeaderMap::from_iter([("x-forwarded-for".parse().unwrap(), line)]);
        let config = crate::RelayConfig {
            trusted_proxies: vec![Network::host(proxy)],
            ..Default::default()
        };
        let client = Client::of(proxy.into(), &headers, &config);
        assert_eq!((client.address.to_string(), client.local), ("203.0.113.7".to_owned(), false));
    }
}
