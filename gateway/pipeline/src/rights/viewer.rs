//! Read access: which audiences a connection, a relay, a plugin or the operator belongs to.

use std::{collections::BTreeSet, convert::Infallible, sync::Arc};

use nostr_gateway_protocol::{
    Event, Filter, OwnUrls, Prefix, PublicKey, Reason, TopicName, kinds,
    room::{self, RoomId},
};

use super::{Action, Client, Listener, Permissions};
use crate::{
    Audience, LocalReason, Placement, Previous, PrivateTopics, QueryClient, Reach, Scope, WriterId,
    rights,
};

/// What kind of reader a viewer is.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub enum Role {
    /// Uses the control socket or the data directory, which give access to everything anyway.
    Operator,
    /// A program on this machine, or a web page that the operator trusts like one.
    Program,
    /// Any other web page. Plugins read like one, because their verdicts reach strangers.
    Page,
    /// A program on another machine.
    #[default]
    Remote,
    /// Another relay. It gets copies and old events that are local only if the operator asked for them.
    Relay { gets_local: bool },
}

impl Role {
    /// Whether it acts for the user of this machine.
    pub const fn is_trusted(self) -> bool {
        matches!(self, Self::Operator | Self::Program)
    }
}

/// A client, as its request shows it.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct Identity {
    pub role: Role,
    /// `None` for trusted clients, and for others that cannot be told apart. Only `role` says who is trusted.
    pub writer: Option<WriterId>,
    /// The origin of an untrusted web page on this machine. Other machines can claim any origin.
    pub site: Option<Arc<str>>,
    /// It reads drafts and wallets only as their author. [`rights::decide()`] sets this.
    pub is_visitor: bool,
}

impl From<Role> for Identity {
    fn from(role: Role) -> Self {
        Self { role, ..Self::default() }
    }
}

/// What a reader may do at one moment. Only [`rights::decide()`] gives it keys and private topics.
#[derive(Clone, Default, Debug, PartialEq, Eq)]
pub struct Viewer {
    client: Arc<Client>,
    keys: BTreeSet<PublicKey>,
    permissions: Permissions,
    /// For queries of the gateway itself, whose results no client or relay gets.
    sees_hidden: bool,
    is_outsider: bool,
    /// Set if this viewer only submits what another client has published.
    was_local_user: Option<bool>,
}

/// What a client's request says about its software. Any program can forge it.
#[derive(Default, Debug, PartialEq, Eq)]
pub struct ClientHeaders {
    pub origin: Option<String>,
    pub user_agent: Option<String>,
}

impl ClientHeaders {
    /// Gateways of all releases name themselves so.
    pub fn is_gateway(&self) -> bool {
        self.user_agent.as_ref().is_some_and(|name| name.starts_with("nostr-gateway/"))
    }
}

/// A fact about a viewer and an event. The store looks it up only if the audience depends on it.
#[derive(Clone, Copy, Debug)]
pub enum Relation {
    /// The viewer may use one of the event's private topics.
    TopicReader,
    /// One of its keys is a party of the direct message, or of the deletion request.
    Party,
    /// One of its keys signed the event.
    Author,
    /// It is the client that first wrote the event.
    Writer,
    /// The event is for a room that the viewer does not read.
    OutsideRoom,
    /// The event deletes drafts, wallets or app data, and so reveals their addresses.
    DeletesPersonal,
}

impl From<Role> for Viewer {
    /// A viewer without keys and private topics.
    fn from(role: Role) -> Self {
        let reads_isolated = role.is_trusted();
        let permissions =
            Permissions { identity: role.into(), reads_isolated, ..Permissions::default() };
        Self { permissions, ..Self::default() }
    }
}

impl Viewer {
    /// Reads like a client on this machine with these keys, but is not subject to the access rules.
    pub fn new(
        identity: impl Into<Identity>,
        keys: BTreeSet<PublicKey>,
        private: &PrivateTopics,
    ) -> Self {
        let client = Client { identity: identity.into(), ..Client::default() };
        rights::decide(&private.rights().snapshot(), Arc::new(client), keys)
    }

