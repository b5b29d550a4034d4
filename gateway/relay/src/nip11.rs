//! Builds the relay information document (NIP-11), with only enforced limits and enabled features.

use nostr_gateway_pipeline::{Scope, rights::moderation::Rules};
use nostr_gateway_protocol::{PublicKey, client_message::MAX_SUBSCRIPTION_ID, limits::Limits};
use serde_json::json;

use super::{AccessConfig, RelayConfig};

/// NIPs that are always supported, including 17 and 59: gift wraps are shown only to their recipients.
const ALWAYS: [u16; 11] = [1, 9, 11, 17, 40, 42, 45, 59, 62, 70, 77];

/// Input for the document.
pub(super) struct About<'a> {
    pub config: &'a RelayConfig,
    pub name: &'a str,
    pub limits: &'a Limits,
    pub access: &'a AccessConfig,
    pub rules: &'a Rules,
    /// Search (NIP-50) is enabled.
    pub search: bool,
    /// This client gets hints in EOSE (NIP-67).
    pub eose_hints: bool,
    /// The management API (NIP-86) is enabled.
    pub managed: bool,
    /// What users must know about this URL. Clients show it as part of the description.
    pub notice: Option<String>,
    /// Published events can reach other gateways or relays.
    pub shares_events: bool,
    /// The port serves only owners.
    pub owners_only: bool,
    /// Signs the state of the room at this URL (NIP-29).
    pub room_key: Option<PublicKey>,
}

/// The document of the whole relay or of one topic, as JSON.
pub(super) fn document(about: &About<'_>, scope: &Scope) -> String {
    let About { config, limits, access, rules, .. } = about;
    // Values set over NIP-86 override the configuration.
    let field = |name: &str, configured: &str| match rules.relay.get(name) {
        Some(said) => said.to_string(),
        None => configured.to_owned(),
    };
    let (name, description) =
        (field("name", about.name), field("description", &config.description));
    let (name, description) = match scope {
        Scope::All => (name, description),
        Scope::Topic(topic) => {
            (format!("{name} / {topic}"), format!("The topic {topic}. {description}"))
        }
    };
    let description = match &about.notice {
        Some(notice) => format!("Note: {notice}. {description}"),
        None => description,
    };
    let restricted = about.owners_only
        || !access.write.is_open()
        || limits.min_pow != 0
        || !rules.allowed_kinds.is_empty();
    let mut limitation = json!({
        "max_message_length": config.max_message_bytes,
        "max_subscriptions": config.max_subscriptions,
        "max_filters": config.max_filters,
        "max_limit": config.max_limit,
        "default_limit": config.default_limit,
        "max_subid_length": MAX_SUBSCRIPTION_ID,
        "max_event_tags": limits.max_event_tags,
        "max_event_bytes": limits.max_event_bytes,
        "max_negentropy_events": config.max_negentropy_events,
        "created_at_upper_limit": limits.max_future_s,
        "min_pow_difficulty": limits.min_pow,
        "auth_required": about.owners_only || access.nothing_is_open(),
        "payment_required": false,
        "restricted_writes": restricted,
    });
    if limits.max_past_s != 0 {
        limitation["created_at_lower_limit"] = limits.max_past_s.into();
    }
    let mut document = json!({
        "name": name,
        "description": description,
        "supported_nips": supported_nips(about),
        // NIP-11 wants the URL of the project here, but it has none.
        "software": "nostr-gateway",
        "version": env!("CARGO_PKG_VERSION"),
        "limitation": limitation,
        "shares_events": about.shares_events,
    });
    if !config.contact.is_empty() {
        document["contact"] = config.contact.as_str().into();
    }
    if let Some(key) = about.room_key {
        document["self"] = key.to_string().into();
    }
    // nostr-tools looks for a group's state under `pubkey`.
    if let Some(pubkey) = about.room_key.or_else(|| PublicKey::from_text(&config.pubkey)) {
        document["pubkey"] = pubkey.to_string().into();
    }
    let icon = field("icon", &config.icon);
    if !icon.is_empty() {
        document["icon"] = icon.into();
    }
    // `bench` warns of such a build.
    if cfg!(debug_assertions) {
        document["unoptimized"] = true.into();
    }
    document.to_string()
}

fn supported_nips(about: &About<'_>) -> Vec<u16> {
    let mut nips = ALWAYS.to_vec();
    nips.extend((about.limits.min_pow != 0).then_some(13));
    nips.extend(about.room_key.is_some().then_some(29));
    nips.extend(about.search.then_some(50));
    nips.extend(about.eose_hints.then_some(67));
    nips.extend(about.managed.then_some([86, 98]).into_iter().flatten());
    nips.sort_unstable();
    nips
}
