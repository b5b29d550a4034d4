//! Decides whether 64 hex digits are a Nostr key, a peer's endpoint id, or a secret key.
//!
//! Only evidence that needs the secret key counts: a connection for a peer, a signed event for an author.
//! Anyone can mention either in a tag or a membership message.

use std::sync::Arc;

use nostr_sdk::{Keys, SecretKey};
use serde_json::json;

use super::{CommandError, Context, events};
use crate::{
    pipeline::{EventReader, PeerId, Role, Scope},
    protocol::PublicKey,
    relay::RuleTarget,
};

/// Parses an endpoint id. The error does not repeat the text, because it may be a secret key.
pub fn peer_id(text: &str) -> Result<PeerId, CommandError> {
    let why =
        "not a peer; write the 64 hex digits of its endpoint id, as `peers --json` prints them";
    PeerId::parse(text).ok_or_else(|| CommandError::invalid(why))
}

/// The target of `ban`: a key, unless the digits are those of a known peer.
pub(super) async fn to_ban(gateway: &Context, key: PublicKey) -> Result<RuleTarget, CommandError> {
    let peer = PeerId(key.0);
    if !is_known_peer(gateway, peer).await? {
        return Ok(RuleTarget::Key(key));
    }
    if is_author(gateway, key).await? { Err(ambiguous(peer)) } else { Ok(RuleTarget::Peer(peer)) }
}

/// Refuses the secret key of an owner or an author, which relays must never be asked for.
pub(super) async fn check_not_secret(
    gateway: &Context,
    key: PublicKey,
) -> Result<(), CommandError> {
    let Ok(secret) = SecretKey::from_slice(&key.0) else { return Ok(()) };
    let public = PublicKey(Keys::new(secret).public_key().to_bytes());

    if gateway.owners().await?.contains(&public) || is_author(gateway, public).await? {
        return Err(CommandError::invalid(format!(
            "these digits are a secret key; use its public key, {}",
            public.npub()
        )));
    }
    Ok(())
}

async fn is_author(gateway: &Context, key: PublicKey) -> Result<bool, CommandError> {
    let filter = events::filter(&json!({ "authors": [key] }).to_string())?;
    let stored = gateway.store.count(vec![filter], Scope::All, Arc::new(Role::Operator.into()));
    Ok(stored.await?.count > 0)
}

/// The target of `unban`: the one that is banned.
pub(super) async fn to_unban(
    gateway: &Context,
    key: PublicKey,
) -> Result<RuleTarget, CommandError> {
    let (peer, moderation) = (PeerId(key.0), &gateway.core()?.moderation);
    match (RuleTarget::Key(key).is_banned(moderation), moderation.bans_peer(&peer)) {
        (true, true) => Err(ambiguous(peer)),
        (true, false) => Ok(RuleTarget::Key(key)),
        (false, true) => Ok(RuleTarget::Peer(peer)),
        (false, false) => to_ban(gateway, key).await,
    }
}

fn ambiguous(digits: PeerId) -> CommandError {
    CommandError::invalid(format!(
        "these digits are both a key and a peer; write --key {digits} or --peer {digits}"
    ))
}

async fn is_known_peer(gateway: &Context, peer: PeerId) -> Result<bool, CommandError> {
    let (core, id) = (gateway.core()?, peer.to_string());
    let is_in_network = gateway.gossip().is_ok_and(|gossip| {
        gossip.endpoint_id() == peer
            || gossip.is_blocked(peer)
            || gossip.peers().iter().any(|neighbor| neighbor.id == id)
    });
    let is_known = is_in_network
        || core.moderation.bans_peer(&peer)
        || core.configured_peers.iter().any(|entry| entry.to_ascii_lowercase().starts_with(&id))
        || core.ingest.budgets().deliveries().keys().any(|(_, other)| *other == peer);
    Ok(is_known || gateway.store.knows_peer(peer).await?)
}
