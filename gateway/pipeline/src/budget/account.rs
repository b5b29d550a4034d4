//! Classes of events, and the accounts that they are charged to.

use nostr_gateway_protocol::{TopicName, kinds};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Audience, Candidate, LocalReason, Origin, Owners, PeerId, PrivateTopics, Role, Routing, Target,
    Viewer, event::origin::INBOX, rights::viewer::parties,
};

/// How much an event matters. Limits remove the lowest class first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    Stranger,
    Known,
    /// What streams have brought and keep. No author has this class, and no budget applies.
    Streamed,
    Kept,
}

/// Events that share a budget. The database stores the numbers.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum Pool {
    /// What peers deliver of strangers in public topics, and the copies of streams.
    Strangers = 0,
    /// What peers, caches and web pages deliver of known authors.
    Known = 1,
    /// Direct messages to owners, and those of outsiders to listed keys.
    Messages = 2,
    /// What caches, web pages and outsiders write of strangers.
    Clients = 3,
    /// What clients on other machines write of strangers. The operator let them in, so it has no default limit.
    Remote = 4,
    /// What peers delivered of strangers before there were budgets. Only the operator's own limits remove it.
    Existing = 5,
}

impl Pool {
    pub const ALL: [Self; 6] =
        [Self::Strangers, Self::Known, Self::Messages, Self::Clients, Self::Remote, Self::Existing];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Strangers => "strangers",
            Self::Known => "known",
            Self::Messages => "messages",
            Self::Clients => "clients",
            Self::Remote => "remote",
            Self::Existing => "existing",
        }
    }

    pub const fn class(self) -> Class {
        match self {
            Self::Strangers | Self::Clients | Self::Remote | Self::Existing => Class::Stranger,
            Self::Known => Class::Known,
            Self::Messages => Class::Kept,
        }
    }
}

/// Who has brought some events. Eviction begins with the largest account of a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Account {
    pub pool: Pool,
    /// The public topic in which a peer has delivered them.
    pub topic: Option<TopicName>,
    pub peer: Option<PeerId>,
    /// The id of a cache or a web page. For messages, whose senders are anonymous, the hour of arrival:
    /// a flood then displaces only what arrives with it. 1 for the requests that streams copy. Otherwise 0.
    pub key: i64,
}

impl Account {
    /// The account of a candidate if its author is a stranger; `None` if its way in makes it kept.
    pub(super) fn of(
        Candidate { event, origin, target }: &Candidate,
        private: &PrivateTopics,
        owners: &Owners,
        now: impl Fn() -> u64,
    ) -> Option<Self> {
        use LocalReason::{CachingClient, Localhost, NotOwner, Old};
        if target.is_decided() {
            return None;
        }
        if let Some(copy) = target.copy() {
            return copy.account.clone();
        }
        let (pool, key) = match origin {
            Origin::Gossip { topic, peer }
            | Origin::Fetch { topic, peer }
            | Origin::Sync { topic, peer } => {
                let account = || Self::of_peer(topic.clone(), Some(*peer));
                return (!private.contains(topic)).then(account);
            }
            Origin::Upstream { stream, .. } if **stream == *INBOX => (Pool::Messages, 0),
            Origin::Upstream { .. } | Origin::Import => return None,
            Origin::Client { viewer, .. } => match (viewer.role(), target) {
                _ if viewer.is_outsider() => (Pool::Clients, writer_key(viewer)),
                (Role::Remote | Role::Relay { .. }, _) => (Pool::Remote, 0),
                (Role::Page, _) => (Pool::Clients, writer_key(viewer)),
                (Role::Program, Target::Routed(rule))
                    if matches!(rule.local, Some(Localhost | CachingClient | Old | NotOwner))
                        && !viewer.is_author(event) =>
                {
                    (Pool::Clients, rule.client)
                }
                (Role::Program | Role::Operator, _) => return None,
            },
        };
        // An outsider's message is accepted only if it is for an owner or a listed key.
        let is_message = kinds::is_for_parties_only(event.kind)
            && (parties(event).any(|key| owners.contains(&key))
                || origin.viewer().is_some_and(Viewer::is_outsider));
        let (pool, key) =
            if is_message { (Pool::Messages, (now() / 3_600).cast_signed()) } else { (pool, key) };
        Some(Self { pool, topic: None, peer: None, key })
    }

    /// Like [`Self::of`] for `import --budget`. Without a `former` pool, only a public event outside private
    /// topics gets an account.
    pub(crate) fn of_import(
        Candidate { event, target, .. }: &Candidate,
        former: Option<Pool>,
        routing: &Routing,
        now: u64,
    ) -> Option<Self> {
        let topics = target.topics(event, routing, now);
        let is_public = match target {
            _ if kinds::barred_for_good(event).is_some() => false,
            Target::Marked(marked) => marked.audience == Audience::Public,
            // Its file would name a pool if it had not been kept.
            Target::Restored(_) => false,
            Target::Topics(named) if !named.is_empty() => true,
            _ => *target != Target::FETCHED && routing.local_reason(event).is_none(),
        };
        let pool = match former {
            None if !is_public || topics.iter().any(|topic| routing.private.contains(topic)) => {
                return None;
            }
            // The author's class is decided again.
            None | Some(Pool::Known) => Pool::Strangers,
            Some(pool) => pool,
        };
        let is_by_topic = matches!(pool, Pool::Strangers | Pool::Existing);
        let topic =
            topics.into_iter().find(|topic| is_by_topic && !routing.private.contains(topic));
        Some(Self { pool, topic, peer: None, key: 0 })
    }

    /// The account of what a peer has delivered of strangers.
    pub const fn of_peer(topic: TopicName, peer: Option<PeerId>) -> Self {
        Self { pool: Pool::Strangers, topic: Some(topic), peer, key: 0 }
    }

    /// The account for an author of this class; `None` if the event is kept.
    pub(super) fn for_class(self, class: Class) -> Option<Self> {
        match (class, self.pool) {
            (Class::Stranger, _) | (Class::Known, Pool::Messages) => Some(self),
            (Class::Kept | Class::Streamed, _) | (Class::Known, Pool::Remote | Pool::Existing) => {
                None
            }
            (Class::Known, _) => Some(Self { pool: Pool::Known, ..self }),
        }
    }
}

fn writer_key(viewer: &Viewer) -> i64 {
    viewer.writer().map_or(0, |writer| writer.0)
}