    pub(crate) const fn decided(
        client: Arc<Client>,
        keys: BTreeSet<PublicKey>,
        permissions: Permissions,
    ) -> Self {
        Self {
            client,
            keys,
            permissions,
            sees_hidden: false,
            is_outsider: false,
            was_local_user: None,
        }
    }

    pub(crate) const fn permissions(&self) -> &Permissions {
        &self.permissions
    }

    pub(super) fn request(&self) -> &Client {
        &self.client
    }

    /// Whether it uses the port for phones.
    pub fn is_phone(&self) -> bool {
        self.client.listener == Listener::Phone
    }

    pub fn with_headers(mut self, headers: ClientHeaders) -> Self {
        Arc::make_mut(&mut self.client).headers = Some(Arc::new(headers));
        self
    }

    pub fn headers(&self) -> Option<&Arc<ClientHeaders>> {
        self.client.headers.as_ref()
    }

    /// False on the port for phones, until an owner or a guest has authenticated.
    pub const fn is_served(&self) -> bool {
        self.permissions.is_served
    }

    /// Why the access rules do not let it do this at its URL, with the prefix that NIP-42 asks for.
    pub fn refusal(&self, action: Action) -> Option<Reason> {
        let (is_allowed, verb) = match action {
            Action::Read => (self.permissions.may_read, "read"),
            Action::Write => (self.permissions.may_write, "write"),
        };
        if is_allowed {
            None
        } else if self.keys.is_empty() {
            Some(Reason::new(Prefix::AuthRequired, format!("authentication is required to {verb}")))
        } else {
            Some(Reason::restricted(format!("none of your keys is allowed to {verb}")))
        }
    }

    /// Sets [`Self::sees_hidden`].
    pub fn with_hidden(self, sees_hidden: bool) -> Self {
        Self { sees_hidden, ..self }
    }

    /// Whether it gets events that plugins or the operator have hidden.
    pub fn sees_hidden(&self) -> bool {
        self.sees_hidden || self.role() == Role::Operator
    }

    /// The rooms of the topics that it may use.
    fn rooms(&self) -> impl Iterator<Item = &(TopicName, RoomId)> {
        self.permissions.rooms.iter().filter(|(name, _)| self.may_read_topic(name))
    }

    /// The topics of all rooms that the event is for, also of those that the viewer may not know of.
    pub(crate) fn rooms_of(&self, event: &Event) -> Vec<&TopicName> {
        let rooms = &self.permissions.rooms;
        let ids = if rooms.is_empty() { Vec::new() } else { room::ids_in(event) };
        rooms.iter().filter(|(_, id)| ids.contains(id)).map(|(name, _)| name).collect()
    }

    /// See [`Relation::OutsideRoom`].
    pub fn is_outside_room_of(&self, event: &Event) -> bool {
        self.rooms_of(event).iter().any(|topic| !self.readable_topics().contains(*topic))
    }

    /// Whether the event goes to a room that the viewer may write to, whatever its URL.
    pub fn writes_to_room(&self, event: &Event) -> bool {
        let is_writable = |topic: &&TopicName| self.may_write_topic(topic);
        kinds::personal_kind(event).is_none() && self.rooms_of(event).iter().any(is_writable)
    }

    /// The topic whose room has this id, if it may use that.
    pub fn topic_of_room(&self, id: &str) -> Option<&TopicName> {
        let id = RoomId::parse(id)?;
        self.rooms().find(|(_, own)| *own == id).map(|(name, _)| name)
    }

    /// The topic of one of its rooms that this event describes or would change. Only the gateway may do that, so
    /// a client neither publishes such an event, nor reads one that a member has delivered.
    pub fn room_managed_by(&self, event: &Event) -> Option<&TopicName> {
        if !room::is_management(event.kind) || self.sees_hidden() {
            return None;
        }
        self.rooms().find(|(_, id)| id.is_managed_by(event)).map(|(name, _)| name)
    }

