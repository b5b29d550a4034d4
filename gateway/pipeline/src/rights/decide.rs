//! Decides what a client may do, on every port, for websockets and for files. It has no I/O and no clock.

use std::{collections::BTreeSet, net::IpAddr, sync::Arc};

use nostr_gateway_protocol::{OwnUrls, PublicKey, TopicName, room::RoomId};

use super::{AccessRule, Ban, Right, RightState, Snapshot, TopicFacts, viewer::ClientHeaders};
use crate::{Identity, QueryClient, Role, Scope, Viewer, WriterId, traits::files::FileRights};

/// What a client asks to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// REQ, COUNT, NEG-OPEN.
    Read,
    /// EVENT.
    Write,
}

/// How a client has connected.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Listener {
    /// Directly to `relay.listen`, from this machine.
    #[default]
    Local,
    /// From another machine, or through a proxy or a tunnel.
    Remote,
    /// To the port for phones.
    Phone,
}

/// What a client's URL names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Resource {
    /// There is no URL: the gateway reads for itself, or finds out what a path means.
    #[default]
    Any,
    /// `/`.
    Root,
    Topic(TopicName),
    Files,
}

impl From<Scope> for Resource {
    fn from(scope: Scope) -> Self {
        match scope {
            Scope::All => Self::Root,
            Scope::Topic(name) => Self::Topic(name),
        }
    }
}

/// What a request shows about its client. None of it depends on rights.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Client {
    pub listener: Listener,
    /// On the port for phones, the one that it gets with an owner's key.
    pub identity: Identity,
    pub resource: Resource,
    pub address: Option<IpAddr>,
    /// The `Origin` header, if there is exactly one.
    pub origin: Option<String>,
    /// The gateway's own page, on this machine or with a session.
    pub is_own_page: bool,
    /// As which client its queries are scheduled; `None` for the gateway itself.
    pub queries: Option<QueryClient>,
    /// URLs that name this relay only for this connection, such as a published port of a container.
    pub urls: OwnUrls,
    pub headers: Option<Arc<ClientHeaders>>,
}

/// The result of [`decide`]. The default allows nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Permissions {
    pub identity: Identity,
    /// Its port serves it at all.
    pub is_served: bool,
    /// The access rules let it read, or write, at its URL.
    pub may_read: bool,
    pub may_write: bool,
    /// The private topics that admit it, and the others.
    pub topics: BTreeSet<TopicName>,
    pub denied: BTreeSet<TopicName>,
    /// The private topics that it reads, or writes to, at its URL.
    pub readable: BTreeSet<TopicName>,
    pub writable: BTreeSet<TopicName>,
    /// It reads all private events that are in no topic, or those that it has written.
    pub reads_isolated: bool,
    pub reads_own_isolated: bool,
    /// All rooms of this gateway.
    pub rooms: Vec<(TopicName, RoomId)>,
}

/// Decides what a client may do after authenticating with these keys (NIP-42).
pub fn decide(rights: &Snapshot, client: Arc<Client>, keys: BTreeSet<PublicKey>) -> Viewer {
    let request = Request { rights, client: &client, keys: &keys };
    let identity = request.identity();
    let is_guest_here =
        matches!(&client.resource, Resource::Topic(name) if request.is_guest_of(name));
    let rules_let_read = request.passes_rule(Action::Read);
    let rules_let_write = request.passes_rule(Action::Write);

    let mut permissions = Permissions {
        is_served: !request.is_foreign_phone() || is_guest_here,
        may_read: rules_let_read || is_guest_here,
        may_write: rules_let_write || is_guest_here,
        reads_isolated: identity.role.is_trusted() && !request.needs_topic_url(),
        reads_own_isolated: !request.is_copier(),
        identity,
        ..Permissions::default()
    };

    for (name, topic) in &rights.topics {
        permissions.rooms.extend(topic.room.map(|id| (name.clone(), id)));
        if !request.is_admitted(&permissions.identity, name, topic) {
            permissions.denied.insert(name.clone());
            continue;
        }
        permissions.topics.insert(name.clone());

        // A topic of replicas has the relay's ordinary events, which belong on every URL.
        let is_here = topic.is_for_replicas
            || matches!(&client.resource, Resource::Topic(here) if here == name);
        let is_guest = request.is_guest_of(name);
        if (rules_let_read || is_guest) && (is_here || !request.needs_topic_url()) {
            permissions.readable.insert(name.clone());
        }
        if (rules_let_write || is_guest) && (is_here || !request.is_copier()) {
            permissions.writable.insert(name.clone());
        }
    }
    Viewer::decided(client, keys, permissions)
}

/// What a client may do with files: what it may do with the notes that name them. `key` has signed its token.
pub fn file_rights(rights: &Snapshot, client: Arc<Client>, key: Option<PublicKey>) -> FileRights {
    let key = key.filter(|key| !rights.is_banned(Ban::Key(*key)));
    let viewer = decide(rights, client, key.into_iter().collect());
    let Permissions { may_read, may_write, readable, writable, .. } = viewer.permissions();

    // Every client may write to a topic of replicas, so that gives no right to upload.
    let mut topics = writable.iter().filter_map(|name| rights.topics.get(name));
    let writes_privately = topics.any(|topic| !topic.is_for_replicas);
    let is_owner = key.is_some_and(|key| rights.is_active(&Right::Owner(key)));
    let is_trusted_writer = viewer.is_trusted() && *may_write;

    FileRights {
        topics: readable.clone(),
        is_trusted: viewer.is_trusted() && *may_read,
        may_upload: key.is_some() && (is_owner || writes_privately || is_trusted_writer),
        is_owner,
    }
}

