//! Helpers for the tests of the rule for `/`.

use nostr_gateway_tests::GatewayBuilder;
use nostr_sdk::{Keys, ToBech32};

use crate::GATEWAY;

pub fn builder(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).default_sharing("town")
}

pub fn npub(keys: &Keys) -> String {
    keys.public_key().to_bech32().unwrap()
}
