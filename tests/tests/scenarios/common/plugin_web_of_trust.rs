//! Helpers for the tests of the web-of-trust plugin.

use std::time::Duration;

use nostr_gateway_tests::{Gateway, RawClient, events};
use nostr_sdk::{Event, Keys};

/// Timeout for changes that the gateway detects by itself, on a busy machine.
pub const SOON: Duration = Duration::from_secs(60);

pub const UNKNOWN: &str = "restricted: this author is not in the web of trust";

pub fn hex(keys: &Keys) -> String {
    keys.public_key().to_hex()
}

/// A contact list; higher versions are newer.
pub fn follows(keys: &Keys, whom: &[&Keys], version: u64) -> Event {
    let whom: Vec<_> = whom.iter().map(|keys| hex(keys)).collect();
    let tags: Vec<[&str; 2]> = whom.iter().map(|key| ["p", key.as_str()]).collect();
    let tags: Vec<&[&str]> = tags.iter().map(<[_; 2]>::as_slice).collect();
    events::event(keys, 3, "", &tags, events::now() - 100 + version)
}

pub async fn at(gateway: &Gateway) -> RawClient {
    RawClient::connect(&gateway.url()).await
}

pub async fn may_write(gateway: &Gateway, keys: &Keys) -> (bool, String) {
    let content = format!("a note {}", Keys::generate().public_key());
    at(gateway).await.publish(&events::note(keys, &content)).await
}
