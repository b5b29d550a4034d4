//! A private topic as a group of NIP-29: its id, the events that describe it, and those that would change it.
//! `docs/spec/rooms.md` has the rules.

use std::{collections::BTreeSet, fmt};

use zeroize::Zeroizing;

use crate::{
    Event, Filter, Prefix, PublicKey, Reason, Tag, TopicName, embedded,
    event::Signer,
    hex,
    nip19::Address,
    private::{
        Topic,
        derive::{self, TopicKey},
    },
};

const PUT_USER: u16 = 9_000;
const REMOVE_USER: u16 = 9_001;
const DELETE_EVENT: u16 = 9_005;
const DELETE_GROUP: u16 = 9_008;
const CREATE_INVITE: u16 = 9_009;
const JOIN_REQUEST: u16 = 9_021;
const LEAVE_REQUEST: u16 = 9_022;
const METADATA: u16 = 39_000;
const ADMINS: u16 = 39_001;
const MEMBERS: u16 = 39_002;

/// The kinds whose authors count as writers of a topic: notes, chat messages, threads, pictures and comments.
pub const MESSAGE_KINDS: [u16; 5] = [1, 9, 11, 20, 1_111];

/// The kinds that describe or change a group. Clients believe them, because a relay accepts them only from admins.
pub const fn is_management(kind: u16) -> bool {
    matches!(kind, PUT_USER..=LEAVE_REQUEST | METADATA..=39_005)
}

/// The kinds that the gateway signs for a room.
pub const fn is_state(kind: u16) -> bool {
    matches!(kind, METADATA..=MEMBERS)
}

/// Whether a filter can get a room's state. One that asks for everything gets only what was published.
pub fn asks_for_state(filter: &Filter) -> bool {
    let names_it = match &filter.kinds {
        Some(kinds) => kinds.iter().copied().any(is_state),
        None => {
            filter.ids.is_some()
                || filter.authors.is_some()
                || filter.tags.iter().any(|(letter, _)| *letter == b'd')
        }
    };
    names_it && filter.words().is_none()
}

/// The answer to a client that tries to manage the room of a topic.
pub fn refusal(kind: u16, topic: &TopicName) -> Reason {
    let topic = topic.quoted();
    let command = match kind {
        JOIN_REQUEST => return Reason::new(Prefix::Duplicate, "you are already in this room"),
        PUT_USER => format!("topic allow {topic} NPUB"),
        REMOVE_USER => format!("topic remove {topic} MEMBER"),
        DELETE_EVENT => "hide ID".to_owned(),
        CREATE_INVITE => format!("topic invite {topic}"),
        DELETE_GROUP | LEAVE_REQUEST => format!("topic leave {topic}"),
        _ => format!("topic show {topic}"),
    };
    Reason::restricted(format!(
        "this room is a private topic, which clients cannot change; use `nostr-gateway {command}`"
    ))
}

/// The values of the event's `h` tags, and of those of the events inside it, that have the form of a room's id.
pub fn ids_in(event: &Event) -> Vec<RoomId> {
    let mut ids = Vec::from_iter(event.tag_values("h").filter_map(RoomId::parse));
    for inner in embedded::events(event) {
        let tags = inner["tags"].as_array().into_iter().flatten().filter(|tag| tag[0] == "h");
        ids.extend(tags.filter_map(|tag| RoomId::parse(tag[1].as_str()?)));
    }
    ids
}

/// The id of a room. It is the same at all members, and in all epochs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoomId([u8; 8]);

impl RoomId {
    pub fn derive(topic: &Topic, key: &TopicKey) -> Self {
        Self(derive::room_id(topic, key))
    }

    pub fn parse(text: &str) -> Option<Self> {
        hex::decode(text).map(Self)
    }

    /// Whether an event describes this room, or would change it.
    pub fn is_managed_by(self, event: &Event) -> bool {
        let mut ids = event.tag_values("h").chain(event.tag_values("d"));
        is_management(event.kind) && ids.any(|id| Self::parse(id) == Some(self))
    }
}

impl fmt::Display for RoomId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(&self.0))
    }
}

/// Derives one gateway's keys for rooms. Every name has a key, so that a key does not show that a topic exists.
pub struct RoomKeys(Zeroizing<[u8; 32]>);

impl RoomKeys {
    pub fn new(endpoint_secret: [u8; 32]) -> Self {
        Self(Zeroizing::new(endpoint_secret))
    }

    pub fn of(&self, topic: &TopicName) -> RoomKey {
        let secret = derive::room_key(&self.0, topic);
        RoomKey(Signer::new(&secret).expect("all but one in 2¹²⁷ values are keys"))
    }
}

/// Signs the state of one room.
pub struct RoomKey(Signer);

impl RoomKey {
    pub fn pubkey(&self) -> PublicKey {
        self.0.pubkey()
    }

    /// The text by which clients open the room at a URL. The older form is for URLs that no `naddr` can hold.
    pub fn address(&self, id: RoomId, url: &str) -> String {
        let address = Address { kind: METADATA, author: self.pubkey(), identifier: id.to_string() };
        address.naddr(url).unwrap_or_else(|| format!("{url}'{id}"))
    }

    /// Has no tag `private`: with it, Flotilla locks out every key that is not listed yet.
    pub fn metadata(&self, id: RoomId, name: &TopicName, created_at: u64) -> Event {
        let tags = [vec!["name".to_owned(), name.as_str().to_owned()], vec!["closed".to_owned()]];
        self.sign(METADATA, id, tags, created_at)
    }

    /// Lists no admins, so that clients offer no moderation.
    pub fn admins(&self, id: RoomId, created_at: u64) -> Event {
        self.sign(ADMINS, id, [], created_at)
    }

    pub fn members(&self, id: RoomId, keys: &BTreeSet<PublicKey>, created_at: u64) -> Event {
        let tags = keys.iter().map(|key| vec!["p".to_owned(), key.to_string()]);
        self.sign(MEMBERS, id, tags, created_at)
    }

    fn sign(
        &self,
        kind: u16,
        id: RoomId,
        further_tags: impl IntoIterator<Item = Tag>,
        created_at: u64,
    ) -> Event {
        let mut tags = vec![vec!["d".to_owned(), id.to_string()]];
        tags.extend(further_tags);
        self.0.sign(created_at, kind, &tags, "")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn den() -> TopicName {
        TopicName::new("den").unwrap()
    }

    /// Messages carry the id for good, so no release may derive another one.
    #[test]
    fn the_id_and_the_key_are_those_of_the_specification() {
        let id = RoomId::derive(&Topic { admin: [1; 32], name: den() }, &TopicKey::new([2; 32]));
        assert_eq!(id.to_string(), "9936354f80cb045a");
        assert_eq!(
            RoomKeys::new([3; 32]).of(&den()).pubkey().to_string(),
            "09992a3de093e9f14b0a3d764ab0f94837c1c3321d3a2f92240b4138f401853a"
        );
    }

    #[test]
    fn an_address_holds_a_url_of_any_length() {
        let key = RoomKeys::new([3; 32]).of(&den());
        let id = RoomId([0xab; 8]);
        let longest = format!("ws://{}", "a".repeat(250));
        let naddr = key.address(id, &longest);
        assert_eq!(
            Address::from_text(&naddr).unwrap().to_string(),
            format!("39000:{}:{id}", key.pubkey())
        );
        assert_eq!(crate::nip19::relay_hints(&naddr), [longest.as_str()]);
        assert_eq!(key.address(id, &format!("{longest}a")), format!("{longest}a'abababababababab"));
    }
}
