//! The audience of an event: who may read it here, and by which ways it may leave.
//!
//! `mod.rs` computes it, and the store saves it with the event. Readers pass [`Viewer::may_read`], and
//! topics and relays [`Audience::barred_from`].
//!
//! [`Viewer::may_read`]: crate::Viewer::may_read

use nostr_gateway_protocol::{Event, PublicKey, TopicName, kinds};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{Seq, event::hiding::Hidden, replicas, sending::KeptBack};

/// Who an event is for. Replicas send each other the names of the variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Audience {
    /// The parties of a direct message, or of the events that a request deletes.
    Parties,
    /// The clients of this relay.
    Local(LocalReason),
    /// The members and readers of its topics, which are private.
    Private,
    /// Private, but in no topic: for local programs, and the client that wrote it.
    Isolated,
    Public,
}

/// Why an event stays local.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalReason {
    Personal,
    Localhost,
    Old,
    CachingClient,
    NotOwner,
    /// Until it is known whether its client is a cache.
    #[serde(rename = "held")]
    NewAuthor,
    /// Read from a relay for an owner, found at a neighbor outside the shared topics, or exported as local.
    Fetched,
    /// It has an `h` tag.
    Group,
    /// See [`kinds::barred_for_good`].
    Barred,
    /// Until it is known whether its client sends it to a private topic, too. It is read like an
    /// [`Audience::Isolated`] event.
    Waiting,
    /// A personal event or one of a group that a stream without topics has brought. Only streams pass it on.
    Mirrored,
    /// A plugin that gets only public events did not accept it when its sharing was due.
    Filtered,
    /// A request of a banned author, or from a client without access, that has deleted nothing here.
    NoEffect,
}

impl LocalReason {
    /// The name in `--json`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Personal => "personal",
            Self::Localhost => "localhost",
            Self::Old => "old",
            Self::CachingClient => "caching_client",
            Self::NotOwner => "not_owner",
            Self::NewAuthor | Self::Waiting => "held",
            Self::Fetched | Self::Mirrored => "fetched",
            Self::Group => "group",
            Self::Filtered => "filtered",
            Self::NoEffect => "no_effect",
            Self::Barred => "kind",
        }
    }

    /// The explanation for users.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Personal => "drafts, wallet messages and app data are not shared",
            Self::Localhost => "clients use localhost as a cache; use 127.0.0.1 to publish",
            Self::Old => "not created within ten minutes, and the author is not an owner",
            Self::CachingClient => {
                "this client copies other people's events; if this one is yours, run \
                 `nostr-gateway owner add` with your npub"
            }
            Self::NotOwner => "only events of owners are shared (topics.from)",
            Self::NewAuthor => "an author's first events are shared after five seconds",
            Self::Fetched => {
                "it was read from a relay or a neighbor on request, or imported as local"
            }
            Self::Group => "it has an h tag, so it is for the members of a group (NIP-29)",
            Self::Mirrored => "a stream brought it, and it is personal or for a group",
            Self::NoEffect => "it deletes nothing here, and its sender may not write here",
            Self::Barred => "such events are not shared",
            Self::Filtered => "a plugin did not accept it for sharing; see `nostr-gateway refused`",
            Self::Waiting => "it is not shared yet, because it may belong in a private topic",
        }
    }

    /// Whether the reason lies in the event, so that it holds for every copy.
    pub const fn is_inherent(self) -> bool {
        matches!(self, Self::Personal | Self::Group | Self::Barred)
    }
}

/// A way to other machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WayOut {
    PublicTopic,
    PrivateTopic,
    /// A private topic whose members serve one relay.
    Replicas,
    /// A stream, or the outbox.
    Relay,
}

impl WayOut {
    /// Why no such event goes this way, whatever its audience. `now` is in Unix seconds.
    pub fn bars(self, event: &Event, now: u64) -> Option<&'static str> {
        match self {
            Self::PublicTopic | Self::Relay => kinds::barred_from_public_topics(event, now),
            Self::PrivateTopic => kinds::barred_from_private_topics(event, now),
            Self::Replicas => kinds::is_withheld_from_peers(event, now, true)
                .then_some("authentication events and expired ones are not shared"),
        }
    }

    /// Like [`Self::bars`], for an event that a member requests. An expired version passes, because it proves that
    /// the older ones are replaced.
    pub fn bars_transfer(self, event: &Event, now: u64) -> Option<&'static str> {
        const BEFORE_ANY_EXPIRY: u64 = 0;
        self.bars(event, if event.is_expired_version(now) { BEFORE_ANY_EXPIRY } else { now })
    }
}

