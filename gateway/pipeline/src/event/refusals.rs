//! Describes refused events for the operator: which event, from where, and why. Content and tags are never
//! part of it.

use std::{fmt, net::IpAddr, sync::Arc};

use nostr_gateway_protocol::{Event, EventId, PublicKey, Reason, TopicName};
use nostr_gateway_sys::clock::unix_now;
use serde::{Deserialize, Serialize};

use crate::{Origin, PeerId};

/// The kind of rule that refused an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    /// A plugin rejected the event, or failed.
    Plugin,
    /// Held for review, or rejected there.
    Review,
    /// The operator's rules for authors, events and kinds.
    Ban,
    /// Size, tags, time, proof of work, rates.
    Limit,
    /// A budget is used up, or the disk is nearly full. The event may be accepted later, or from another
    /// neighbor. Users see it as [`Self::Limit`].
    #[serde(rename = "limit", skip_deserializing)]
    Budget,
    /// `[access]`, readers of private topics, protected events.
    Access,
    /// Too old for a retention rule, or expired.
    Retention,
    /// Deleted by its author or by the operator.
    Deleted,
    /// A newer version is stored.
    Replaced,
    /// Malformed or forged.
    Invalid,
    /// It cannot go where it was sent.
    Routing,
    /// The gateway failed, or is stopping.
    Error,
    /// The store failed, so the next event would fail too. Users see it as [`Self::Error`].
    #[serde(rename = "error", skip_deserializing)]
    Store,
}

impl Cause {
    /// The causes that users see, each with a name of its own.
    pub const ALL: [Self; 11] = [
        Self::Plugin,
        Self::Review,
        Self::Ban,
        Self::Limit,
        Self::Access,
        Self::Retention,
        Self::Deleted,
        Self::Replaced,
        Self::Invalid,
        Self::Routing,
        Self::Error,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Plugin => "plugin",
            Self::Review => "review",
            Self::Ban => "ban",
            Self::Limit | Self::Budget => "limit",
            Self::Access => "access",
            Self::Retention => "retention",
            Self::Deleted => "deleted",
            Self::Replaced => "replaced",
            Self::Invalid => "invalid",
            Self::Routing => "routing",
            Self::Error | Self::Store => "error",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|cause| cause.name() == name)
    }
}

/// The sender of a refused event.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    Client(IpAddr),
    Peer(TopicName, PeerId),
    Relay { stream: Arc<str>, url: Arc<str> },
    Import,
}

impl From<&Origin> for Source {
    fn from(origin: &Origin) -> Self {
        match origin {
            Origin::Client { address, .. } => Self::Client(address.to_canonical()),
            Origin::Gossip { topic, peer }
            | Origin::Fetch { topic, peer }
            | Origin::Sync { topic, peer } => Self::Peer(topic.clone(), *peer),
            Origin::Upstream { stream, url } => {
                Self::Relay { stream: stream.clone(), url: url.clone() }
            }
            Origin::Import => Self::Import,
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The review queue does not keep addresses and peers.
            Self::Client(address) if address.is_unspecified() => f.write_str("client"),
            Self::Peer(topic, peer) if peer.0 == [0; 32] => write!(f, "topic {topic}"),
            Self::Client(address) => write!(f, "client {address}"),
            Self::Peer(topic, peer) => write!(f, "topic {topic}, peer {peer}"),
            // The inbox submits its messages as a stream without a relay.
            Self::Relay { stream, url } if stream == url => {
                f.write_str(stream.trim_start_matches('@'))
            }
            Self::Relay { stream, url } => write!(f, "relay {url}, stream {stream}"),
            Self::Import => f.write_str("import"),
        }
    }
}

/// An event and its sender. Fields are missing when the event could not be parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    pub id: Option<EventId>,
    pub author: Option<PublicKey>,
    pub kind: Option<u16>,
    pub source: Source,
}

impl Subject {
    pub fn of(event: &Event, origin: &Origin) -> Self {
        let (id, author, kind) = (Some(event.id), Some(event.pubkey), Some(event.kind));
        Self { id, author, kind, source: origin.into() }
    }

    pub fn unparsed(id: Option<EventId>, origin: &Origin) -> Self {
        Self { id, author: None, kind: None, source: origin.into() }
    }
}