    /// Whether the viewer may read an event of this kind and audience. Queries, counts, search,
    /// reconciliation, live delivery and lookups all decide here.
    ///
    /// # Errors
    /// Those of `is`, which looks up a relation.
    pub fn may_read<E>(
        &self,
        kind: u16,
        audience: Audience,
        mut is: impl FnMut(Relation) -> Result<bool, E>,
    ) -> Result<bool, E> {
        match (self.role(), audience) {
            (Role::Operator, _) | (_, Audience::Public) => return Ok(true),
            (Role::Relay { gets_local }, _) => return Ok(relay_gets(audience, gets_local)),
            _ => {}
        }

        let reads = self.is_in_audience(audience, &mut is)?
            || self.is_among_parties(kind, audience, &mut is)?;
        if !reads {
            return Ok(false);
        }

        // Pages and visitors get only their own drafts, wallets and app data.
        let is_restricted = self.role() == Role::Page || self.is_visitor();
        if is_restricted && is_personal(kind, audience, &mut is)? {
            return self.is_own(&mut is);
        }
        Ok(true)
    }

    fn is_in_audience<E>(
        &self,
        audience: Audience,
        is: &mut impl FnMut(Relation) -> Result<bool, E>,
    ) -> Result<bool, E> {
        let permissions = &self.permissions;
        Ok(match audience {
            Audience::Isolated | Audience::Local(LocalReason::Waiting) => {
                permissions.reads_isolated
                    || (permissions.reads_own_isolated && is(Relation::Writer)?)
            }
            // An import or an earlier release has stored it outside its room.
            Audience::Local(LocalReason::Group) if !permissions.rooms.is_empty() => {
                !is(Relation::OutsideRoom)?
            }
            Audience::Public | Audience::Local(_) => true,
            Audience::Private => is(Relation::TopicReader)?,
            Audience::Parties => false,
        })
    }

    /// Whether it has authenticated as a party of a direct message, or of a deletion request with any audience.
    fn is_among_parties<E>(
        &self,
        kind: u16,
        audience: Audience,
        is: &mut impl FnMut(Relation) -> Result<bool, E>,
    ) -> Result<bool, E> {
        let has_parties = audience == Audience::Parties || kind == kinds::DELETION;
        Ok(has_parties && !self.keys.is_empty() && is(Relation::Party)?)
    }

    /// Whether an event is its own. A page may also have sent it; a visitor must prove the author's key.
    fn is_own<E>(&self, is: &mut impl FnMut(Relation) -> Result<bool, E>) -> Result<bool, E> {
        if !self.is_visitor() && is(Relation::Writer)? {
            return Ok(true);
        }
        is(Relation::Author)
    }

    /// [`Self::may_read`] for an event in memory. It knows only the author of a deletion request.
    pub fn may_read_placed(&self, event: &Event, placement: &Placement) -> bool {
        let Placement { audience, ref topics, writer, .. } = *placement;
        self.may_read_reached(event, &Reach { writer, ..Reach::first(audience) }, topics)
    }

    fn may_read_reached(&self, event: &Event, reach: &Reach, topics: &[TopicName]) -> bool {
        let Ok(reads) = self.may_read(event.kind, reach.audience, |relation| {
            Ok::<_, Infallible>(match relation {
                Relation::TopicReader => self.reads_any(topics),
                Relation::Party if event.kind == kinds::DELETION => {
                    self.is_author(event) || reach.parties.iter().any(|key| self.keys.contains(key))
                }
                Relation::Party => self.is_party(event),
                Relation::Author => self.is_author(event),
                Relation::Writer => self.is_writer(reach.writer),
                Relation::OutsideRoom => self.is_outside_room_of(event),
                Relation::DeletesPersonal => kinds::personal_kind(event).is_some(),
            })
        });
        reads
    }