struct Request<'a> {
    rights: &'a Snapshot,
    client: &'a Client,
    keys: &'a BTreeSet<PublicKey>,
}

impl Request<'_> {
    fn identity(&self) -> Identity {
        if self.is_foreign_phone() {
            return Identity { is_visitor: true, ..Role::Remote.into() };
        }

        let mut identity = if self.is_trusted_site() {
            Role::Program.into()
        } else {
            self.client.identity.clone()
        };
        identity.is_visitor = !self.shares_drafts();
        identity
    }

    /// Other machines can claim any origin. On the port for phones, an owner's key vouches for it.
    fn is_trusted_site(&self) -> bool {
        let is_listed =
            |origin: &String| self.rights.is_active(&Right::TrustedSite(origin.clone()));
        self.client.listener != Listener::Remote
            && self.client.origin.as_ref().is_some_and(is_listed)
    }

    /// Whether it may read the drafts and wallets of other keys. Being an owner or a guest does not count.
    fn shares_drafts(&self) -> bool {
        if self.client.listener == Listener::Local || self.client.is_own_page {
            return true;
        }

        let access = self.rights.access();
        access.shares_drafts() && (access.read != AccessRule::List || self.holds(Right::Listed))
    }

    /// Whether `access.read` or `access.write` lets it in.
    fn passes_rule(&self, action: Action) -> bool {
        if self.is_foreign_phone() {
            return false;
        }

        let is_exempt = match self.client.resource {
            Resource::Any => true,
            // The page cannot sign a token for each picture. Under access rules, it has signed in.
            Resource::Files => self.client.is_own_page,
            Resource::Root | Resource::Topic(_) => false,
        };
        is_exempt
            || self.rights.access().rule(action).is_open()
            || self.keys.iter().any(|key| self.rights.permits(key, action))
    }

    /// Whether a private topic lets it in.
    fn is_admitted(&self, identity: &Identity, name: &TopicName, topic: &TopicFacts) -> bool {
        let is_allowed =
            |site: &str| self.rights.is_active(&Right::Site(name.clone(), site.into()));
        match identity.role {
            Role::Operator | Role::Program => true,
            Role::Relay { .. } => false,
            Role::Page | Role::Remote => {
                topic.is_for_replicas
                    || self.is_guest_of(name)
                    || self.holds(|key| Right::Reader(name.clone(), key))
                    || identity.site.as_deref().is_some_and(is_allowed)
            }
        }
    }

    /// Whether it gets private events only at the URL of their topic. The own page knows which ones are private.
    fn needs_topic_url(&self) -> bool {
        let is_websocket = matches!(self.client.resource, Resource::Root | Resource::Topic(_));
        let is_isolated = self.rights.access().isolate_private_topics && !self.client.is_own_page;
        is_websocket && (is_isolated || self.is_copier())
    }

    /// Whether it is the `sync` or a stream of a gateway, which passes on what it gets.
    fn is_copier(&self) -> bool {
        self.client.headers.as_ref().is_some_and(|headers| headers.is_gateway())
    }

    /// Whether it uses the port for phones without an owner's key. Only a guest's topic is open to it.
    fn is_foreign_phone(&self) -> bool {
        self.client.listener == Listener::Phone && !self.holds(Right::Owner)
    }

    fn is_guest_of(&self, topic: &TopicName) -> bool {
        self.holds(|key| Right::Guest(topic.clone(), key))
    }

    /// Whether such a right of one of its keys is active.
    fn holds(&self, right: impl Fn(PublicKey) -> Right) -> bool {
        self.keys.iter().any(|key| self.rights.is_active(&right(*key)))
    }
}

impl Snapshot {
    /// Whether the viewer may use a private topic, or could after authenticating with this key. Replicas do not count.
    pub fn admits_to_private_topic(&self, viewer: &Viewer, key: PublicKey) -> bool {
        self.topics.iter().filter(|(_, topic)| !topic.is_for_replicas).any(|(name, _)| {
            viewer.private_topics().contains(name)
                || self.is_active(&Right::Guest(name.clone(), key))
                || self.is_active(&Right::Reader(name.clone(), key))
        })
    }

    /// Whether the viewer could read at `/`, where direct messages are. A guest may know only its topic's URL.
    pub fn lets_read_at_root(&self, viewer: &Viewer) -> bool {
        let client = Client { resource: Resource::Root, ..viewer.request().clone() };
        decide(self, Arc::new(client), viewer.keys().clone()).permissions().may_read
    }

    /// Whether a private topic admits the author of a stored event, or the web site that wrote it.
    pub(crate) fn admits_writer(
        &self,
        topic: &TopicName,
        author: PublicKey,
        writer: Option<WriterId>,
    ) -> bool {
        let site = self.in_topics().find_map(|held| match held {
            (Right::Site(_, site), RightState::Active) if Some(WriterId::of(site)) == writer => {
                Some(site.as_str().into())
            }
            _ => None,
        });

        let identity = Identity { site, ..Role::Page.into() };
        let client = Client { identity, ..Client::default() };
        decide(self, Arc::new(client), [author].into()).may_read_topic(topic)
    }
}