/// Why an event was refused. The sender may have been told less.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grounds {
    pub cause: Cause,
    pub plugin: Option<String>,
    pub reason: Reason,
    /// The signature was checked. Otherwise id, author and kind are only what the sender claims.
    pub verified: bool,
}

impl Grounds {
    pub const fn unverified(cause: Cause, reason: Reason) -> Self {
        Self { cause, plugin: None, reason, verified: false }
    }

    pub const fn verified(cause: Cause, reason: Reason) -> Self {
        Self { cause, plugin: None, reason, verified: true }
    }

    /// For an event that could not be parsed. The parser's message quotes unexpected strings, which may be
    /// content, so it is cut before them.
    pub fn malformed(message: &str) -> Self {
        let text = message.split('"').next().unwrap_or_default().trim_end();
        Self::unverified(Cause::Invalid, Reason::invalid(text.to_owned()))
    }

    /// For an event in the review queue. `held_by` is the queue's reason, `PLUGIN: TEXT`.
    pub fn of_review(what: &str, held_by: &str) -> Self {
        let (plugin, text) = held_by.split_once(": ").unwrap_or((held_by, ""));
        let reason = Reason::blocked(format!("{what}: {text}"));
        Self { plugin: Some(plugin.to_owned()), ..Self::verified(Cause::Review, reason) }
    }
}

/// One refusal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// Unix seconds.
    pub at: u64,
    pub subject: Subject,
    pub grounds: Grounds,
}

/// Keeps refusals.
pub trait RefusalSink: Send + Sync + 'static {
    /// Must not wait for the disk.
    fn push(&self, refusal: Refusal);
}

/// A handle with which refusals are recorded. Without a sink they are only logged.
#[derive(Clone, Default)]
pub struct Refusals(Option<Arc<dyn RefusalSink>>);

impl Refusals {
    pub fn new(sink: Arc<dyn RefusalSink>) -> Self {
        Self(Some(sink))
    }

    pub fn record(&self, subject: Subject, grounds: Grounds) {
        tracing::debug!(
            // The docs name this target.
            target: "nostr_gateway::pipeline::refusals",
            id = subject.id.map(tracing::field::display),
            author = subject.author.map(tracing::field::display),
            kind = subject.kind,
            verified = grounds.verified,
            source = subject.source.to_string(),
            cause = grounds.cause.name(),
            plugin = grounds.plugin,
            reason = grounds.reason.to_string(),
            "event refused"
        );
        if let Some(sink) = &self.0 {
            sink.push(Refusal { at: unix_now(), subject, grounds });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_have_the_same_name_everywhere() {
        for cause in Cause::ALL {
            assert_eq!(serde_json::json!(cause), cause.name());
            assert_eq!(Cause::named(cause.name()), Some(cause));
        }
        for (cause, shown) in [(Cause::Budget, Cause::Limit), (Cause::Store, Cause::Error)] {
            assert_eq!(cause.name(), shown.name());
            assert_eq!(serde_json::from_value::<Cause>(serde_json::json!(cause)).unwrap(), shown);
        }
    }

    #[test]
    fn parser_messages_lose_quoted_text() {
        let error = Event::parse(r#"{"tags":"my secret"}"#).unwrap_err().to_string();
        assert!(error.contains("my secret"), "{error}");
        let reason = Grounds::malformed(&error).reason.to_string();
        assert!(reason.contains("tags") && !reason.contains("secret"), "{reason}");
    }

    #[test]
    fn sources_name_what_is_known() {
        let shown = |origin: &Origin| Source::from(origin).to_string();
        let address = "::ffff:203.0.113.7".parse().unwrap();
        let client = Origin::Client { connection: 1, address, viewer: Arc::default() };
        assert_eq!(shown(&client), "client 203.0.113.7");
        for (log_name, source) in [
            ("client", "client"),
            ("topic/town", "topic town"),
            ("upstream/s/wss://a/x", "relay wss://a/x, stream s"),
            ("upstream/@inbox/@inbox", "inbox"),
            ("import", "import"),
        ] {
            assert_eq!(shown(&Origin::of_log_name(log_name)), source);
        }
    }
}