    /// Whether the viewer gets an event in this scope, now that it has been added to these topics.
    pub fn receives(
        &self,
        scope: &Scope,
        event: &Event,
        reach: &Reach,
        topics: &[TopicName],
    ) -> bool {
        let is_new = match (scope, &reach.previous) {
            (Scope::Topic(name), _) => {
                topics.contains(name) && !self.permissions.denied.contains(name)
            }
            (Scope::All, Previous::None) => true,
            (Scope::All, Previous::Private(before)) => {
                let earlier = Placement::private(before.clone());
                !self.may_read_placed(event, &Placement { writer: reach.writer, ..earlier })
            }
            (Scope::All, Previous::Local | Previous::Same | Previous::Hidden { .. }) => false,
        };
        let is_shown = !reach.hidden.applies(*scope != Scope::All) || self.sees_hidden();
        is_new && is_shown && self.may_read_reached(event, reach, topics)
    }

    pub const fn role(&self) -> Role {
        self.permissions.identity.role
    }

    /// Whether it acts for the user of this machine.
    pub const fn is_trusted(&self) -> bool {
        self.role().is_trusted()
    }

    /// Whether the authors that it publishes for are users of this machine.
    pub fn is_local_user(&self) -> bool {
        self.was_local_user.unwrap_or(self.is_trusted() && !self.is_outsider)
    }

    pub(crate) fn with_local_user(self, is_local_user: bool) -> Self {
        Self { was_local_user: Some(is_local_user), ..self }
    }

    /// Whether it may not write, except for the event at hand: a request to vanish, or `access.open_to_replies`.
    pub const fn is_outsider(&self) -> bool {
        self.is_outsider
    }

    pub(crate) fn into_outsider(self) -> Self {
        Self { is_outsider: true, ..self }
    }

    /// See [`Identity::is_visitor`].
    pub const fn is_visitor(&self) -> bool {
        self.permissions.identity.is_visitor
    }

    /// See [`Identity::writer`].
    pub const fn writer(&self) -> Option<WriterId> {
        self.permissions.identity.writer
    }

    /// See [`Identity::site`].
    pub fn site(&self) -> Option<&str> {
        self.permissions.identity.site.as_deref()
    }

    pub fn is_writer(&self, writer: Option<WriterId>) -> bool {
        writer.is_some() && writer == self.permissions.identity.writer
    }

    pub fn is_author(&self, event: &Event) -> bool {
        self.keys.contains(&event.pubkey)
    }

    /// Whether one of its keys may read this direct message.
    pub fn is_party(&self, message: &Event) -> bool {
        parties(message).any(|party| self.keys.contains(&party))
    }

    /// The client for which the queries are scheduled; `None` for the gateway itself.
    pub fn client(&self) -> Option<QueryClient> {
        self.client.queries
    }

    pub fn keys(&self) -> &BTreeSet<PublicKey> {
        &self.keys
    }

    /// See [`Client::urls`].
    pub fn urls(&self) -> &OwnUrls {
        &self.client.urls
    }

    /// For the recipients that a filter names, whether each is one of the viewer's keys.
    fn recipients(&self, filter: &Filter) -> Vec<bool> {
        let values =
            filter.tags.iter().filter(|(letter, _)| *letter == b'p').flat_map(|(_, values)| values);
        values
            .map(|value| PublicKey::parse(value).is_some_and(|key| self.keys.contains(&key)))
            .collect()
    }

    /// Whether the viewer may read every direct message that the filter could match.
    pub fn reads_all_messages_in(&self, filter: &Filter) -> bool {
        let recipients = self.recipients(filter);
        self.role() == Role::Operator
            || !recipients.is_empty() && !recipients.contains(&false)
            || filter
                .authors
                .as_ref()
                .is_some_and(|authors| authors.iter().all(|key| self.keys.contains(key)))
    }

    /// Whether the filter names authors or recipients, and none of them is the viewer.
    pub fn is_stranger_to(&self, filter: &Filter) -> bool {
        let mut parties = self.recipients(filter);
        // The authors of gift wraps are random keys.
        if filter.kinds.as_ref().is_some_and(|kinds| kinds.contains(&kinds::DIRECT_MESSAGE)) {
            parties.extend(filter.authors.iter().flatten().map(|key| self.keys.contains(key)));
        }
        !parties.is_empty() && !parties.contains(&true)
    }

