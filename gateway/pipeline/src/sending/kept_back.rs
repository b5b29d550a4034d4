//! Events that clients may see again, but that no relay gets: what hid, banned or rejected them has ended without a
//! decision about them.

use std::collections::BTreeMap;

use nostr_gateway_protocol::{Event, PublicKey, TopicName};

/// By the id of a plugin, a text that changes when it is asked about other events than before.
pub type PluginScopes = BTreeMap<String, String>;

/// On which way a plugin has rejected an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejected {
    FromRelay(RejectedDelivery),
    ToRelay,
}

/// What is needed to keep a relay's rejected event back, and to fetch it again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RejectedDelivery {
    /// The stream and its relay, as in the event log.
    pub origin: String,
    pub author: PublicKey,
    pub created_at: u64,
    /// It was meant for these.
    pub topics: Vec<TopicName>,
}

impl Rejected {
    pub fn from_relay(event: &Event, origin: String, topics: Vec<TopicName>) -> Self {
        Self::FromRelay(RejectedDelivery {
            origin,
            author: event.pubkey,
            created_at: event.created_at,
            topics,
        })
    }
}

/// One reason to keep an event back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptBack {
    /// `None` for everywhere.
    pub topic: Option<TopicName>,
    /// The relays that get it all the same, because it was owed to them.
    pub except_urls: Vec<String>,
    pub cause: KeptBackCause,
}

/// What has brought the event back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeptBackCause {
    /// This plugin is off or was not asked, or it has lost a moderator or a moderator's report.
    Plugin(String),
    /// Another copy was accepted while it waited for review. An approval ends this, too.
    Review,
    /// The operator had hidden it, and then its author became an owner.
    NewOwner,
    Restore,
    Import,
}

impl KeptBackCause {
    /// The command line that sends these events.
    pub fn command(&self) -> String {
        let flag = match self {
            Self::Plugin(id) => &format!("--plugin {id}"),
            Self::Review | Self::NewOwner => return "nostr-gateway unhide ID".to_owned(),
            Self::Restore => "--restore",
            Self::Import => "--import",
        };
        format!("nostr-gateway upstream release {flag}")
    }

    /// Continues the words "it was".
    pub fn text(&self) -> String {
        match self {
            Self::Plugin(id) => format!("hidden or rejected by the plugin {id}"),
            Self::Review => "held for review".to_owned(),
            Self::NewOwner => "hidden before its author became an owner".to_owned(),
            Self::Restore => {
                "banned, hidden, rejected or deleted before a restore, or may have been".to_owned()
            }
            Self::Import => "hidden or kept back before an export".to_owned(),
        }
    }
}