impl Audience {
    /// The name in `--json`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Parties => "parties",
            Self::Local(_) => "local",
            Self::Private | Self::Isolated => "private",
            Self::Public => "public",
        }
    }

    /// Whether neighbors and web pages may learn that such an event is stored. If not, it is treated as missing.
    pub const fn is_disclosable(self) -> bool {
        matches!(self, Self::Public | Self::Local(LocalReason::Fetched))
    }

    /// Whether only a deliberate act widens it.
    pub const fn is_private(self) -> bool {
        match self {
            Self::Parties | Self::Private | Self::Isolated => true,
            Self::Local(_) | Self::Public => false,
        }
    }

    /// Whether an event of this kind is hidden from web pages that did not write it.
    pub const fn is_hidden_from_pages(self, kind: u16) -> bool {
        match self {
            Self::Public => false,
            Self::Local(LocalReason::Personal) => !kinds::is_for_recipient(kind),
            _ => kinds::is_hidden_from_pages(kind),
        }
    }

    /// Why the event may not go this way, or `None`. For a topic, it must also be in that topic.
    pub fn barred_from(self, way: WayOut, event: &Event, now: u64) -> Option<&'static str> {
        let by_audience = match (self, way) {
            (_, WayOut::Replicas) if replicas::is_copied(event, self) => None,
            (Self::Public, _)
            | (Self::Local(LocalReason::Mirrored), WayOut::Relay)
            | (Self::Private | Self::Parties, WayOut::PrivateTopic | WayOut::Replicas) => None,
            (Self::Local(reason), _) => Some(reason.text()),
            (Self::Private | Self::Parties, WayOut::PublicTopic | WayOut::Relay)
            | (Self::Isolated, _) => Some("it is private"),
        };
        way.bars(event, now).or(by_audience)
    }
}

/// Identifies an untrusted client across connections: a web page by its origin, any other by its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriterId(pub i64);

impl WriterId {
    pub fn of(name: &str) -> Self {
        Self(Sha256::digest(name).first_chunk().map_or(0, |bytes| i64::from_be_bytes(*bytes)))
    }
}

/// The audience of an event, and its topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Placement {
    pub audience: Audience,
    pub topics: Vec<TopicName>,
    /// The untrusted client that first wrote the event, unless it was public from the start.
    pub writer: Option<WriterId>,
    /// A relay has delivered the event, so answers to it need not be private.
    pub is_from_relay: bool,
}

impl Placement {
    pub const fn new(audience: Audience, topics: Vec<TopicName>) -> Self {
        Self { audience, topics, writer: None, is_from_relay: false }
    }

    /// Private in these topics, or isolated if there are none.
    pub fn private(topics: Vec<TopicName>) -> Self {
        Self::new(if topics.is_empty() { Audience::Isolated } else { Audience::Private }, topics)
    }
}

/// The audience of an event after a log entry or a delivery, and who had it before. So each subscription
/// gets an event once, when it first may read it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reach {
    pub audience: Audience,
    pub previous: Previous,
    pub writer: Option<WriterId>,
    /// For a deletion request that is in no topic: the parties other than its author.
    pub parties: Vec<PublicKey>,
    pub hidden: Hidden,
    /// Why no relay gets it. Only entries that are read from the database have this.
    pub kept_back: Vec<KeptBack>,
}

/// Who had an event before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Previous {
    /// The event is new.
    None,
    /// The readers of these private topics; without topics, those of an isolated event.
    Private(Vec<TopicName>),
    /// The clients of this relay. It is public now.
    Local,
    /// The same audience: it has only entered one more topic.
    Same,
    /// The same audience, but the event was hidden, and is shown again.
    Hidden {
        /// The position of its first log entry.
        first: Seq,
        /// Those of its topics that do not hide it now.
        shown_in: Vec<TopicName>,
    },
}

impl Reach {
    /// The reach of a new event.
    pub const fn first(audience: Audience) -> Self {
        Self::after(Previous::None, audience)
    }

    pub const fn after(previous: Previous, audience: Audience) -> Self {
        Self {
            audience,
            previous,
            writer: None,
            parties: Vec::new(),
            hidden: Hidden::NOWHERE,
            kept_back: Vec::new(),
        }
    }
}