    /// Whether this private topic admits the viewer.
    pub fn may_read_topic(&self, private: &TopicName) -> bool {
        self.role() == Role::Operator || self.permissions.topics.contains(private)
    }

    /// The private topics that admit the viewer.
    pub fn private_topics(&self) -> &BTreeSet<TopicName> {
        &self.permissions.topics
    }

    /// The private topics whose events it gets at its URL.
    pub const fn readable_topics(&self) -> &BTreeSet<TopicName> {
        &self.permissions.readable
    }

    /// Whether its events may enter this private topic from its URL.
    pub fn may_write_topic(&self, private: &TopicName) -> bool {
        self.role() == Role::Operator || self.permissions.writable.contains(private)
    }

    fn reads_any(&self, topics: &[TopicName]) -> bool {
        topics.iter().any(|topic| self.readable_topics().contains(topic))
    }
}

/// Whether an event is a draft, a wallet or app data, or a private request that deletes one.
fn is_personal<E>(
    kind: u16,
    audience: Audience,
    is: &mut impl FnMut(Relation) -> Result<bool, E>,
) -> Result<bool, E> {
    let is_private_deletion = kind == kinds::DELETION && audience == Audience::Private;
    Ok(audience.is_hidden_from_pages(kind)
        || (is_private_deletion && is(Relation::DeletesPersonal)?))
}

/// Whether another relay gets an event that is not public: see [`Role::Relay`].
const fn relay_gets(audience: Audience, gets_local: bool) -> bool {
    use LocalReason::{Filtered, Mirrored, NoEffect, Waiting};
    match audience {
        Audience::Local(Mirrored) => true,
        Audience::Local(Waiting | Filtered | NoEffect) => false,
        Audience::Local(reason) => gets_local && !reason.is_inherent(),
        _ => false,
    }
}

/// The keys that may read a direct message: author and recipients for kind 4, only recipients for gift wraps
/// (1059, 21059; NIP-59).
pub fn parties(message: &Event) -> impl Iterator<Item = PublicKey> {
    let author = (message.kind == kinds::DIRECT_MESSAGE).then_some(message.pubkey);
    author.into_iter().chain(message.tag_values("p").filter_map(PublicKey::parse))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_viewer_sees_an_event_once() {
        let [a, b, c] = ["a", "b", "c"].map(|name| TopicName::new(name).unwrap());
        let [x, y] = [PublicKey([1; 32]), PublicKey([2; 32])];
        let private = PrivateTopics::new([
            (a.clone(), vec![x]),
            (b.clone(), vec![x, y]),
            (c.clone(), vec![y]),
        ]);
        let viewer = |keys: &[PublicKey]| {
            Viewer::new(Role::Remote, keys.iter().copied().collect(), &private)
        };
        let event = nostr_gateway_protocol::test_events::Author::new(1).sign(1, 1, &[], "");
        let after = |before, audience| Reach::after(Previous::Private(before), audience);
        // The event is stored in `a`, is added to `b` and `c`, and becomes public.
        let steps = [
            (Reach::first(Audience::Private), Some(a.clone())),
            (after(vec![a.clone()], Audience::Private), Some(b.clone())),
            (after(vec![a.clone(), b.clone()], Audience::Private), Some(c.clone())),
            (after(vec![a, b, c], Audience::Public), None),
            (Reach::after(Previous::Same, Audience::Public), None),
        ];
        for (keys, expected) in [(&[][..], 3), (&[x][..], 0), (&[y][..], 1), (&[x, y][..], 0)] {
            let shown: Vec<usize> = steps
                .iter()
                .enumerate()
                .filter(|(_, (reach, topic))| {
                    viewer(keys).receives(&Scope::All, &event, reach, topic.as_slice())
                })
                .map(|(n, _)| n)
                .collect();
            assert_eq!(shown, [expected], "{keys:?}");
        }
    }
}
