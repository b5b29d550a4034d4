//! A short model of audiences, written from the two `sharing.md` in `docs/` and not from the code.

use std::collections::BTreeSet;

pub const PUBLIC: [&str; 2] = ["town", "cats"];
pub const PRIVATE: [&str; 2] = ["family", "friends"];
pub type Topic = &'static str;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client {
    Program,
    /// A web page that may use `family`.
    Allowed,
    Foreign,
    /// A web page that may use both private topics, and has authenticated as the author of all events.
    Author,
    Phone,
}

impl Client {
    pub const ALL: [Self; 5] =
        [Self::Program, Self::Allowed, Self::Foreign, Self::Author, Self::Phone];

    pub fn may_use(self, topic: Topic) -> bool {
        PUBLIC.contains(&topic)
            || matches!(self, Self::Program | Self::Author)
            || self == Self::Allowed && topic == "family"
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Note,
    Protected,
    Draft,
    Message,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// With whether the rule for `/` keeps the event local.
    Root(Client, bool),
    Url(Client, Topic),
    Peer(Topic),
    /// A neighbor's answer to a query, with the shared public topic that has the event.
    Found(Option<Topic>),
    Stream(Topic),
    Import(Option<Topic>),
    /// An import of the event with the mark of this private topic.
    Marked(Topic),
    Share(Topic),
    Approve(Topic),
    /// The end of a hold.
    Release,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Level {
    Parties,
    Local,
    Private,
    Public,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Known {
    pub level: Level,
    pub topics: BTreeSet<Topic>,
    writer: Option<Client>,
    is_from_relay: bool,
}

/// The state of an event after it has come this way. `answered` is that of the event that it replies to.
pub fn after(
    known: Option<&Known>,
    kind: Kind,
    answered: Option<&Known>,
    way: Way,
) -> Option<Known> {
    use {Kind::*, Level::*, Way::*};
    match way {
        Found(Some(topic)) => return after(known, kind, answered, Peer(topic)),
        Found(None) if matches!(kind, Protected | Message) => return known.cloned(),
        _ => {}
    }
    let (client, named) = match way {
        Root(client, _) => (Some(client), None),
        Url(client, topic) => (Some(client), Some(topic)),
        Peer(topic) | Stream(topic) | Marked(topic) | Share(topic) | Approve(topic) => {
            (None, Some(topic))
        }
        Import(topic) | Found(topic) => (None, topic),
        Release => (None, Some("town")),
    };
    let is_barred = matches!(kind, Protected | Message);
    let is_from_author =
        matches!(way, Import(_) | Marked(_) | Peer(_)) || client == Some(Client::Author);
    if is_barred && named.is_some_and(|topic| PUBLIC.contains(&topic))
        || kind == Protected && !is_from_author
        || kind == Message && matches!(way, Share(_))
    {
        return known.cloned();
    }
    let is_deliberate =
        matches!(way, Peer(_) | Share(_) | Url(Client::Program | Client::Author, _));
    let is_for_private = named.is_some_and(|topic| PRIVATE.contains(&topic));
    let may_answer = matches!(way, Root(..) | Url(..) | Import(_) | Release)
        && !is_deliberate
        && !is_for_private;
    let is_public = known.is_some_and(|known| known.level == Public);
    let is_duplicate = known.is_some_and(|known| known.topics.contains("town"));
    let target =
        answered.filter(|to| to.level == Public && !is_duplicate && matches!(way, Root(..)));
    let inherited = PUBLIC.into_iter().filter(|t| target.is_some_and(|to| to.topics.contains(t)));
    let answered = answered
        .filter(|to| matches!(to.level, Private | Parties) && !to.is_from_relay && !is_public);
    let (level, topics): (_, BTreeSet<_>) = match answered {
        _ if kind == Message => (Parties, named.into_iter().collect()),
        Some(to) if may_answer && kind != Draft => {
            let writer = known.and_then(|known| known.writer).filter(|c| *c != Client::Program);
            let may_enter =
                to.level == Private && (way != Release || writer.is_none() || writer == to.writer);
            let usable =
                to.topics.iter().filter(|t| may_enter && client.is_none_or(|c| c.may_use(t)));
            let usable: BTreeSet<_> = usable.copied().collect();
            (Private, if usable.len() == 1 { usable } else { [].into() })
        }
        _ if is_for_private => (Private, named.into_iter().collect()),
        _ if named.is_none() && (kind != Note || matches!(way, Root(_, true) | Found(_))) => {
            (Local, [].into())
        }
        _ => (Public, inherited.chain([named.unwrap_or("town")]).collect()),
    };
    let is_from_relay = matches!(way, Stream(_));
    let Some(mut known) = known.cloned() else {
        return Some(Known { level, topics, writer: client, is_from_relay });
    };
    let may_widen = match known.level {
        Public | Parties => true,
        Private if known.topics.is_empty() => is_deliberate || matches!(way, Marked(_)),
        Private => is_deliberate || way == Release && known.is_from_relay,
        Local => match client {
            Some(client) => {
                matches!(client, Client::Program | Client::Author) || known.writer == Some(client)
            }
            None => kind == Note || !matches!(way, Import(_) | Marked(_) | Stream(_)),
        },
    };
    if may_widen && level != Local {
        known.topics.extend(topics);
        known.level = if known.level == Public { Public } else { level };
    }
    known.is_from_relay |= is_from_relay && known.level == Private;
    Some(known)
}

impl Known {
    /// Whether a client reads the event on `/`. The recipient of all messages is their author.
    pub fn is_read_by(&self, kind: Kind, client: Client) -> bool {
        let is_writer = self.writer == Some(client);
        let is_in_audience = match self.level {
            Level::Public => return true,
            Level::Local => true,
            Level::Parties => client == Client::Author,
            Level::Private if self.topics.is_empty() => client == Client::Program || is_writer,
            Level::Private => self.topics.iter().any(|topic| client.may_use(topic)),
        };
        let is_stranger = matches!(client, Client::Allowed | Client::Foreign) && !is_writer;
        is_in_audience && !(kind == Kind::Draft && is_stranger)
    }
}
