//! Answers requests for the relay information document (NIP-11).

use hyper::{
    HeaderMap, Response,
    header::{ACCEPT, CONTENT_TYPE, HeaderValue},
};
use nostr_gateway_pipeline::{Scope, Viewer};

use super::{Answer, client_headers, has_token, with_cors};
use crate::{Relay, forwarded::Client, nip11};

/// What depends on the client, or on its port.
pub(super) struct Variant {
    pub notice: Option<String>,
    pub owners_only: bool,
    pub shows_room: bool,
}

pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    has_token(headers, ACCEPT, "application/nostr+json")
}

/// Whether the client may learn that a topic has a room. The app of a guest cannot authenticate for this request,
/// and the URL of a topic with guests or readers answers it anyway.
pub(super) fn shows_room(relay: &Relay, scope: &Scope, client: &Client, viewer: &Viewer) -> bool {
    let Scope::Topic(name) = scope else { return false };
    let may_be_guest = !client.local && relay.rights.snapshot().has_readers(name);
    relay.private.room(name).is_some() && (viewer.may_read_topic(name) || may_be_guest)
}

pub(super) fn answer(
    relay: &Relay,
    scope: &Scope,
    headers: &HeaderMap,
    variant: Variant,
) -> Answer {
    let Variant { notice, owners_only, shows_room } = variant;
    let rights = relay.rights.snapshot();
    let about = nip11::About {
        config: &relay.config,
        name: &(relay.name)(),
        limits: &relay.limits,
        access: rights.access(),
        rules: &relay.moderation.rules(),
        notice,
        shares_events: relay.root.is_connected(),
        owners_only,
        search: relay.search,
        eose_hints: relay.config.sends_eose_hints_to(&client_headers(headers)),
        managed: relay.management.is_some(),
        room_key: match scope {
            Scope::Topic(name) if shows_room => Some(relay.rooms.pubkey(name)),
            _ => None,
        },
    };
    let mut answer = Response::new(nip11::document(&about, scope).into());
    let content_type = HeaderValue::from_static("application/nostr+json");
    answer.headers_mut().insert(CONTENT_TYPE, content_type);
    with_cors(answer)
}
