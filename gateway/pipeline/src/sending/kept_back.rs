//! Events that clients may see again, but that no relay gets: what hid, banned or rejected them has ended without a
//! decision about them.

use nostr_gateway_protocol::TopicName;

/// One reason to keep an event back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptBack {
    /// `None` for everywhere.
    pub topic: Option<TopicName>,
    pub cause: KeptBackCause,
}

/// What has brought the event back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeptBackCause {
    /// This plugin was disabled or removed, or one of its moderators was dropped or banned.
    Plugin(String),
    Restore,
    Import,
}

impl KeptBackCause {
    /// The command line that sends these events.
    pub fn command(&self) -> String {
        let flag = match self {
            Self::Plugin(id) => &format!("--plugin {id}"),
            Self::Restore => "--restore",
            Self::Import => "--import",
        };
        format!("nostr-gateway upstream release {flag}")
    }

    /// Continues the words "it was".
    pub fn text(&self) -> String {
        match self {
            Self::Plugin(id) => format!("hidden or rejected by the plugin {id}"),
            Self::Restore => "banned, hidden, rejected or deleted before a restore".to_owned(),
            Self::Import => "hidden or kept back before an export".to_owned(),
        }
    }
}
