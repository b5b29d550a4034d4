//! Recognizes the traffic of remote signers (NIP-46) and wallets (NIP-47). It comes in bursts and from
//! random keys, so rules about authors and rates would cut users off from their own programs.

use std::net::IpAddr;

use crate::{Context, Event, OriginKind};

/// The kind in which a wallet lists its methods. Unlike the messages, it is stored.
pub const WALLET_INFO: u16 = 13_194;

/// Returns whether a kind is an encrypted, ephemeral message of NIP-46, NIP-47, CLINK or Lightning.Pub.
pub fn is_signer_or_wallet(kind: u16) -> bool {
    matches!(kind, 24_133 | 23_194..=23_197 | 21_000..=21_003)
}

/// Returns whether an event is such traffic from a client on this machine, or a message from a stream,
/// which delivers only what this gateway subscribes to. Never true for events from peers.
pub fn is_local_signer_or_wallet(event: &Event, context: &Context) -> bool {
    let is_message = is_signer_or_wallet(event.kind);
    let is_loopback = |address: &str| address.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback());
    match context.origin.kind {
        // A stored event that is evaluated again has no address, and counts as local.
        OriginKind::Client => {
            (is_message || event.kind == WALLET_INFO)
                && context.address.as_deref().is_none_or(is_loopback)
        }
        OriginKind::Upstream => is_message,
        _ => false,
    }
}
